"""What a load is to do, and its result, as lines to read or as one JSON object. Pure."""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from gossip import __version__
from gossip.core.wire.address import Address
from gossip.load.clients import PULLING_CLIENTS, Credentials
from gossip.load.histogram import Histogram
from gossip.load.tally import Tally

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99_9": 0.999}
_BUSY_SHARE = 0.85
_LATE_SHARE = 0.01
_STALL_WARNING_S = 0.5
_MIB = 1024 * 1024
_COMPARE = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
MS_PER_UNIT: Final = {"us": 0.001, "µs": 0.001, "ms": 1.0, "s": 1000.0}  # in ms


class Expectation(NamedTuple):
    """One limit. `cpu` is the node's time for a pull, and `rate` the answered pulls a second."""

    text: str
    metric: str
    comparison: str
    limit: float
    unit: str

    def measured_value(self, load: LoadSummary) -> float | None:
        """Return what was measured, in the unit of the limit, or None if there is nothing to measure."""
        latency, us = load.latency_us, load.cpu_us_per_pull
        if self.metric == "rate":
            return load.pulls_per_s
        if self.metric == "failed":
            whole = latency.count + load.failed if self.unit == "%" else 100
            return 100 * load.failed / whole if whole else None
        if self.metric != "cpu":
            if not latency.count:
                return None
            of_all = {"max": latency.max, "mean": latency.mean}
            us = (
                of_all[self.metric]
                if self.metric in of_all
                else latency.quantile(float(self.metric[1:]) / 100)
            )
        return None if us is None else us / 1000 / MS_PER_UNIT[self.unit]

    def is_met(self, load: LoadSummary) -> bool:
        found = self.measured_value(load)
        return found is not None and bool(_COMPARE[self.comparison](found, self.limit))

    def format_result(self, load: LoadSummary) -> str:
        found = self.measured_value(load)
        shown = "unknown" if found is None else f"{found:,.4g}{self.unit}"
        return f"expected {self.text}: {'yes' if self.is_met(load) else 'NO'}, it was {shown}"


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """One load. `target` is None if it starts its node. Either `pulls` or `duration_s` is None."""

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
    credentials: Credentials | None = None

    @property
    def total_clients(self) -> int:
        return sum(self.clients.values())


class ServerUsage(NamedTuple):
    """The target's process: its CPU time during the load, how long it waited for a core, and its memory."""

    pid: int
    cpu_s: float
    wait_s: float
    rss_bytes: int
    rss_growth_bytes: int


@dataclass(frozen=True)
class LoadSummary:
    """One load. `parts` is what the clients of each process did, and `whole` what all did."""

    target: str
    options: LoadOptions
    worker_tallies: Sequence[Tally]
    server: ServerUsage | None
    interrupted: bool

    @cached_property
    def total(self) -> Tally:
        whole = Tally()
        for part in self.worker_tallies:
            whole.add(part)
        # A process that waits for a core hears nothing either. If none did, it was the node.
        whole.longest_stall_s = min((part.longest_stall_s for part in self.worker_tallies), default=0.0)
        whole.elapsed_s = max((part.elapsed_s for part in self.worker_tallies), default=0.0)
        return whole

    @cached_property
    def latency_us(self) -> Histogram:
        latency = Histogram()
        for each in self.total.latency_us.values():
            latency.merge(each)
        return latency

    @property
    def failed(self) -> int:
        """The number of pulls that did not get a complete table."""
        return sum(count for (kind, _), count in self.total.errors.items() if kind in PULLING_CLIENTS)

    @property
    def exit_status(self) -> int:
        """1 if pulls failed, unless the user said how many may; 3 if something expected wasn't reached."""
        expected = self.options.expected
        if self.failed and all(each.metric != "failed" for each in expected):
            return 1
        return 0 if all(each.is_met(self) for each in expected) else 3

    @property
    def pulls_per_s(self) -> float:
        return self.total.pulls / self.total.elapsed_s if self.total.elapsed_s else 0.0

    @property
    def cpu_us_per_pull(self) -> float | None:
        """The target's CPU time per connection. Misbehaving clients count too, as they cost it something."""
        if self.server is None:
            return None
        return 1_000_000 * self.server.cpu_s / max(1, self.total.connections.total())

    @property
    def generator_shares(self) -> tuple[float, float]:
        """How much of the time the busiest process used a core, and waited for one."""
        parts = [part for part in self.worker_tallies if part.elapsed_s]
        shares = [(part.cpu_s / part.elapsed_s, part.wait_s / part.elapsed_s) for part in parts]
        return max(shares, key=sum, default=(0.0, 0.0))

    @property
    def was_bottleneck(self) -> bool:
        """Whether the generator, not the target, may have set the speed."""
        server, elapsed_s = self.server, self.total.elapsed_s
        is_server_busy = server is not None and server.cpu_s + server.wait_s > _BUSY_SHARE * elapsed_s
        was_busy = sum(self.generator_shares) > _BUSY_SHARE and not is_server_busy
        return self.total.pulls > 0 and (was_busy or self._is_significant(self.total.generator_late))

    @property
    def ran_out_of_clients(self) -> bool:
        """Whether pulls were due for which no client was free."""
        return self._is_significant(self.total.clients_busy)

    def _is_significant(self, late: int) -> bool:
        return late > _LATE_SHARE * (self.total.pulls + self.failed)

    @property
    def notes(self) -> list[str]:
        """Sentences that warn about figures that may mislead."""
        whole, (used, waited) = self.total, self.generator_shares
        spent = f"spent {waited:.0%} of the time waiting for a core that other processes used."
        if used > _BUSY_SHARE:
            spent = f"used {used:.0%} of a core, so the node may be faster than this."
        said = [
            (
                self.was_bottleneck and used + waited > _BUSY_SHARE,
                f"The clients were the bottleneck: they {spent}",
            ),
            (
                self._is_significant(whole.generator_late),
                f"The clients fell behind: they started {whole.generator_late:,} pulls more than 10 ms late, "
                "although one was free.",
            ),
            (
                self.ran_out_of_clients,
                f"No client was free when {whole.clients_busy:,} pulls were due: the node didn't keep up, "
                "or there are too few clients. Their latency includes the wait for a client.",
            ),
            (
                whole.missed,
                f"{whole.missed:,} pulls were due but never started. No figure here includes them.",
            ),
            (
                self.options.rate is None and whole.longest_stall_s > _STALL_WARNING_S,
                f"The node answered nobody for {whole.longest_stall_s:.1f} s. In a closed loop nobody calls then, so "
                f"the percentiles hardly show it; with --rate {self.pulls_per_s / 2:.0f} they do.",
            ),
            (self.interrupted, "The load was interrupted: these are the figures so far."),
        ]
        return [note for is_so, note in said if is_so]


def summary_to_json(summary: LoadSummary) -> dict[str, Any]:
    whole, server, options = summary.total, summary.server, summary.options
    errors: dict[str, dict[str, int]] = {}
    for (kind, reason), count in sorted(whole.errors.items()):
        errors.setdefault(kind, {})[reason] = count
    used, waited = summary.generator_shares
    return {
        "version": __version__,
        "options": _options_to_json(options),
        "target": summary.target,
        "clients": dict(options.clients),
        "rate": options.rate,
        "elapsed_s": round(whole.elapsed_s, 3),
        "pulls": whole.pulls,
        "pulls_per_s": round(summary.pulls_per_s, 1),
        "failed": summary.failed,
        "latency_ms": _latency_ms(summary.latency_us),
        "latency_ms_by_kind": {kind: _latency_ms(latency) for kind, latency in whole.latency_us.items()},
        "histogram_us": summary.latency_us.buckets(),
        "bytes": whole.received,
        "connections": dict(whole.connections),
        "errors": errors,
        "late": {
            "generator": whole.generator_late,
            "clients_busy": whole.clients_busy,
            "never_started": whole.missed,
        },
        "server": server
        and {
            "pid": server.pid,
            "cpu_us_per_pull": round(summary.cpu_us_per_pull or 0.0, 1),
            "cpu_share": round(server.cpu_s / max(whole.elapsed_s, 1e-9), 3),
            "rss_bytes": server.rss_bytes,
            "rss_growth_bytes": server.rss_growth_bytes,
        },
        "generator": {
            "processes": len(summary.worker_tallies),
            "cpu_share": round(used, 3),
            "wait_share": round(waited, 3),
            "was_bottleneck": summary.was_bottleneck,
        },
        "expected": [
            {"limit": each.text, "found": each.measured_value(summary), "is_met": each.is_met(summary)}
            for each in options.expected
        ],
        "interrupted": summary.interrupted,
        "notes": summary.notes,
    }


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
    quantiles = {name: latency.quantile(share) / 1000 for name, share in QUANTILES.items()}
    return {**quantiles, "max": latency.max / 1000, "mean": round(latency.mean / 1000, 3)}


def format_summary(summary: LoadSummary) -> list[str]:
    """Return the summary as lines to read, those first that say how far to trust the others."""
    told, whole = summary_to_json(summary), summary.total
    loop = "closed loop" if told["rate"] is None else f"open loop, {told['rate']:,g} pulls/s due"
    used, waited = summary.generator_shares
    several = (
        f"{len(summary.worker_tallies)} processes; the busiest: " if len(summary.worker_tallies) > 1 else ""
    )
    by_kind = told["latency_ms_by_kind"] if len(whole.latency_us) > 1 else {}
    errors = {
        f"{kind} {reason}": n for kind, reasons in told["errors"].items() for reason, n in reasons.items()
    }
    return [
        *(each.format_result(summary) for each in summary.options.expected),
        *summary.notes,
        f"{summary.target}: {whole.pulls:,} pulls answered in {whole.elapsed_s:.1f} s, "
        f"{summary.pulls_per_s:,.0f} pulls/s ({loop})",
        f"clients      {_format_counts(summary.options.clients)}",
        f"latency ms   {_format_latencies(told['latency_ms']) if whole.pulls else 'none'}",
        *(f"  {kind:10} {_format_latencies(latency)}" for kind, latency in by_kind.items()),
        f"received     {whole.received / _MIB:,.1f} MiB",
        f"connections  {_format_counts(whole.connections)}",
        f"errors       {_format_counts(errors)}",
        f"server       {_format_server(summary)}",
        f"generator    {several}CPU {used:.0%} of a core, and {waited:.0%} of the time waiting for one",
    ]


def _format_latencies(latency_ms: Mapping[str, float]) -> str:
    return ", ".join(
        f"{name.replace('_', '.')} {value:,.3g}" for name, value in latency_ms.items() if name != "mean"
    )


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{kind} {count:,}" for kind, count in counts.items()) or "none"


def _format_server(summary: LoadSummary) -> str:
    server = summary.server
    if server is None:
        return "unknown: its process isn't on this machine, or belongs to another user"
    shared = "" if set(summary.total.connections) <= {"honest"} else " (over all connections)"
    return (
        f"pid {server.pid}: CPU {summary.cpu_us_per_pull:,.0f} µs a pull{shared}, "
        f"{server.cpu_s / max(summary.total.elapsed_s, 1e-9):.0%} of a core; "
        f"RSS {server.rss_bytes / _MIB:,.1f} MiB, {server.rss_growth_bytes / _MIB:+,.1f} during the load"
    )
