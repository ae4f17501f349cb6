"""Count the cores that this process may use, which in a container or under `taskset` are not all."""

import os
from collections.abc import Iterator
from contextlib import suppress
from math import ceil
from pathlib import Path


def count_usable_cores(root: Path = Path("/")) -> int:
    """Return the cores that the CPU affinity and all cgroup quotas allow. `root` contains /proc and /sys."""
    cores = os.process_cpu_count() or 1
    with suppress(OSError, ValueError):  # only Linux has cgroups
        cores = min([cores, *_read_quotas(root)])
    return cores


def _read_quotas(root: Path) -> Iterator[int]:
    """Yield the CPU quotas of this process's cgroup and its ancestors, rounded up to whole cores."""
    for line in (root / "proc/self/cgroup").read_text("utf-8").splitlines():
        _, controllers, path = line.split(":", 2)  # only cgroup v1 names controllers
        files = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            directory = root / "sys/fs/cgroup" / controllers / group
            with suppress(OSError):  # not the CPU controller, or hidden from a container
                quota, period = " ".join((directory / name).read_text("ascii") for name in files).split()
                if quota.isdigit():  # "max" and -1 mean no limit
                    yield ceil(int(quota) / int(period))
