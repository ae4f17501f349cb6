"""End a user's program as an init system does: SIGTERM, a grace period to clean up, and then SIGKILL."""

import math
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic

GRACE_S = 1.0  # short, because the verdict of a health check and the leave of a stopping node wait for it
LONG_GRACE_S = 3.0  # for programs that change the host, such as hooks
_POLL_S = 0.05
_stop_deadline = math.inf


def limit_grace_periods(deadline: float) -> None:
    """End all grace periods of this process by the monotonic `deadline`, also those that have begun."""
    global _stop_deadline
    _stop_deadline = deadline


def terminate_group(
    leader: int, has_ended: Callable[[], bool], sleep: Callable[[float], object], grace_s: float
) -> None:
    """Send SIGTERM to the process group of `leader`, and wait up to `grace_s` for all its processes to exit.

    `has_ended` tells whether the leader has. A wrapper script dies at once, while the command that it runs
    may still be cleaning up. The caller sends SIGKILL afterwards, also if `sleep` raises.
    """
    deadline = monotonic() + grace_s
    with suppress(PermissionError, ProcessLookupError):  # it runs as another user, or has exited
        os.killpg(leader, signal.SIGTERM)
        os.killpg(leader, signal.SIGCONT)  # a stopped process handles no signal
        while not has_ended() or _has_running_process(leader):
            sleep(_POLL_S)
            if monotonic() >= min(deadline, _stop_deadline):
                return


def _has_running_process(group: int) -> bool:
    """Return whether a process group has a member other than zombies, which may never be reaped.

    Raise ProcessLookupError if it has none at all.
    """
    os.killpg(group, 0)
    if not Path("/proc/self/status").exists():
        return True
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # it has exited
            if (
                os.getpgid(int(pid)) == group
                and b"\nState:\tZ" not in Path(f"/proc/{pid}/status").read_bytes()
            ):
                return True
    return False
