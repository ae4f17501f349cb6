"""TODO: split from gossip/load/tally.py."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from time import clock_gettime
from typing import NamedTuple


class ProcessUsage(NamedTuple):
    """What a process has used so far, and its memory now. `wait_s` is how long it has waited for a core."""

    cpu_s: float
    rss_bytes: int
    wait_s: float


def read_usage(pid: int | None) -> ProcessUsage | None:
    """Read what a process uses; None if the system doesn't say."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text("utf-8").split()[1])
        return ProcessUsage(
            read_cpu_s(pid or 0), pages * os.sysconf("SC_PAGE_SIZE"), read_run_queue_wait_s(pid)
        )
    except (OSError, IndexError, ValueError):
        return None


def read_cpu_s(pid: int) -> float:
    """Return the CPU time of a process to the nanosecond; raise OSError if the system doesn't say.

    Linux has a clock for each process, with this number. /proc counts in steps of 10 ms.
    """
    return clock_gettime(~pid << 3 | 2)


def read_run_queue_wait_s(pid: int | None) -> float:
    """Return how long a process has waited for a core; 0 if the system doesn't say."""
    waited = 0
    with suppress(OSError, IndexError, ValueError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            waited += int((thread / "schedstat").read_text("utf-8").split()[1])
    return waited / 1e9
