"""Decide from the measurements of a soak test whether it passed, and format the result. No I/O.

Growth is judged from the idle phases, because during a load hundreds of connections and buffers are created
and freed. Each idle phase gives one level, the median of its samples.

- Memory: the median of the first third of the levels is compared with that of the last third, so that one
  outlier does not decide. The first levels are skipped, because a new process is still filling its caches and
  free lists. A healthy node varies by less than 1 MiB, as its allocator keeps or returns pages. The limit is
  4 MiB plus 10 %, which a leak of 150 bytes per pull exceeds within ten minutes.
- File descriptors: the last third is compared with the level before any load. A load must leave none behind;
  the small allowance is for requests between the nodes.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any, NamedTuple

from gossip.common.util.tables import align_columns
from gossip.lab.load.clients import PULLING_CLIENTS

_RSS_SHARE = 0.10
_RSS_SPARE_BYTES = 4 * 1024 * 1024
_DESCRIPTORS_SPARE = 8
# Skip at least the levels before and after the first load.
_WARM_UP_SHARE = 0.25
_WARM_UP_MIN = 2
_MIB = 1024 * 1024
_COLUMNS = ("node", "pulls", "failed", "p99 ms", "CPU µs", "RSS MiB", "descriptors", "warnings")


class ResourceLevel(NamedTuple):
    """The memory and open file descriptors of an idle process."""

    rss_bytes: float
    descriptors: float


class ResourceGrowth(NamedTuple):
    """A resource's idle level at the start and at the end of the test, and the limit for the end."""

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
    """Everything that the soak test measured about one node.

    levels: one per idle phase, starting with the phase before any load.
    events: the counts of the log's events, by level and name.
    ended_early: the exit status if the node exited by itself.
    exit_status: the exit status after SIGTERM, or None if the node had to be killed.
    table_error: what was wrong with its table at the end.
    """

    address: str
    pulls: int = 0
    lost: Counter[str] = field(default_factory=Counter)  # failed pulls, by kind and reason
    p99_ms: float = 0.0  # the worst of any load
    connections: int = 0
    cpu_us: float = 0.0  # total under load, including misbehaving clients
    problems: list[str] = field(default_factory=list)  # why load processes gave no report
    levels: list[ResourceLevel] = field(default_factory=list)
    events: Counter[tuple[str, str]] = field(default_factory=Counter)
    ended_early: int | None = None
    exit_status: int | None = None
    table_error: str | None = None

    def add_load_report(self, load_report: Mapping[str, Any]) -> None:
        """Accumulate the JSON report of one `gossipd.py load` run."""
        connections = sum(load_report["connections"].values())
        self.pulls += load_report["pulls"]
        for kind, reasons in load_report["errors"].items():
            if kind in PULLING_CLIENTS:
                self.lost.update({f"{kind} {reason}": count for reason, count in reasons.items()})
        self.p99_ms = max(self.p99_ms, load_report["latency_ms"]["p99"])
        self.connections += connections
        if load_report["server"]:
            self.cpu_us += load_report["server"]["cpu_us_per_pull"] * connections

    @property
    def rss(self) -> ResourceGrowth | None:
        """The growth of memory from after the warm-up to the end; None if there are too few levels."""
        warm_up = max(_WARM_UP_MIN, int(_WARM_UP_SHARE * len(self.levels)))
        settled = [level.rss_bytes for level in self.levels][warm_up:]
        if len(settled) < 2:
            return None
        third = max(1, len(settled) // 3)
        first = median(settled[:third])
        return ResourceGrowth(first, median(settled[-third:]), first * (1 + _RSS_SHARE) + _RSS_SPARE_BYTES)

    @property
    def descriptors(self) -> ResourceGrowth | None:
        """The growth of file descriptors from before any load to the end; None with too few levels."""
        if len(self.levels) < 2:
            return None
        first, *loaded = [level.descriptors for level in self.levels]
        return ResourceGrowth(first, median(loaded[-max(1, len(loaded) // 3) :]), first + _DESCRIPTORS_SPARE)

    def failures(self) -> Iterator[str]:
        """Yield a message for each reason why this node fails the test."""
        yield from (f"a load test gave no result: {problem}" for problem in self.problems)
        if self.lost:
            reasons = ", ".join(f"{reason} {count:,}" for reason, count in sorted(self.lost.items()))
            yield f"{self.lost.total():,} pulls failed ({reasons}), {self.pulls:,} were answered"
        if not self.pulls:
            yield "the node answered no pull"
        for resource, growth, unit, form in (
            ("RSS", self.rss, " MiB", ".1f"),
            ("descriptors", self.descriptors, "", "g"),
        ):
            if growth is not None and growth.exceeds_limit:
                first, last, limit = (f"{each / (_MIB if unit else 1):{form}}" for each in growth)
                yield f"idle {resource} grew from {first} to {last}{unit}; the limit is {limit}"
        if self.ended_early is not None:
            yield f"the node exited unexpectedly with status {self.ended_early}"
        for (level, name), count in sorted(self.events.items()):
            if level == "error":
                yield f"{name} in the log: {count}"
        if self.ended_early is None:
            if (starts := self.events["info", "listener_started"]) != 1:
                yield f"the log has {starts} starts, not one"
            if self.table_error:
                yield self.table_error
            if self.exit_status is None:
                yield "the node ignored SIGTERM and was killed"
            elif self.exit_status != 0:
                yield f"after SIGTERM, the node exited with status {self.exit_status}"

    def as_json(self) -> dict[str, Any]:
        """Return this node's object in the JSON report."""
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
    """The result of a soak test. An interrupted test never passes, but is not blamed for being short."""

    reports: Sequence[SoakNodeReport]
    loads: int
    changes: int
    elapsed_s: float
    interrupted: bool

    @property
    def failures(self) -> list[str]:
        """All failure messages, each prefixed with its node's address."""
        messages = [f"{report.address}: {line}" for report in self.reports for line in report.failures()]
        if not self.interrupted:
            messages += [
                f"{report.address}: cannot judge growth from only {len(report.levels)} idle periods"
                for report in self.reports
                if report.ended_early is None and report.rss is None
            ]
        return messages

    @property
    def has_passed(self) -> bool:
        return not self.failures and not self.interrupted

    def as_json(self) -> dict[str, Any]:
        """Return the report that `--json` prints."""
        return {
            "passed": self.has_passed,
            "failures": self.failures,
            "interrupted": self.interrupted,
            "elapsed_s": round(self.elapsed_s, 3),
            "loads": self.loads,
            "changes": self.changes,
            "nodes": [report.as_json() for report in self.reports],
        }

    def as_lines(self) -> list[str]:
        """Return the text report: a table of the nodes, then PASS, or the FAIL and INTERRUPTED lines."""
        table = align_columns([_COLUMNS, *(_format_row(report.as_json()) for report in self.reports)])
        after = (
            f"{self.loads} load tests on {len(self.reports)} nodes, {self.changes} state changes, "
            f"{self.elapsed_s:.0f} s"
        )
        if self.has_passed:
            return [*table, f"PASS: {after}"]
        messages = [f"FAIL: {line}" for line in self.failures]
        if self.interrupted:
            messages.append(f"INTERRUPTED, so not passed; the figures so far: {after}")
        return [*table, *messages]


def _format_row(node: Mapping[str, Any]) -> Sequence[str]:
    """Return the table cells for one node's JSON object."""
    rss = node["rss_bytes"]
    descriptors = node["descriptors"]
    return (
        node["address"],
        f"{node['pulls']:,}",
        f"{sum(node['lost'].values()):,}",
        f"{node['p99_ms_worst']:.1f}",
        f"{node['cpu_us_per_pull']:.0f}",
        f"{rss['first'] / _MIB:.1f} to {rss['last'] / _MIB:.1f}" if rss else "too short",
        f"{descriptors['first']:g} to {descriptors['last']:g}" if descriptors else "too short",
        ", ".join(f"{name} {count:,}" for name, count in sorted(node["warnings"].items())) or "none",
    )
