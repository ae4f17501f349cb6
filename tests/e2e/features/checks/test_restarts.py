"""What a real node remembers about its starting checks."""

from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports, settings


def test_a_failed_check_stays_starting_only_while_every_run_has_tracked_it(spawn, tmp_path):
    (port,) = free_ports(1)
    common = settings(node__data_dir=tmp_path, health__timeout_s=60, health__startup_s=3600)

    def run_until(health, **checks):
        node = spawn(Node, port, *common, *settings(**checks))
        wait_until(lambda: health in " ".join(node.ask("members")), health)
        node.popen.terminate()
        assert node.wait_exit() == 0

    run_until(" healthy", checks__web="exec:true")
    run_until("starting", checks__web="exec:false")
    for _ in range(2):
        run_until("starting", checks__web="exec:sleep 600")
    run_until("")  # without checks
    run_until(" healthy", checks__web="exec:sleep 600")


def test_a_failed_check_stays_starting_through_a_move_and_back(spawn, tmp_path):
    (port,) = free_ports(1)
    common = (
        "--name",
        "web",
        *settings(node__data_dir=tmp_path, health__timeout_s=600, health__startup_s=3600),
    )
    for host, check, health in (
        ("127.0.0.1", "true", " healthy"),
        ("127.0.0.1", "false", "starting"),
        ("127.0.0.2", "false", "starting"),
        ("127.0.0.1", "sleep 600", "starting"),
    ):
        node = spawn(Node, port, *common, *settings(checks__web=f"exec:{check}"), host=host)
        wait_until(lambda node=node, health=health: health in " ".join(node.ask("members")), health)
        assert node.stop() == 0
