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
