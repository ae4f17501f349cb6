"""The options and results of a load test, and the report as text or JSON. No I/O.

The JSON keys are a released interface.
"""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from gossip import __version__
from gossip.core.settings import TlsSettings
from gossip.core.text import format_significant
from gossip.core.wire.address import Address
from gossip.load.clients import PULLING_CLIENTS, ClientCredentials
from gossip.load.histogram import Histogram
from gossip.load.tally import OVERLOADED, UNANSWERED, Tally

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99_9": 0.999}
_BUSY_SHARE = 0.85
_LATE_SHARE = 0.01
_STALL_WARNING_S = 0.5
_MIB = 1024 * 1024
_COMPARE = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
MS_PER_UNIT: Final = {"us": 0.001, "µs": 0.001, "ms": 1.0, "s": 1000.0}


class Expectation(NamedTuple):
    """One `--expect` limit; `text` is what the user typed.

    `metric` is a latency statistic (`p99`, `max`, ...), `cpu` (the node's CPU time per pull), `rate`
    (answered pulls per second) or `failed`.
    """

    text: str
    metric: str
    comparison: str
    limit: float
    unit: str

    def measured_value(self, summary: LoadSummary) -> float | None:
        """Return the measured value in the limit's unit, or None if there is no measurement."""
        latency = summary.latency_us
        us = summary.cpu_us_per_pull
        if self.metric == "rate":
            return summary.pulls_per_s
        if self.metric == "failed":
            if self.unit != "%":
                return float(summary.failed)
            attempts = latency.count + summary.failed
            return 100 * summary.failed / attempts if attempts else None
        if self.metric != "cpu":
            if not latency.count:
                return None
            aggregates = {"max": latency.max, "mean": latency.mean}
            us = (
                aggregates[self.metric]
                if self.metric in aggregates
                else latency.quantile(float(self.metric[1:]) / 100)
            )
        return None if us is None else us / 1000 / MS_PER_UNIT[self.unit]

    def holds(self, summary: LoadSummary) -> bool:
        """Return whether the measured value is within the limit. A missing measurement is not."""
        value = self.measured_value(summary)
        return value is not None and bool(_COMPARE[self.comparison](value, self.limit))


class Verdict(NamedTuple):
    """An `--expect` limit, and the load test that decides it. An incomplete run meets no limit."""

    expectation: Expectation
    summary: LoadSummary
    is_complete: bool

    @property
    def is_met(self) -> bool:
        return self.is_complete and self.expectation.holds(self.summary)

    def format(self) -> str:
        """Return the report's line with the verdict and the measured value."""
        limit = self.expectation
        value = limit.measured_value(self.summary)
        formatted = "unknown" if value is None else f"{format_significant(value, 4)}{limit.unit}"
        caveat = "" if self.is_complete else " in an incomplete test"
        return f"expected {limit.text}: {'yes' if self.is_met else 'NO'}, it was {formatted}{caveat}"

    def to_json(self) -> dict[str, object]:
        """Return the verdict as it appears in the JSON report."""
        limit = self.expectation
        return {"limit": limit.text, "found": limit.measured_value(self.summary), "is_met": self.is_met}


class Outcomes(NamedTuple):
    """What became of the pulls that were `due`. The other four counts add up to that number.

    succeeded, retried: got a valid reply at the first attempt, or at the second.
    failed: ended with a named error.
    unfinished: never started, or were still in progress when the test ended.
    """

    due: int
    succeeded: int
    retried: int
    failed: int
    unfinished: int


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """The options of one load test. Exactly one of `pulls` and `duration_s` is set.

    target: the node to load, or None to spawn one with `members` members and the `--set` values in
    `settings`. clients: the number of clients of each kind. rate: pulls per second for an open loop, or None
    for a closed loop. against: the commit or directory to compare with, or "".
    """

    target: Address | None
    clients: Mapping[str, int]
    pulls: int | None
    duration_s: float | None
    rate: float | None
    timeout_s: float
    warmup_s: float
    processes: int
    members: int
    settings: tuple[str, ...]
    expected: tuple[Expectation, ...]
    against: str
    is_ramp: bool
    as_json: bool
    credentials: ClientCredentials | None = None

    @property
    def total_clients(self) -> int:
        return sum(self.clients.values())


class ServerUsage(NamedTuple):
    """The target process's CPU time and run-queue wait during the test, and its memory at the end."""

    pid: int
    cpu_s: float
    wait_s: float
    rss_bytes: int
    rss_growth_bytes: int


@dataclass(frozen=True)
class LoadSummary:
    """The results of one load test. `server` is None if the target's process could not be observed."""

    target: str
    options: LoadOptions
    worker_tallies: Sequence[Tally]
    server: ServerUsage | None
    interrupted: bool

    @cached_property
    def total(self) -> Tally:
        """The tallies of all workers, merged."""
        total = Tally()
        for tally in self.worker_tallies:
            total.add(tally)
        # A worker that is starved of CPU also sees a stall. Only a stall that all workers saw is the node's.
        total.longest_stall_s = min((tally.longest_stall_s for tally in self.worker_tallies), default=0.0)
        total.elapsed_s = max((tally.elapsed_s for tally in self.worker_tallies), default=0.0)
        return total

    @cached_property
    def latency_us(self) -> Histogram:
        """The latencies of answered pulls of all kinds, in microseconds."""
        latency = Histogram()
        for each in self.total.latency_us.values():
            latency.merge(each)
        return latency

    @property
    def failed_pulls(self) -> Counter[tuple[str, str]]:
        """The pulls that got no valid reply, by `(kind, reason)`. Misbehaving clients do not count."""
        return Counter({key: count for key, count in self.total.errors.items() if key[0] in PULLING_CLIENTS})

    @property
    def failed(self) -> int:
        return self.failed_pulls.total()

    def count_failed(self, reason: str) -> int:
        """Return how many pulls of all kinds failed for `reason`."""
        return sum(self.total.errors[kind, reason] for kind in PULLING_CLIENTS)

    @property
    def outcomes(self) -> Outcomes:
        """The pulls of all workers and kinds, by outcome."""
        total = self.total
        return Outcomes(
            due=sum(total.connections[kind] for kind in PULLING_CLIENTS) + total.missed,
            succeeded=total.pulls - total.retried,
            retried=total.retried,
            failed=self.failed,
            unfinished=total.unfinished + total.missed,
        )

    @property
    def is_complete(self) -> bool:
        """Whether the test ran to its end, and neither skipped nor abandoned a pull."""
        return not (self.interrupted or self.outcomes.unfinished or self.count_failed(UNANSWERED))

    @property
    def verdicts(self) -> list[Verdict]:
        return [Verdict(each, self, self.is_complete) for each in self.options.expected]

    @property
    def mean_concurrency(self) -> float:
        """The number of pulls in progress, averaged over the test."""
        return self.total.busy_s / self.total.elapsed_s if self.total.elapsed_s else 0.0

    @property
    def has_unexpected_failures(self) -> bool:
        """Whether pulls failed, and no `failed` limit says how many may."""
        return self.failed > 0 and all(each.metric != "failed" for each in self.options.expected)

    @property
    def exit_status(self) -> int:
        """1 if pulls failed and no `failed` limit was given, else 3 if a limit was missed, else 0."""
        if self.has_unexpected_failures:
            return 1
        return 0 if all(each.is_met for each in self.verdicts) else 3

    @property
    def pulls_per_s(self) -> float:
        """The rate of answered pulls, which in an open loop is at most the rate at which pulls were due.

        An open loop ends with its last reply, so N pulls may take only N - 1 intervals.
        """
        measured = self.total.pulls / self.total.elapsed_s if self.total.elapsed_s else 0.0
        return min(measured, self.options.rate or measured)

    @property
    def cpu_us_per_pull(self) -> float | None:
        """The target's CPU time per connection, including misbehaving clients; None if unknown."""
        if self.server is None:
            return None
        return 1_000_000 * self.server.cpu_s / max(1, self.total.connections.total())

    @property
    def generator_shares(self) -> tuple[float, float]:
        """The shares of time that the busiest worker spent running, and waiting for a core."""
        tallies = [tally for tally in self.worker_tallies if tally.elapsed_s]
        shares = [(tally.cpu_s / tally.elapsed_s, tally.wait_s / tally.elapsed_s) for tally in tallies]
        return max(shares, key=sum, default=(0.0, 0.0))

    @property
    def was_bottleneck(self) -> bool:
        """Whether the load generator rather than the target may have limited the rate."""
        server = self.server
        elapsed_s = self.total.elapsed_s
        is_server_busy = server is not None and server.cpu_s + server.wait_s > _BUSY_SHARE * elapsed_s
        was_busy = sum(self.generator_shares) > _BUSY_SHARE and not is_server_busy
        return self.total.pulls > 0 and (was_busy or self._is_significant(self.total.generator_late))

    @property
    def ran_out_of_clients(self) -> bool:
        """Whether a significant share of pulls came due while every client was busy."""
        return self._is_significant(self.total.clients_busy)

    def _is_significant(self, late: int) -> bool:
        """Return whether `late` pulls are more than `_LATE_SHARE` of all pulls."""
        return late > _LATE_SHARE * (self.total.pulls + self.failed)

    @property
    def _may_include_hello_wait(self) -> bool:
        """Whether every plaintext pull of the legacy table took as long as a TLS listener waits for input."""
        latency = self.total.latency_us.get("honest")
        if latency is None or self.options.credentials is not None:
            return False
        return latency.quantile(0.0) >= 1_000_000 * TlsSettings().hello_wait_s

    @property
    def notes(self) -> list[str]:
        """Warnings for the user about results that may mislead."""
        total = self.total
        shed = self.count_failed(OVERLOADED)
        used, waited = self.generator_shares
        spent = f"spent {waited:.0%} of the time waiting for a core that other processes used."
        if used > _BUSY_SHARE:
            spent = f"used {used:.0%} of a core, so the node may be faster than this."
        candidates = [
            (
                self.was_bottleneck and used + waited > _BUSY_SHARE,
                f"The clients were the bottleneck: they {spent}",
            ),
            (
                self._is_significant(total.generator_late),
                f"The clients fell behind: they started {total.generator_late:,} pulls more than 10 ms late, "
                "although one was free.",
            ),
            (
                self.ran_out_of_clients,
                f"No client was free when {total.clients_busy:,} pulls were due: the node didn't keep up, "
                "or there are too few clients. Their latency includes the wait for a client.",
            ),
            (
                total.missed,
                f"{total.missed:,} pulls were due but never started. No latency includes them.",
            ),
            (
                total.unfinished,
                f"{total.unfinished:,} pulls were still in progress at the end. No latency includes them.",
            ),
            (
                total.retried,
                f"{total.retried:,} pulls were answered only on a retry, after a connection reset. "
                "Their latency includes both attempts.",
            ),
            (
                shed,
                f"The node was overloaded, and shed {shed:,} TLS handshakes. "
                "Use fewer --clients, or find its limit with --ramp.",
            ),
            (
                self._may_include_hello_wait,
                "No honest pull was faster than the default tls.hello_wait_s, for which a node with "
                'tls.mode = "prefer" waits for a silent client. To avoid that, use --secret or --mix ask=1.',
            ),
            (
                self.options.rate is None and total.longest_stall_s > _STALL_WARNING_S,
                f"The node stalled for {total.longest_stall_s:.1f} s. "
                "A closed loop sends no requests during a stall, so "
                f"the percentiles hardly show it; with --rate {self.pulls_per_s / 2:.0f} they do.",
            ),
            (self.interrupted, "The test was interrupted: these results are partial."),
        ]
        return [note for applies, note in candidates if applies]


def summary_to_json(summary: LoadSummary) -> dict[str, Any]:
    """Return the JSON report of a load test. It never contains the TLS credentials."""
    total = summary.total
    server = summary.server
    options = summary.options
    used, waited = summary.generator_shares
    return {
        "version": __version__,
        "options": _options_to_json(options),
        "target": summary.target,
        "clients": dict(options.clients),
        "rate": options.rate,
        "elapsed_s": round(total.elapsed_s, 3),
        "pulls": total.pulls,
        "pulls_per_s": round(summary.pulls_per_s, 1),
        "failed": summary.failed,
        "outcomes": summary.outcomes._asdict(),
        "concurrency": {"mean": round(summary.mean_concurrency, 3), "max": total.peak_concurrency},
        "latency_ms": _latency_ms(summary.latency_us),
        "latency_ms_by_kind": {kind: _latency_ms(latency) for kind, latency in total.latency_us.items()},
        "histogram_us": summary.latency_us.buckets(),
        "bytes": total.received,
        "connections": dict(total.connections),
        "errors": errors_to_json(total.errors),
        "late": {
            "generator": total.generator_late,
            "clients_busy": total.clients_busy,
            "never_started": total.missed,
            "unfinished": total.unfinished,
        },
        "server": server
        and {
            "pid": server.pid,
            "cpu_us_per_pull": round(summary.cpu_us_per_pull or 0.0, 1),
            "cpu_share": round(server.cpu_s / max(total.elapsed_s, 1e-9), 3),
            "rss_bytes": server.rss_bytes,
            "rss_growth_bytes": server.rss_growth_bytes,
        },
        "generator": {
            "processes": len(summary.worker_tallies),
            "cpu_share": round(used, 3),
            "wait_share": round(waited, 3),
            "was_bottleneck": summary.was_bottleneck,
        },
        "expected": [each.to_json() for each in summary.verdicts],
        "is_complete": summary.is_complete,
        "interrupted": summary.interrupted,
        "notes": summary.notes,
    }


def errors_to_json(errors: Mapping[tuple[str, str], int]) -> dict[str, dict[str, int]]:
    """Group counts by `(kind, reason)` as `{kind: {reason: count}}`."""
    grouped: dict[str, dict[str, int]] = {}
    for (kind, reason), count in sorted(errors.items()):
        grouped.setdefault(kind, {})[reason] = count
    return grouped


def format_errors(errors: Mapping[tuple[str, str], int]) -> str:
    """Format counts by `(kind, reason)` as `honest truncated 3, ask timeout 1`, or `none`."""
    return _format_counts({f"{kind} {reason}": count for (kind, reason), count in sorted(errors.items())})


def _options_to_json(options: LoadOptions) -> dict[str, Any]:
    """Return the `options` object of the JSON report. Its keys are a released interface."""
    return {
        "target": options.target and str(options.target),
        "clients": dict(options.clients),
        "pulls": options.pulls,
        "duration_s": options.duration_s,
        "rate": options.rate,
        "timeout_s": options.timeout_s,
        "warmup_s": options.warmup_s,
        "processes": options.processes,
        "members": options.members,
        "settings": options.settings,
        "expected": [each.text for each in options.expected],
        "against": options.against,
        "is_ramp": options.is_ramp,
        "as_json": options.as_json,
        "shown": None,  # never the credentials: anybody could join the cluster with that key
    }


def _latency_ms(latency: Histogram) -> dict[str, float]:
    """Return the quantiles, maximum and mean of a histogram of microseconds, in milliseconds."""
    quantiles = {name: latency.quantile(share) / 1000 for name, share in QUANTILES.items()}
    return {**quantiles, "max": latency.max / 1000, "mean": round(latency.mean / 1000, 3)}


def format_summary(summary: LoadSummary) -> list[str]:
    """Return the text report. Verdicts and warnings come first, because they qualify the numbers."""
    report = summary_to_json(summary)
    total = summary.total
    loop = (
        "closed loop"
        if report["rate"] is None
        else f"open loop, {format_significant(report['rate'], 6)} pulls/s due"
    )
    used, waited = summary.generator_shares
    several = (
        f"{len(summary.worker_tallies)} processes; the busiest: " if len(summary.worker_tallies) > 1 else ""
    )
    by_kind = report["latency_ms_by_kind"] if len(total.latency_us) > 1 else {}
    return [
        *(each.format() for each in summary.verdicts),
        *summary.notes,
        f"{summary.target}: {total.pulls:,} pulls answered in {total.elapsed_s:.1f} s, "
        f"{summary.pulls_per_s:,.0f} pulls/s ({loop})",
        f"pulls        {_format_counts(report['outcomes'])}",
        f"clients      {_format_counts(summary.options.clients)}",
        f"concurrency  mean {format_significant(summary.mean_concurrency)}, "
        f"at most {total.peak_concurrency:,} pulls in progress at once",
        f"latency ms   {_format_latencies(report['latency_ms']) if total.pulls else 'none'}",
        *(f"  {kind:10} {_format_latencies(latency)}" for kind, latency in by_kind.items()),
        f"received     {total.received / _MIB:,.1f} MiB",
        f"connections  {_format_counts(total.connections)}",
        f"errors       {format_errors(total.errors)}",
        f"server       {_format_server(summary)}",
        f"generator    {several}CPU {used:.0%} of a core, and {waited:.0%} of the time waiting for one",
    ]


def _format_latencies(latency_ms: Mapping[str, float]) -> str:
    """Format the result of `_latency_ms` as `p50 0.4, p90 0.7, ...`, without the mean."""
    return ", ".join(
        f"{name.replace('_', '.')} {format_significant(value)}"
        for name, value in latency_ms.items()
        if name != "mean"
    )


def _format_counts(counts: Mapping[str, int]) -> str:
    """Format counts as `honest 900, slow 100`, or `none`."""
    return ", ".join(f"{kind} {count:,}" for kind, count in counts.items()) or "none"


def _format_server(summary: LoadSummary) -> str:
    """Format the target's CPU and memory use, or explain why they are unknown."""
    server = summary.server
    if server is None:
        return "unknown: its process is not on this host, or belongs to another user"
    shared = "" if set(summary.total.connections) <= {"honest"} else " (over all connections)"
    return (
        f"pid {server.pid}: CPU {summary.cpu_us_per_pull:,.0f} µs per pull{shared}, "
        f"{server.cpu_s / max(summary.total.elapsed_s, 1e-9):.0%} of a core; "
        f"RSS {server.rss_bytes / _MIB:,.1f} MiB, {server.rss_growth_bytes / _MIB:+,.1f} during the test"
    )
