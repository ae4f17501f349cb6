"""What the checks remember survives a crash and an upgrade, and is never stale after a rollback."""

import pytest

from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports, settings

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
    run_until(" healthy", PREVIOUS, "exec:true").stop()
    run_until("starting", PREVIOUS, "exec:false").stop()
    run_until("starting", Node, HANGS).kill()
    run_until("starting", Node, HANGS)


def test_a_new_starting_check_survives_a_crash(run_until, tmp_path):
    run_until(" healthy", Node, "exec:true").stop()
    node = run_until("starting", Node, "exec:false")
    (snapshot,) = tmp_path.glob("data/*.json")
    wait_until(lambda: '"starting":["web"]' in snapshot.read_text())
    node.kill()
    run_until("starting", Node, HANGS)


def test_a_check_that_passed_during_a_rollback_is_not_starting(run_until):
    run_until(" healthy", Node, "exec:true").stop()
    run_until("starting", Node, "exec:false").stop()
    run_until(" healthy", PREVIOUS, "exec:true").stop()
    run_until(" healthy", Node, HANGS)
