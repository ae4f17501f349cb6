"""Track what remains of a program's run after its timeout, so that stuck processes do not pile up.

SIGKILL does not end a process that waits for a hung disk. Often that is not the program itself, but a command
in its script. So the next run waits while any process of the killed run's session is in uninterruptible
sleep. Merely existing is not enough: in a container without an init, a killed orphan is a zombie for ever.

A process can also stay stuck on a file system that has since been replaced by a working one. So a new run is
tried with exponential back-off, which leaves eleven stuck runs after a day.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from time import monotonic

KILL_WAIT_S = 0.5  # how long to wait for a killed program's exit
STUCK_REASON = "an earlier run is still stuck, probably on a hung disk or share"
_FIRST_RETRY_S = 60.0


class StuckRun:
    """The remains of one program's last run, if that ran out of time."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Note that a run has ended in time."""
        self._has_ended: Callable[[], bool] = lambda: True
        self._pids: list[int] = []
        self._retry_s = _FIRST_RETRY_S
        self._abandoned_at = 0.0

    def abandon(self, has_ended: Callable[[], bool]) -> None:
        """Note that a run is out of time, and that it lingers until `has_ended` returns True."""
        if not self.is_stuck:
            self.clear()
        elif self._is_retry_due:
            self._retry_s *= 2
        self._has_ended = has_ended
        self._abandoned_at = monotonic()

    def kill(self, leader: int, has_ended: Callable[[], bool]) -> None:
        """Kill the process group of a session's `leader`, and abandon the run. Does not wait."""
        try:
            os.killpg(leader, signal.SIGKILL)
        except (PermissionError, ProcessLookupError):  # it runs as another user, or has just exited
            self.abandon(lambda: True)
        else:
            self.abandon(has_ended)
        self._pids = _list_session(leader)

    @property
    def is_program_stuck(self) -> bool:
        """Whether the program itself lingers, and not only a process that it started."""
        return not self._has_ended()

    @property
    def is_stuck(self) -> bool:
        return self.is_program_stuck or any(map(_is_uninterruptible, self._pids))

    @property
    def blocks_next_run(self) -> bool:
        return not self._is_retry_due and self.is_stuck

    @property
    def _is_retry_due(self) -> bool:
        return monotonic() >= self._abandoned_at + self._retry_s


@cache
def find_last_run(*_command: str) -> StuckRun:
    """Return this process's one `StuckRun` for a command line."""
    return StuckRun()


def _list_session(leader: int) -> list[int]:
    """Return the PIDs in the session of `leader`, or none on a system without /proc."""
    pids = []
    with suppress(OSError):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(OSError):  # it has exited
                if os.getsid(pid) == leader:
                    pids.append(pid)
    return pids


def _is_uninterruptible(pid: int) -> bool:
    """Return whether any thread of a process is in the state that `ps` shows as D."""
    try:
        threads = Path(f"/proc/{pid}/task").iterdir()
        return any(b"\nState:\tD" in (thread / "status").read_bytes() for thread in threads)
    except OSError:
        return False
