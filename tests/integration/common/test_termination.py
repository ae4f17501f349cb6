"""A program that must end gets SIGTERM and time to clean up, and then SIGKILL."""

import os
import signal
import subprocess
from pathlib import Path

import gevent
import pytest

from gossip.common.util.child_process import run_program
from gossip.ops.follow import exec_command
from tests.support.polling import DEADLINE_S, wait_until

# The wrapper dies at once. Its child prints while it cleans up, so the output must still be read.
TIDY = "(trap 'sleep .2; seq 50000 && rm lock; exit' TERM; touch lock; while :; do sleep .05; done) & wait"
DEAF = "trap '' TERM; echo $$ > lock; exec sleep 600"


@pytest.fixture
def lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "lock"


def start(script: str, grace_s: float) -> gevent.Greenlet:
    return gevent.spawn(run_program, ["sh", "-c", script], os.environ, b"", DEADLINE_S, 100, grace_s=grace_s)


def expire(run: gevent.Greenlet) -> None:
    """Let the run's time limit pass now, however long its program took to start."""
    run.kill(gevent.Timeout)


@pytest.mark.parametrize("end", [expire, gevent.Greenlet.kill], ids=["timeout", "stop"])
def test_the_whole_process_group_may_clean_up(lock: Path, end) -> None:
    run = start(TIDY, DEADLINE_S)
    wait_until(lock.exists)
    end(run)
    assert not lock.exists()


def test_a_stopped_program_may_clean_up_and_still_fails(lock: Path) -> None:
    run = start("trap 'rm lock; exit 0' TERM; echo $$ > lock; while :; do sleep 0.05; done", DEADLINE_S)
    wait_until(lambda: lock.exists() and lock.read_text())
    os.kill(int(lock.read_text()), signal.SIGSTOP)
    expire(run)
    assert not lock.exists()
    assert run.get()[0].startswith("took longer than")


@pytest.mark.parametrize(("grace_s", "kills"), [(0.1, 1), (DEADLINE_S, 2)], ids=["once", "during the grace"])
def test_a_program_that_ignores_sigterm_is_killed(lock: Path, grace_s: float, kills: int) -> None:
    run = start(DEAF, grace_s)
    wait_until(lambda: lock.exists() and lock.read_text())
    for _ in range(kills):
        run.kill(block=False)
    run.join()
    wait_until(lambda: not Path("/proc", lock.read_text().strip()).exists())


def test_a_slow_command_of_follow_may_clean_up(lock: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out_once_locked(process: subprocess.Popen, timeout: float) -> None:
        if process.poll() is None:
            wait_until(lock.exists)
            raise subprocess.TimeoutExpired(process.args, timeout)

    monkeypatch.setattr(exec_command, "LONG_GRACE_S", DEADLINE_S)
    monkeypatch.setattr(subprocess.Popen, "wait", time_out_once_locked)
    with pytest.raises(exec_command.ExecError, match="was killed after"):
        exec_command.run_command(["sh", "-c", f"exec >/dev/null; {TIDY}"])
    assert not lock.exists()
