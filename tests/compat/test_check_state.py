"""What the checks remember survives a crash and an upgrade, and is never stale after a rollback."""

import json
import sys

import pytest

from tests.compat.released_version import Version0130, Version0140, folder_of
from tests.support.application import Application
from tests.support.polling import wait_until
from tests.support.processes import LONG_TIMEOUTS, Node, free_ports, settings

HANGS = "exec:sleep 600"


@pytest.fixture
def run_until(spawn, tmp_path):
    """Provide a function that starts the same node with a check, and returns it once it shows a health."""
    (port,) = free_ports(1)
    common = settings(node__data_dir=tmp_path / "data", health__timeout_s=600, health__startup_s=3600)

    def run(health, version, check):
        node = spawn(version, port, *common, *settings(checks__web=check))
        wait_until(lambda: health in " ".join(node.ask("members")), health)
        assert not node.events("snapshot_damaged")
        return node

    return run


def test_a_starting_check_survives_an_upgrade_and_a_crash(run_until):
    run_until(" healthy", Version0140, "exec:true").stop()
    run_until("starting", Version0140, "exec:false").stop()
    run_until("starting", Node, HANGS).kill()
    run_until("starting", Node, HANGS)


def test_a_new_starting_check_survives_a_crash(run_until, tmp_path):
    run_until(" healthy", Node, "exec:true").stop()
    node = run_until("starting", Node, "exec:false")
    (snapshot,) = tmp_path.glob("data/*.json")
    wait_until(lambda: '"starting":["web"]' in snapshot.read_text())
    node.kill()
    run_until("starting", Node, HANGS)


@pytest.mark.parametrize(
    ("failed_in", "passed_in"), [(Node, Version0130), (Node, Version0140), (Version0140, Version0130)]
)
def test_a_check_that_passed_during_a_rollback_is_not_starting(run_until, failed_in, passed_in):
    run_until(" healthy", failed_in, "exec:true").stop()
    run_until("starting", failed_in, "exec:false").stop()
    run_until(" healthy", passed_in, "exec:true").stop()
    run_until(" healthy", Node, HANGS)


class Impatient0140(Version0140):
    """Gives a fallback check up after a second, instead of a minute."""

    program = (
        sys.executable,
        "-c",
        "import runpy, sys; from gevent import monkey; monkey.patch_all(); "
        f"sys.path.insert(0, {str(folder_of(Version0140.commit))!r}); "
        "from gossip.features.checks import fallback; fallback._ABANDON_S = 1; "
        f"runpy.run_path({Version0140.program[1]!r}, run_name='__main__')",
    )


def test_a_check_that_0_14_0_gave_up_stays_so_after_an_upgrade_a_rollback_and_a_move(spawn, tmp_path):
    lb_port, web_port = free_ports(2)
    shop = "{port_tag='http', fallback_check='http://{address}/'}"
    options = ("--name", "lb", *settings(node__data_dir=tmp_path / "data", services__shop=shop))
    with Application() as app:
        app.status = 500
        lb = spawn(Impatient0140, lb_port, *options, *LONG_TIMEOUTS)
        web = spawn(Node, web_port, "--join", lb.address, "--tag", f"http={app.server_port}")
        lb.wait_event("member_added")
        web.kill()
        lb.wait_event("fallback_abandoned")
        assert lb.stop() == 0
        app.paths.clear()
        for version, host in ((Node, "127.0.0.1"), (Version0140, "127.0.0.1"), (Node, "127.0.0.2")):
            lb = spawn(version, lb_port, *options, host=host)
            wait_until(lambda lb=lb: json.loads(lb.ask("status --json")[0])["round"] > 5)
            assert (lb.stop(), app.paths) == (0, [])
