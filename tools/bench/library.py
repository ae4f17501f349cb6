"""Benchmarks of the library, compared with kinship. `python -m tools.bench.library` runs only these.

`make bench` installs kinship.
"""

import json
import subprocess
from collections.abc import Callable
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
_ROUNDS = 9
_CACHED_RATIO_MAX = 0.05  # a program calls these at each request, so they must not visit all members


def measure(python: Path = KINSHIP_PYTHON, starts: int = _STARTS) -> list[BenchRow]:
    """Time starting a Cluster, and lookups among many members. `python` is an interpreter with kinship."""
    kinship = _measure_kinship(python, starts)
    name = f"with kinship {kinship['version']}"
    usable = [_time_start() for _ in range(starts)]
    no_wait_s = median(_time_start_without_waiting() for _ in range(starts))
    cluster = _make_large_cluster()
    cluster.members(role="cache")  # fills the cache for this tag filter
    listed = _time_calls(lambda _: cluster.members(role="cache"))
    members = cluster.members()
    filtered = _time_calls(lambda _: [each for each in members if each.tags["role"] == "cache"])
    listing = f"`members(role=...)` among {_MEMBERS:,} members, cached"
    new = _time_calls(cluster.owner, name="")
    cached = _time_calls(cluster.owner)
    among = f"`owner(key)` among {_MEMBERS:,} members"
    return [
        row_without_target("time until `Cluster()` returns", usable, format_ms),
        row_with_baseline(
            "time until `Cluster(wait=False)` returns",
            [no_wait_s],
            [median(kinship["start"])],
            format_ms,
            name,
        ),
        row_with_baseline(listing, [listed], [filtered], format_us, "to filter them", _CACHED_RATIO_MAX),
        row_with_baseline(f"{among}, cached", [cached], [new], format_us, "for a new key", _CACHED_RATIO_MAX),
        row_with_baseline(f"{among}, a new key", [new], [kinship["owner"]], format_us, name),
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


def _time_calls(lookup: Callable[[str], object], name: str = "user") -> float:
    """Return the seconds per call of `lookup(key)`, as the median over several rounds.

    All rounds use the same keys, which start with `name`. With an empty `name`, every key is new.
    """
    spent = []
    for turn in range(_ROUNDS):
        began = perf_counter()
        for number in range(_KEYS):
            lookup(f"{name}:{number}" if name else f"{turn}:{number}")
        spent.append((perf_counter() - began) / _KEYS)
    return median(spent)


if __name__ == "__main__":
    terminal.print_lines([format_table(measure())])
