"""Benchmarks of the library, compared with kinship. `python -m tools.bench.library` runs only these.

`make bench` installs kinship.
"""

import json
import subprocess
from collections.abc import Callable
from itertools import count
from pathlib import Path
from statistics import median
from time import perf_counter
from types import SimpleNamespace
from typing import Any, cast

from gossip.client.cluster import Cluster
from gossip.client.members import Member, Tags
from gossip.client.session import Session
from gossip.client.snapshot import MemberSnapshot
from gossip.common.util import terminal
from tools.bench.rows import (
    BenchRow,
    alternate,
    format_ms,
    format_table,
    format_us,
    row_with_baseline,
    row_without_target,
)
from tools.bench.servers import BenchError
from tools.race.systems import KINSHIP_PROGRAMS, KINSHIP_PYTHON

_STARTS = 5
_MEMBERS = 1000
_KEYS = 100
_ROUNDS = 5
_BATCHES = 9
_CACHED_RATIO_MAX = 0.05  # a program calls these at each request, so they must not visit all members


def measure(python: Path = KINSHIP_PYTHON, rounds: int = _ROUNDS) -> list[BenchRow]:
    """Time starting a Cluster, and lookups among many members. `python` is an interpreter with kinship."""
    cluster = _make_large_cluster()
    members = cluster.members()
    new_keys = count()
    series: list[list[Any]] = alternate(
        rounds,
        lambda: _measure_kinship(python, _STARTS),
        _time_start,
        _time_start_without_waiting,
        lambda: _time_calls(lambda _: cluster.members(role="cache")),
        lambda: _time_calls(lambda _: [each for each in members if each.tags["role"] == "cache"]),
        lambda: _time_calls(lambda _: cluster.owner(f"new:{next(new_keys)}")),
        lambda: _time_calls(cluster.owner),
    )
    kinship, usable, no_wait, listed, filtered, new, cached = series
    name = f"with kinship {kinship[0]['version']}"
    kinship_starts = [median(each["start"]) for each in kinship]
    kinship_owners = [each["owner"] for each in kinship]
    listing = f"`members(role=...)` among {_MEMBERS:,} members, cached"
    among = f"`owner(key)` among {_MEMBERS:,} members"
    return [
        row_without_target("time until `Cluster()` returns", usable, format_ms),
        row_with_baseline(
            "time until `Cluster(wait=False)` returns", no_wait, kinship_starts, format_ms, name
        ),
        row_with_baseline(listing, listed, filtered, format_us, "to filter them", _CACHED_RATIO_MAX),
        row_with_baseline(f"{among}, cached", cached, new, format_us, "for a new key", _CACHED_RATIO_MAX),
        row_with_baseline(f"{among}, a new key", new, kinship_owners, format_us, name),
    ]


def _measure_kinship(python: Path, starts: int) -> dict[str, Any]:
    """Return kinship's `version`, and its `start` and `owner` timings. Raise BenchError if it is missing."""
    command = [*map(str, (python, "-P", KINSHIP_PROGRAMS, "library", starts, _MEMBERS, _KEYS))]
    try:
        timings: dict[str, Any] = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    except (OSError, subprocess.CalledProcessError) as error:
        raise BenchError(f"{python} has no kinship; `make bench` installs it") from error
    return timings


def _time_start() -> float:
    """Return the seconds that `Cluster()` blocks, minus the time its node spent waiting for a core."""
    began = perf_counter()
    with Cluster() as cluster:
        took_s = perf_counter() - began
        assert cluster.session.process is not None
        waited_ns = int(Path(f"/proc/{cluster.session.process.pid}/schedstat").read_text("utf-8").split()[1])
        return took_s - waited_ns / 1e9


def _time_start_without_waiting() -> float:
    """Return the seconds that `Cluster(wait=False)` blocks."""
    began = perf_counter()
    with Cluster(wait=False):
        return perf_counter() - began


def _make_large_cluster() -> Cluster:
    """Return a Cluster with a fixed snapshot of many members and no node behind it."""
    addresses = [f"10.0.{number >> 8}.{number & 255}:5001" for number in range(_MEMBERS)]
    snapshot = MemberSnapshot({address: Member(address, tags=Tags(role="cache")) for address in addresses})
    return Cluster.from_session(cast(Session, SimpleNamespace(snapshot=snapshot)))


def _time_calls(lookup: Callable[[str], object]) -> float:
    """Return the seconds per call of `lookup(key)`, as the median over several batches of the same keys.

    The median leaves out the first batch, which fills the caches.
    """
    spent = []
    for _ in range(_BATCHES):
        began = perf_counter()
        for number in range(_KEYS):
            lookup(f"user:{number}")
        spent.append((perf_counter() - began) / _KEYS)
    return median(spent)


if __name__ == "__main__":
    terminal.print_lines([format_table(measure())])
