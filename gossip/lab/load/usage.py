"""Read the CPU time, memory and scheduling delay of a process, and a counter of TCP. Linux only."""

import os
from contextlib import suppress
from pathlib import Path
from time import clock_gettime
from typing import NamedTuple


class ProcessUsage(NamedTuple):
    """A process's CPU time so far, its current RSS, and its time spent waiting for a core so far."""

    cpu_s: float
    rss_bytes: int
    wait_s: float


def read_usage(pid: int | None) -> ProcessUsage | None:
    """Return a process's resource usage, or None if `pid` is None, has exited or /proc is unavailable."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text("utf-8").split()[1])
        if not pages:  # it has exited, but its parent has not waited for it yet
            return None
        return ProcessUsage(
            read_cpu_s(pid or 0), pages * os.sysconf("SC_PAGE_SIZE"), read_run_queue_wait_s(pid)
        )
    except OSError, IndexError, ValueError:
        return None


def read_cpu_s(pid: int) -> float:
    """Return a process's CPU time in seconds, at nanosecond resolution. Raise OSError if it is unavailable.

    This reads Linux's per-process CPU clock, whose id is computed as in `clock_getcpuclockid`. /proc has a
    resolution of only 10 ms.
    """
    return clock_gettime(~pid << 3 | 2)


def read_run_queue_wait_s(pid: int | None) -> float:
    """Return how long a process's threads have been runnable but waiting for a core; 0 if unknown."""
    waited = 0
    with suppress(OSError, IndexError, ValueError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            waited += int((thread / "schedstat").read_text("utf-8").split()[1])
    return waited / 1e9


def read_listen_overflows() -> int:
    """Return how many connection attempts full listen queues have dropped on this host; 0 if unknown."""
    with suppress(OSError, KeyError, ValueError):
        lines = Path("/proc/net/netstat").read_text("utf-8").splitlines()
        names, values = (line.split() for line in lines if line.startswith("TcpExt:"))
        return int(dict(zip(names, values, strict=True))["ListenOverflows"])
    return 0
