"""Decides from the figures of a soak whether the nodes are well. Pure.

Growth is judged between two loads, when a node holds only what it keeps; during a load, hundreds of callers
and buffers come and go. Each rest gives one level, the median of its samples.

- Memory: the median of the first third of the levels is compared with that of the last third, so that one odd
  rest doesn't decide. The first loads don't count, because a new process still fills its caches and free
  lists. A healthy node varies by less than 1 MiB, as its allocator keeps or returns pages. The limit is 4 MiB
  and a tenth. A leak of 150 bytes per pull exceeds it within ten minutes.
- Descriptors: the last third is compared with the rest before any load. A load must leave none behind. The
  few that are allowed are for pulls between the nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any, NamedTuple

from gossip.load.clients import PULLING_CLIENTS
from gossip.util.tables import align_columns

_RSS_SHARE, _RSS_SPARE_BYTES = 0.10, 4 * 1024 * 1024
_DESCRIPTORS_SPARE = 8
_WARM_UP_SHARE, _WARM_UP_MIN = 0.25, 2  # at least the rests before and after the first load
_MIB = 1024 * 1024
_COLUMNS = ("node", "pulls", "lost", "p99 ms", "CPU µs", "RSS MiB", "descriptors", "warnings")


class ResourceLevel(NamedTuple):
    """The memory and the open descriptors of a process at rest."""

    rss_bytes: float
    descriptors: float


class ResourceGrowth(NamedTuple):
    """A quantity at rest, at the beginning and at the end, and the most that it may be at the end."""

    first: float
    last: float
    limit: float

    @property
    def exceeds_limit(self) -> bool:
        return self.last > self.limit

    def to_json(self) -> dict[str, float]:
        return {"first": self.first, "last": self.last, "most": self.limit}


@dataclass(slots=True)
class SoakNodeReport:
    """Everything that the soak knows about one node.

    `levels` begins with the rest before any load. `events` counts the log's events by level and name.
    `ended_early` is the exit status of a node that ended by itself. `exit_status` is that after SIGTERM, or
    None if the soak had to kill the node. `wrong` says what was wrong in its table at the end.
    """

    address: str
    pulls: int = 0
    lost: Counter[str] = field(default_factory=Counter)  # by kind and reason
    p99_ms: float = 0.0  # the worst of any load
    connections: int = 0
    cpu_us: float = 0.0  # under load, that for misbehaving clients included
    problems: list[str] = field(default_factory=list)  # of loads that gave no figures
    levels: list[ResourceLevel] = field(default_factory=list)
    events: Counter[tuple[str, str]] = field(default_factory=Counter)
    ended_early: int | None = None
    exit_status: int | None = None
    table_error: str | None = None

    def add_load_report(self, told: Mapping[str, Any]) -> None:
        connections = sum(told["connections"].values())
        self.pulls += told["pulls"]
        for kind, reasons in told["errors"].items():
            if kind in PULLING_CLIENTS:
                self.lost.update({f"{kind} {reason}": count for reason, count in reasons.items()})
        self.p99_ms = max(self.p99_ms, told["latency_ms"]["p99"])
        self.connections += connections
        if told["server"]:
            self.cpu_us += told["server"]["cpu_us_per_pull"] * connections

    @property
    def rss(self) -> ResourceGrowth | None:
        """Compare the memory after the warm-up with that at the end; None if there are too few levels."""
        warm_up = max(_WARM_UP_MIN, int(_WARM_UP_SHARE * len(self.levels)))
        settled = [level.rss_bytes for level in self.levels][warm_up:]
        if len(settled) < 2:
            return None
        third = max(1, len(settled) // 3)
        first = median(settled[:third])
        return ResourceGrowth(first, median(settled[-third:]), first * (1 + _RSS_SHARE) + _RSS_SPARE_BYTES)

    @property
    def descriptors(self) -> ResourceGrowth | None:
        """Compare the descriptors before any load with those at the end; None if there are too few levels."""
        if len(self.levels) < 2:
            return None
        first, *loaded = [level.descriptors for level in self.levels]
        return ResourceGrowth(first, median(loaded[-max(1, len(loaded) // 3) :]), first + _DESCRIPTORS_SPARE)

    def failures(self) -> Iterator[str]:
        yield from (f"a load gave no figures: {problem}" for problem in self.problems)
        if self.lost:
            reasons = ", ".join(f"{reason} {count:,}" for reason, count in sorted(self.lost.items()))
            yield f"{self.lost.total():,} pulls failed ({reasons}), {self.pulls:,} were answered"
        if not self.pulls:
            yield "it answered no pull"
        for what, growth, unit, form in (
            ("RSS", self.rss, " MiB", ".1f"),
            ("descriptors", self.descriptors, "", "g"),
        ):
            if growth is not None and growth.exceeds_limit:
                first, last, most = (f"{each / (_MIB if unit else 1):{form}}" for each in growth)
                yield f"{what} at rest grew from {first} to {last}{unit}; the limit is {most}"
        if self.ended_early is not None:
            yield f"it ended by itself with status {self.ended_early}"
        for (level, name), count in sorted(self.events.items()):
            if level == "error":
                yield f"{name} in its log: {count}"
        if self.ended_early is None:
            if (starts := self.events["info", "listener_started"]) != 1:
                yield f"its log has {starts} starts, not one"
            if self.table_error:
                yield self.table_error
            if self.exit_status is None:
                yield "it didn't end on SIGTERM and was killed"
            elif self.exit_status != 0:
                yield f"it ended on SIGTERM with status {self.exit_status}"

    def as_json(self) -> dict[str, Any]:
        growths = {"rss_bytes": self.rss, "descriptors": self.descriptors}
        return {
            "address": self.address,
            "pulls": self.pulls,
            "lost": dict(self.lost),
            "p99_ms_worst": self.p99_ms,
            "cpu_us_per_pull": round(self.cpu_us / max(1, self.connections), 1),
            **{name: growth and growth.to_json() for name, growth in growths.items()},
            "warnings": {name: count for (level, name), count in self.events.items() if level != "info"},
            "exit_status": self.exit_status if self.ended_early is None else self.ended_early,
        }


class SoakVerdict(NamedTuple):
    """One soak. An interrupted soak never passes, but too few loads are then no failure."""

    reports: Sequence[SoakNodeReport]
    loads: int
    changes: int
    elapsed_s: float
    interrupted: bool

    @property
    def failures(self) -> list[str]:
        said = [f"{story.address}: {line}" for story in self.reports for line in story.failures()]
        if not self.interrupted:
            said += [
                f"{story.address}: can't judge growth after only {len(story.levels)} rests"
                for story in self.reports
                if story.ended_early is None and story.rss is None
            ]
        return said

    @property
    def has_passed(self) -> bool:
        return not self.failures and not self.interrupted

    def as_json(self) -> dict[str, Any]:
        return {
            "passed": self.has_passed,
            "failures": self.failures,
            "interrupted": self.interrupted,
            "elapsed_s": round(self.elapsed_s, 3),
            "loads": self.loads,
            "changes": self.changes,
            "nodes": [story.as_json() for story in self.reports],
        }

    def as_lines(self) -> list[str]:
        table = align_columns([_COLUMNS, *(_format_row(story.as_json()) for story in self.reports)])
        after = (
            f"{self.loads} loads on {len(self.reports)} nodes, {self.changes} changes of state, "
            f"{self.elapsed_s:.0f} s"
        )
        if self.has_passed:
            return [*table, f"PASS: {after}"]
        said = [f"FAIL: {line}" for line in self.failures]
        if self.interrupted:
            said.append(f"INTERRUPTED, so not passed; the figures so far: {after}")
        return [*table, *said]


def _format_row(told: Mapping[str, Any]) -> Sequence[str]:
    rss, descriptors = told["rss_bytes"], told["descriptors"]
    return (
        told["address"],
        f"{told['pulls']:,}",
        f"{sum(told['lost'].values()):,}",
        f"{told['p99_ms_worst']:.1f}",
        f"{told['cpu_us_per_pull']:.0f}",
        f"{rss['first'] / _MIB:.1f} to {rss['last'] / _MIB:.1f}" if rss else "too short",
        f"{descriptors['first']:g} to {descriptors['last']:g}" if descriptors else "too short",
        ", ".join(f"{name} {count:,}" for name, count in sorted(told["warnings"].items())) or "none",
    )
