"""Checks, hooks, receivers and the commands of `follow` on a disk that really hangs."""

import os
import subprocess
import sys
from contextlib import closing
from itertools import cycle

import gevent
import pytest

from gossip.client.subprocesses import wait_or_kill
from gossip.common.config.checks import parse_check
from gossip.common.config.receivers import parse_receiver
from gossip.common.util import stuck_run
from gossip.common.util.stuck_run import STUCK_REASON, find_last_run
from gossip.core import events as ev
from gossip.features.alerts import delivery
from gossip.features.alerts.formatting import AlertMessage
from gossip.features.alerts.scheduler import SEND_S
from gossip.features.checks.runner import run_check
from gossip.ops.follow.exec_command import ExecError, run_command
from tests.support.hooked_node import OWN, HookedNode
from tests.support.hung_disks import freeze, hang_share, mount_image
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, Node, free_ports, settings

pytestmark = pytest.mark.root
TIMED_OUT = "took longer than 1 s"


@pytest.fixture(autouse=True)
def sees_only_its_own_mounts(tmp_path, monkeypatch):
    """Any unmount counts as a repair, and other tests unmount their disks at the same time."""
    list_all = stuck_run._list_mounts

    def list_own():
        return {(point, mount_id) for point, mount_id in list_all() if point.startswith(bytes(tmp_path))}

    monkeypatch.setattr(stuck_run, "_list_mounts", list_own)


@pytest.fixture
def storage(tmp_path):
    with mount_image(tmp_path / "storage") as directory:
        yield directory


def can_spawn_sessions():
    program = "import os; os.posix_spawnp('true', ['true'], {}, setsid=True)"
    return subprocess.run([sys.executable, "-c", program], capture_output=True).returncode == 0


@pytest.fixture(params=["exec touch {}", "touch {} >/dev/null 2>&1; true", "timeout 60 touch {}; true"])
def script(request, tmp_path, storage):
    """A program that writes to `storage` itself, in a child, or in another process group."""
    if request.param.startswith("timeout") and not can_spawn_sessions():
        pytest.skip("this Python cannot spawn a session, so a node does not see another process group")
    path = tmp_path / "script"
    path.write_text(f"#!/bin/sh\necho >>{path}.starts\n{request.param.format(storage / 'probe')}\n")
    path.chmod(0o755)
    return path


def count_starts(script):
    return len(script.with_suffix(".starts").read_text())


def count_allowed(script):
    """Return how many runs get stuck before the next one has to wait."""
    return 1 if "exec touch" in script.read_text() else 2


def test_a_check_fails_without_piling_up_processes_and_recovers_with_the_disk(script, storage):
    check = parse_check(f"exec:{script}")
    with freeze(storage):
        expected = count_allowed(script) * [TIMED_OUT] + 2 * [STUCK_REASON]
        assert [run_check(check, 1) for _ in expected] == expected
        assert count_starts(script) == count_allowed(script)
        assert run_check(parse_check("exec:true"), DEADLINE_S) is None
        waiting = gevent.spawn(run_check, check, DEADLINE_S)
        gevent.idle()
    assert waiting.get() is None


def test_a_stuck_check_is_retried_ever_more_rarely_and_at_once_after_an_edit(script, storage, monkeypatch):
    check = parse_check(f"exec:{script}")

    def run_at(minutes):
        monkeypatch.setattr(stuck_run, "monotonic", lambda: 60 * minutes)
        return run_check(check, 1)

    with freeze(storage):
        for _ in range(count_allowed(script)):
            assert run_at(0) == TIMED_OUT
        assert [*map(run_at, (1, 2, 3, 6))] == [
            TIMED_OUT,
            STUCK_REASON,
            TIMED_OUT,
            STUCK_REASON,
        ]
        script.write_text("#!/bin/sh\n")
        assert [run_at(6), run_at(6)] == [None, None]


def test_a_stuck_check_recovers_as_soon_as_its_disk_is_replaced(script, storage, tmp_path):
    check = parse_check(f"exec:{script}")
    with mount_image(tmp_path / "spare") as spare, freeze(storage):
        assert [run_check(check, 1) for _ in range(3)][-1] == STUCK_REASON
        subprocess.run(["mount", "--bind", spare, storage], check=True)
        try:
            assert not find_last_run(str(script)).blocks_next_run
            assert run_check(check, DEADLINE_S) is None
        finally:
            subprocess.run(["umount", "-l", storage], check=True)


def test_a_leftover_process_that_is_busy_with_a_working_disk_fails_no_run(monkeypatch):
    is_waiting = cycle([False, True])
    monkeypatch.setattr(stuck_run.StuckRun, "blocks_next_run", property(lambda _: next(is_waiting)))
    assert run_check(parse_check("exec:true"), DEADLINE_S) is None


def test_a_stuck_hook_fails_and_its_further_events_wait_for_the_disk(script, storage, tmp_path):
    node = HookedNode(tmp_path)
    with closing(node.run(f"user={script}", timeout_s=1.0)):
        with freeze(storage):
            for name in "abc":
                node.send(OWN, name, "")
            stuck = count_allowed(script)
            assert node.wait(stuck)[-1].reason == TIMED_OUT
            assert run_check(parse_check("exec:sleep 2"), DEADLINE_S) is None  # long enough for another run
            assert count_starts(script) == stuck
        assert [*map(type, node.wait(3))] == stuck * [ev.HookFailed] + (3 - stuck) * [ev.HookFinished]


def test_a_stuck_receiver_fails_before_its_node_claims_the_alert(script, storage, monkeypatch):
    def send(timeout_s):
        monkeypatch.setattr(delivery, "DELIVERY_TIMEOUT_S", timeout_s)
        delivery.send_alert(parse_receiver(f"exec:{script}"), lambda: AlertMessage("db-1 is down", {}))

    with freeze(storage):
        for _ in range(count_allowed(script)):
            with pytest.raises(delivery.NotDelivered, match=TIMED_OUT):
                send(1)
        with gevent.Timeout(SEND_S, TimeoutError), pytest.raises(delivery.NotDelivered, match=STUCK_REASON):
            send(DEADLINE_S)
    wait_until(lambda: not find_last_run(str(script)).is_stuck, "the end of the stuck process")
    send(DEADLINE_S)
    assert count_starts(script) == count_allowed(script) + 1


def test_a_stuck_command_of_follow_fails_and_runs_again_after_the_disk_returns(script, storage):
    with freeze(storage):
        for outcome in count_allowed(script) * ["was killed after 1 s"] + [STUCK_REASON]:
            with pytest.raises(ExecError, match=outcome):
                run_command([str(script)], 1)
    wait_until(lambda: not find_last_run(str(script)).is_stuck, "the end of the stuck process")
    run_command([str(script)])
    assert count_starts(script) == count_allowed(script) + 1


def test_the_library_gives_up_on_a_process_that_cannot_be_killed(storage):
    with freeze(storage):
        process = subprocess.Popen(["touch", storage / "probe"])
        assert wait_or_kill(process, 1) is None
        assert process.poll() is None
    process.wait()


@pytest.mark.parametrize("is_in_node", [False, True])
def test_a_stuck_issuer_of_certificates_fails_at_its_timeout(storage, tmp_path, is_in_node):
    (tmp_path / "gossipd.py").write_text(f"open({str(storage / 'bytecode')!r}, 'w')")
    node = (
        "import pathlib, sys; from gossip.server.net.tls import issuer;"
        f"issuer.must_yield = lambda: {is_in_node};"
        "issuer.ROOT = pathlib.Path(sys.argv[1]); issuer._TIMEOUT_S = 1; issuer.run_issuer('', '127.0.0.1')"
    )
    command = [sys.executable, "-c", node, tmp_path]
    with freeze(storage):
        assert TIMED_OUT in subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S).stderr


def test_a_script_on_a_hung_share_fails_only_its_check(spawn, tmp_path):
    path = tmp_path / "share" / "check"
    path.parent.mkdir()
    path.write_text("#!/bin/sh\n")
    path.chmod(0o755)
    checks = settings(checks__backup=f"exec:{path}", health__every_s=1, health__timeout_s=1)
    node = spawn(Node, *free_ports(1), *checks)
    assert node.ask("checks") == ["backup  ok"]
    with hang_share(path.parent):
        wait_until(lambda: STUCK_REASON in "".join(node.ask("status")), "the failure")
    wait_until(lambda: "1 healthy" in "".join(node.ask("status")), "the recovery")


SHORTAGE = """
import contextlib, os, resource, gevent
from gossip.common.util.child_process import SpawnResourceError, run_program
gevent.get_hub()
os.setuid(61432)  # the limit does not apply to root
resource.setrlimit(resource.RLIMIT_NPROC, (1, 5))
for _ in range(20):
    with contextlib.suppress(SpawnResourceError):
        run_program(["true"], os.environ, b"", 60, 1)
resource.setrlimit(resource.RLIMIT_NPROC, (2, 2))  # room for one thread or one program
for _ in range(30):
    assert run_program(["true"], os.environ, b"", 60, 1) == ("", b"")
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="the kernel cannot change the UID for this user")
def test_the_guard_against_a_hung_share_does_not_prolong_a_shortage_of_processes():
    subprocess.run([sys.executable, "-c", SHORTAGE], check=True)
