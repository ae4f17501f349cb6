"""Programs that use the library: with `multiprocessing`, their first warning, and after they have stopped."""

import os
import signal
import sys
from pathlib import Path

import pytest

from gossip import Cluster
from gossip.common.addressing.own_address import is_offline
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import LONG_TIMEOUTS, ROOT, Node, Spawn, free_ports

PROGRAM = """
import asyncio, multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
import gossip.aio
from gossip import Cluster

async def count_async():
    async with gossip.aio.Cluster() as cluster:
        return len(cluster.members())

def count():
    with Cluster() as cluster:
        return len(cluster.members())

{top_level}

if __name__ == "__main__":
    with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1])) as pool:
        print(pool.submit(count).result())
"""


def run_pool(directory: Path, method: str, top_level: str) -> tuple[str, str]:
    (directory / "program.py").write_text(PROGRAM.format(top_level=top_level))
    (directory / "app.py").write_text("from gossip import Cluster\ncluster = Cluster()\n")
    command = [sys.executable, "program.py", method]
    done = launch.run(command, cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT)})
    return done.stdout, done.stderr


@pytest.mark.parametrize(
    ("method", "top_level"),
    [
        ("spawn", "cluster = Cluster()"),
        ("forkserver", "cluster = Cluster(wait=False)"),
        ("spawn", "import app"),
        ("spawn", "asyncio.run(count_async())"),
    ],
)
def test_importing_the_main_module_again_starts_no_member(tmp_path: Path, method, top_level) -> None:
    output, errors = run_pool(tmp_path, method, top_level)
    assert output == ""
    assert "NodeFailed" in errors and 'the Cluster under `if __name__ == "__main__":`' in errors


@pytest.mark.parametrize("method", ["spawn", "forkserver", "fork"])
def test_a_worker_may_create_its_own_cluster_in_a_function(tmp_path: Path, method: str) -> None:
    output, errors = run_pool(tmp_path, method, "")
    assert output == "1\n", errors


@pytest.mark.skipif(is_offline(), reason="needs an IP other than loopback")
def test_a_program_without_a_secret_learns_which_argument_it_lacks(caplog: pytest.LogCaptureFixture) -> None:
    (port,) = free_ports(1)
    with Cluster(listen=f":{port}"):
        wait_until(lambda: caplog.messages, "the warning")
    assert "anyone who can reach this node can become a member; run `" in caplog.messages[0]
    assert caplog.messages[0].endswith('pass secret="cluster.secret" to every Cluster')


def test_a_program_is_told_of_a_lost_role(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    flag = tmp_path / "is-primary"
    flag.touch()
    check = {"run": f"exec:test -e {flag}", "sets_tags": {"primary": "yes"}, "every_s": 0.5}
    with Cluster(settings={"checks": {"leader": check}}) as cluster:
        wait_until(lambda: cluster.members(primary="yes"), "the role")
        flag.unlink()
        wait_until(lambda: caplog.messages, "the warning")
    assert caplog.messages[0].endswith(": this node has lost the tags of role check leader (exit status 1)")


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_drain_does_not_warn_of_a_program_that_has_stopped(spawn: Spawn, is_killed: bool) -> None:
    ports = free_ports(2)
    web = spawn(Node, ports[0], "--tag", "role=web", *LONG_TIMEOUTS)
    balancer = spawn(Node, ports[1], "--name", "program", "--tag", "role=lb", "--join", web.address)
    with Cluster(web.address, name="w1", tags={"role": "worker"}) as worker:
        web.wait_event("member_added", 2)
        if is_killed:
            os.kill(worker.session.process.pid, signal.SIGKILL)
    web.wait_event("member_blacklisted", member=worker.address)
    balancer.stop()
    web.wait_event("member_blacklisted", member=balancer.address)
    warning = " ".join(web.ask("drain"))
    assert "cannot learn of the drain" in warning and "program (" in warning and "w1" not in warning
