"""Track what remains of a program's run after its timeout, so that stuck processes do not pile up.

SIGKILL does not end a process that waits for a hung disk. Often that is not the program itself, but a command
in its script. So the next run waits while any process of the killed run's session is in uninterruptible
sleep. Merely existing is not enough: in a container without an init, a killed orphan is a zombie for ever.

A new run may work although the last one stays stuck. So it starts at once:

- after the first run that left only a child behind, because a hook's next event may not need that disk;
- when a file system has been unmounted or replaced, or the program's file has changed.

Otherwise it is tried with exponential back-off, which leaves twelve stuck runs after a day. With a cap on the
delay, their number would grow steadily.
"""

import os
import shutil
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from time import monotonic

from gossip.common.util.disk import call_disk

KILL_WAIT_S = 0.5  # how long to wait for a killed program's exit
STUCK_REASON = "an earlier run is still stuck, probably on a hung disk or share"
_FIRST_RETRY_S = 60.0
_TRANSIENT_MOUNTS = (b"overlay ", b"tmpfs ", b"nsfs ")  # every container and login session has its own


class StuckRun:
    """The remains of one program's last run, if that ran out of time."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Note that a run has ended in time."""
        self._has_ended: Callable[[], bool] = lambda: True
        self._pids: list[int] = []
        self._retry_s = 0.0
        self._abandoned_at = 0.0
        self._mounts: set[tuple[bytes, bytes]] = set()
        self._program = ""
        self._program_mtime: float | None = None

    def abandon(self, has_ended: Callable[[], bool]) -> None:
        """Note that a run is out of time, and that it lingers until `has_ended` returns True."""
        if not self.is_stuck:
            self.clear()
            self._mounts = _list_mounts()
        else:
            self._mounts &= _list_mounts()  # so that a recurring mount allows only one more run
            if self._is_retry_due:
                self._retry_s = max(2 * self._delay_s, _FIRST_RETRY_S)
        self._program_mtime = None
        self._has_ended = has_ended
        self._abandoned_at = monotonic()

    def kill(self, program: str, leader: int, has_ended: Callable[[], bool]) -> None:
        """Kill the process group of a session's `leader`, and abandon the run. Does not wait."""
        try:
            os.killpg(leader, signal.SIGKILL)
        except PermissionError, ProcessLookupError:  # it runs as another user, or has just exited
            self.abandon(lambda: True)
        else:
            self.abandon(has_ended)
        self._pids = _list_session(leader)
        self._program = program
        self._program_mtime = _read_mtime(program)

    @property
    def is_program_stuck(self) -> bool:
        """Whether the program itself lingers, and not only a process that it started."""
        return not self._has_ended()

    @property
    def is_stuck(self) -> bool:
        return self.is_program_stuck or any(map(_is_uninterruptible, self._pids))

    @property
    def blocks_next_run(self) -> bool:
        return not self._is_retry_due and self.is_stuck and not self._may_be_repaired

    @property
    def _may_be_repaired(self) -> bool:
        if self._program_mtime is not None and _read_mtime(self._program) not in (None, self._program_mtime):
            return True
        return not self._mounts <= _list_mounts()

    @property
    def _delay_s(self) -> float:
        if self.is_program_stuck:
            return max(self._retry_s, _FIRST_RETRY_S)
        return self._retry_s

    @property
    def _is_retry_due(self) -> bool:
        return monotonic() >= self._abandoned_at + self._delay_s


@cache
def find_last_run(*_command: str) -> StuckRun:
    """Return this process's one `StuckRun` for a command line."""
    return StuckRun()


def _read_mtime(program: str) -> float | None:
    """Return when a program's file was modified, or None if it is missing or its disk is slow to respond."""
    try:
        return call_disk(program, lambda: os.stat(shutil.which(program) or program).st_mtime, may_yield=False)
    except OSError:
        return None


def _list_mounts() -> set[tuple[bytes, bytes]]:
    """Return each mount point with the ID of its latest mount. This accesses none of the file systems."""
    mounts = {}
    with suppress(OSError), open("/proc/self/mountinfo", "rb") as lines:
        for line in lines:
            if not line.partition(b" - ")[2].startswith(_TRANSIENT_MOUNTS):
                mount_id, _, _, _, mount_point, *_ = line.split(b" ")
                mounts[mount_point] = mount_id
    return set(mounts.items())


def _list_session(leader: int) -> list[int]:
    """Return the PIDs in the session of `leader`, or in its group if it has no session. Needs /proc."""
    pids = []
    with suppress(OSError):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(OSError):  # it has exited
                if leader in (os.getsid(pid), os.getpgid(pid)):
                    pids.append(pid)
    return pids


def _is_uninterruptible(pid: int) -> bool:
    """Return whether any thread of a process is in the state that `ps` shows as D."""
    try:
        threads = Path(f"/proc/{pid}/task").iterdir()
        return any(b"\nState:\tD" in (thread / "status").read_bytes() for thread in threads)
    except OSError:
        return False
