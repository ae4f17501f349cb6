"""What a load is to do, and its result, as lines to read or as one JSON object. Pure."""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from gossip import __version__
from gossip.core.wire.address import Address
from gossip.load.clients import PULLING, Credentials
from gossip.load.histogram import Histogram
from gossip.load.tally import Tally

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99_9": 0.999}
_BUSY_SHARE = 0.85
_LATE_SHARE = 0.01
_QUIET_S = 0.5
_MIB = 1024 * 1024
_COMPARE = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
TIMES: Final = {"us": 0.001, "µs": 0.001, "ms": 1.0, "s": 1000.0}  # in ms


class Expectation(NamedTuple):
    """One limit. `cpu` is the node's time for a pull, and `rate` the answered pulls a second."""

    text: str
    name: str
    compare: str
    limit: float
    unit: str

    def found(self, load: Summary) -> float | None:
        """Return what was measured, in the unit of the limit, or None if there is nothing to measure."""
        latency, us = load.latency_us, load.cpu_us_per_pull
        if self.name == "rate":
            return load.pulls_per_s
        if self.name == "failed":
            whole = latency.count + load.failed if self.unit == "%" else 100
            return 100 * load.failed / whole if whole else None
        if self.name != "cpu":
            if not latency.count:
                return None
            of_all = {"max": latency.max, "mean": latency.mean}
            us = of_all[self.name] if self.name in of_all else latency.quantile(float(self.name[1:]) / 100)
        return None if us is None else us / 1000 / TIMES[self.unit]

    def is_met(self, load: Summary) -> bool:
        found = self.found(load)
        return found is not None and bool(_COMPARE[self.compare](found, self.limit))

    def line(self, load: Summary) -> str:
        found = self.found(load)
        shown = "unknown" if found is None else f"{found:,.4g}{self.unit}"
        return f"expected {self.text}: {'yes' if self.is_met(load) else 'NO'}, it was {shown}"


@dataclass(frozen=True, slots=True)
class Options:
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
    shown: Credentials | None = None

    @property
    def total_clients(self) -> int:
        return sum(self.clients.values())


class Server(NamedTuple):
    """The target's process: its CPU time during the load, how long it waited for a core, and its memory."""

    pid: int
    cpu_s: float
    wait_s: float
    rss_bytes: int
    rss_growth_bytes: int


@dataclass(frozen=True)
class Summary:
    """One load. `parts` is what the clients of each process did, and `whole` what all did."""

    target: str
    options: Options
    parts: Sequence[Tally]
    server: Server | None
    interrupted: bool

    @cached_property
    def whole(self) -> Tally:
        whole = Tally()
        for part in self.parts:
            whole.add(part)
        # A process that waits for a core hears nothing either. If none did, it was the node.
        whole.quiet_s = min((part.quiet_s for part in self.parts), default=0.0)
        whole.elapsed_s = max((part.elapsed_s for part in self.parts), default=0.0)
        return whole

    @cached_property
    def latency_us(self) -> Histogram:
        latency = Histogram()
        for each in self.whole.latency_us.values():
            latency.merge(each)
        return latency

    @property
    def failed(self) -> int:
        """The number of pulls that did not get a complete table."""
        return sum(count for (kind, _), count in self.whole.errors.items() if kind in PULLING)

    @property
    def exit_status(self) -> int:
        """1 if pulls failed, unless the user said how many may; 3 if something expected wasn't reached."""
        expected = self.options.expected
        if self.failed and all(each.name != "failed" for each in expected):
            return 1
        return 0 if all(each.is_met(self) for each in expected) else 3

    @property
    def pulls_per_s(self) -> float:
        return self.whole.pulls / self.whole.elapsed_s if self.whole.elapsed_s else 0.0

    @property
    def cpu_us_per_pull(self) -> float | None:
        """The target's CPU time per connection. Misbehaving clients count too, as they cost it something."""
        if self.server is None:
            return None
        return 1_000_000 * self.server.cpu_s / max(1, self.whole.connections.total())

    @property
    def own_shares(self) -> tuple[float, float]:
        """How much of the time the busiest process used a core, and waited for one."""
        parts = [part for part in self.parts if part.elapsed_s]
        shares = [(part.cpu_s / part.elapsed_s, part.wait_s / part.elapsed_s) for part in parts]
        return max(shares, key=sum, default=(0.0, 0.0))

    @property
    def was_bottleneck(self) -> bool:
        """Whether the generator, not the target, may have set the speed."""
        server, elapsed_s = self.server, self.whole.elapsed_s
        is_server_busy = server is not None and server.cpu_s + server.wait_s > _BUSY_SHARE * elapsed_s
        was_busy = sum(self.own_shares) > _BUSY_SHARE and not is_server_busy
        return self.whole.pulls > 0 and (was_busy or self._is_many(self.whole.generator_late))

    @property
    def had_no_client(self) -> bool:
        """Whether pulls were due for which no client was free."""
        return self._is_many(self.whole.clients_busy)

    def _is_many(self, late: int) -> bool:
        return late > _LATE_SHARE * (self.whole.pulls + self.failed)

    @property
    def notes(self) -> list[str]:
        """Sentences that warn about figures that may mislead."""
        whole, (used, waited) = self.whole, self.own_shares
        spent = f"spent {waited:.0%} of the time waiting for a core that other processes used."
        if used > _BUSY_SHARE:
            spent = f"used {used:.0%} of a core, so the node may be faster than this."
        said = [
            (
                self.was_bottleneck and used + waited > _BUSY_SHARE,
                f"The clients were the bottleneck: they {spent}",
            ),
            (
                self._is_many(whole.generator_late),
                f"The clients fell behind: they started {whole.generator_late:,} pulls more than 10 ms late, "
                "although one was free.",
            ),
            (
                self.had_no_client,
                f"No client was free when {whole.clients_busy:,} pulls were due: the node didn't keep up, "
                "or there are too few clients. Their latency includes the wait for a client.",
            ),
            (
                whole.missed,
                f"{whole.missed:,} pulls were due but never started. No figure here includes them.",
            ),
            (
                self.options.rate is None and whole.quiet_s > _QUIET_S,
                f"The node answered nobody for {whole.quiet_s:.1f} s. In a closed loop nobody calls then, so "
                f"the percentiles hardly show it; with --rate {self.pulls_per_s / 2:.0f} they do.",
            ),
            (self.interrupted, "The load was interrupted: these are the figures so far."),
        ]
        return [note for is_so, note in said if is_so]


def as_json(summary: Summary) -> dict[str, Any]:
    whole, server, options = summary.whole, summary.server, summary.options
    errors: dict[str, dict[str, int]] = {}
    for (kind, reason), count in sorted(whole.errors.items()):
        errors.setdefault(kind, {})[reason] = count
    used, waited = summary.own_shares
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
            "processes": len(summary.parts),
            "cpu_share": round(used, 3),
            "wait_share": round(waited, 3),
            "was_bottleneck": summary.was_bottleneck,
        },
        "expected": [
            {"limit": each.text, "found": each.found(summary), "is_met": each.is_met(summary)}
            for each in options.expected
        ],
        "interrupted": summary.interrupted,
        "notes": summary.notes,
    }


def _options_to_json(options: Options) -> dict[str, Any]:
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


def as_lines(summary: Summary) -> list[str]:
    """Return the summary as lines to read, those first that say how far to trust the others."""
    told, whole = as_json(summary), summary.whole
    loop = "closed loop" if told["rate"] is None else f"open loop, {told['rate']:,g} pulls/s due"
    used, waited = summary.own_shares
    several = f"{len(summary.parts)} processes; the busiest: " if len(summary.parts) > 1 else ""
    by_kind = told["latency_ms_by_kind"] if len(whole.latency_us) > 1 else {}
    errors = {
        f"{kind} {reason}": n for kind, reasons in told["errors"].items() for reason, n in reasons.items()
    }
    return [
        *(each.line(summary) for each in summary.options.expected),
        *summary.notes,
        f"{summary.target}: {whole.pulls:,} pulls answered in {whole.elapsed_s:.1f} s, "
        f"{summary.pulls_per_s:,.0f} pulls/s ({loop})",
        f"clients      {_listed(summary.options.clients)}",
        f"latency ms   {_times(told['latency_ms']) if whole.pulls else 'none'}",
        *(f"  {kind:10} {_times(latency)}" for kind, latency in by_kind.items()),
        f"received     {whole.received / _MIB:,.1f} MiB",
        f"connections  {_listed(whole.connections)}",
        f"errors       {_listed(errors)}",
        f"server       {_server(summary)}",
        f"generator    {several}CPU {used:.0%} of a core, and {waited:.0%} of the time waiting for one",
    ]


def _times(latency_ms: Mapping[str, float]) -> str:
    return ", ".join(
        f"{name.replace('_', '.')} {value:,.3g}" for name, value in latency_ms.items() if name != "mean"
    )


def _listed(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{kind} {count:,}" for kind, count in counts.items()) or "none"


def _server(summary: Summary) -> str:
    server = summary.server
    if server is None:
        return "unknown: its process isn't on this machine, or belongs to another user"
    shared = "" if set(summary.whole.connections) <= {"honest"} else " (over all connections)"
    return (
        f"pid {server.pid}: CPU {summary.cpu_us_per_pull:,.0f} µs a pull{shared}, "
        f"{server.cpu_s / max(summary.whole.elapsed_s, 1e-9):.0%} of a core; "
        f"RSS {server.rss_bytes / _MIB:,.1f} MiB, {server.rss_growth_bytes / _MIB:+,.1f} during the load"
    )
