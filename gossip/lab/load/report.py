"""The report of a load test, in total and for each second, as text or JSON. No I/O.

The JSON keys are a released interface.
"""

from collections.abc import Mapping, Sequence
from itertools import batched
from math import ceil
from typing import Any, Final, NamedTuple

from gossip.core.text import format_significant
from gossip.lab.load.histogram import Histogram
from gossip.lab.load.notes import find_notes
from gossip.lab.load.summary import LoadOptions, LoadSummary
from gossip.lab.load.tally import Second, Tally
from gossip.lab.load.target import find_changed_settings
from gossip.version import __version__

QUANTILES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99, "p99_9": 0.999}
_MIB = 1024 * 1024
_WIDTH: Final = 60
_COLUMNS_PER_SECOND_MAX: Final = 6
_BARS: Final = ".▁▂▃▄▅▆▇█"  # the dot is exactly 0
_REQUESTS: Final = {
    "honest": "honest reads the whole legacy table, which is not the pull that gossipd nodes make",
    "ask": "ask requests the node's own record, as a probe does",
    "pull": "pull compares digests, as gossipd nodes do every round",
}


def summary_to_json(summary: LoadSummary) -> dict[str, Any]:
    """Return the JSON report of a load test. It never contains the TLS credentials."""
    total = summary.total
    server = summary.server
    options = summary.options
    used, waited = summary.generator_shares
    return {
        **setup_to_json(options, summary.target),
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
        "per_second": timeline_to_json(summary),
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
        "notes": list(find_notes(summary).values()),
    }


def setup_to_json(options: LoadOptions, target: str) -> dict[str, Any]:
    """Return the keys that say what a test or a ramp measured."""
    return {
        "version": __version__,
        "options": _options_to_json(options),
        "target": target,
        "transport": "tls" if options.tls else "plaintext",
        "spawn_settings": _find_spawn_settings(options),
    }


def format_setup(options: LoadOptions) -> list[str]:
    """Return the lines that say which requests and transport were measured, and on what node."""
    requests = [text for kind, text in _REQUESTS.items() if kind in options.mix]
    if "honest" in options.mix and "pull" not in options.mix:
        requests.append("to measure the pull between gossipd nodes, use --mix pull=1")
    lines = [f"{'' if index else 'requests':12} {text}" for index, text in enumerate(requests)]
    lines.append(f"transport    {'TLS' if options.tls else 'plaintext'}")
    if options.target is None:
        changed = [f"{key}={value:g}" for key, value in _find_spawn_settings(options).items()]
        lines.append(f"spawned      {', '.join([f'{options.members:,} members', *changed])}")
    return lines


def _find_spawn_settings(options: LoadOptions) -> dict[str, float]:
    if options.target is not None:
        return {}
    return find_changed_settings(options.members, options.total_clients, options.settings)


def timeline_to_json(summary: LoadSummary) -> list[dict[str, Any]]:
    """Return the pulls that ended in each second of a load test. A second without a reply has no latency."""
    return [
        {
            "start_s": each.start_s,
            "duration_s": round(each.duration_s, 3),
            "pulls": each.counts.latency_us.count,
            "pulls_per_s": round(each.pulls_per_s, 1),
            "failed": each.counts.errors.total(),
            "errors": errors_to_json(each.counts.errors),
            "latency_ms": _latency_ms(each.counts.latency_us) if each.counts.latency_us.count else None,
        }
        for each in split_into_intervals(summary.total)
    ]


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
    loop = "closed loop"
    if report["rate"] is not None:
        loop = f"open loop, {format_significant(report['rate'], 6)} pulls/s due"
    used, waited = summary.generator_shares
    processes = len(summary.worker_tallies)
    several = f"{processes} processes; the busiest: " if processes > 1 else ""
    by_kind = report["latency_ms_by_kind"] if len(total.latency_us) > 1 else {}
    outcomes = summary.outcomes
    failure = (
        f"FAILED: {outcomes.failed + outcomes.unfinished:,} of {outcomes.due:,} pulls got no valid reply"
    )
    return [
        *([failure] if summary.has_unexpected_failures else []),
        *(["FAILED: the node did not keep up with --rate"] if summary.has_shed_below_rate else []),
        *(each.format() for each in summary.verdicts),
        *report["notes"],
        f"{summary.target}: {total.pulls:,} pulls answered in {total.elapsed_s:.1f} s, "
        f"{summary.pulls_per_s:,.0f} pulls/s ({loop})",
        f"pulls        {_format_counts(report['outcomes'])}",
        f"clients      {_format_counts(summary.options.clients)}",
        *format_setup(summary.options),
        f"concurrency  mean {format_significant(summary.mean_concurrency)}, "
        f"at most {total.peak_concurrency:,} pulls in progress at once",
        f"latency ms   {_format_latencies(report['latency_ms']) if total.pulls else 'none'}",
        *(f"  {kind:10} {_format_latencies(latency)}" for kind, latency in by_kind.items()),
        f"received     {total.received / _MIB:,.1f} MiB",
        f"connections  {_format_counts(total.connections)}",
        f"errors       {format_errors(total.errors)}",
        f"server       {_format_server(summary)}",
        f"generator    {several}CPU {used:.0%} of a core, and {waited:.0%} of the time waiting for one",
        *format_chart(split_into_intervals(total)),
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


class Interval(NamedTuple):
    """One second of a load test. The last interval lasts until the end of the test."""

    start_s: int
    duration_s: float
    counts: Second

    @property
    def pulls_per_s(self) -> float:
        return self.counts.latency_us.count / self.duration_s

    @property
    def failed_per_s(self) -> float:
        return self.counts.errors.total() / self.duration_s

    @property
    def p99_ms(self) -> float:
        """The 99th percentile of the latencies, or 0 if no pull was answered."""
        return self.counts.latency_us.quantile(0.99) / 1000


def split_into_intervals(total: Tally) -> list[Interval]:
    """Return each second of a test. A remainder below half a second is too short for a rate of its own."""
    if not total.elapsed_s:
        return []
    last = max(0, round(total.elapsed_s) - 1)
    intervals = [Interval(n, 1.0 if n < last else total.elapsed_s - last, Second()) for n in range(last + 1)]
    for number, counts in total.seconds.items():
        intervals[min(number, last)].counts.add(counts)
    return intervals


def format_chart(intervals: Sequence[Interval]) -> list[str]:
    """Return sparklines of throughput, failures and latency, with their scales; none for a single interval.

    If a column covers several seconds, it shows the worst of them, so that a short pause stays visible.
    """
    if len(intervals) < 2:
        return []
    step = ceil(len(intervals) / _WIDTH)
    groups = list(batched(intervals, step, strict=False))
    repeat = min(_COLUMNS_PER_SECOND_MAX, _WIDTH // len(groups))
    rows = {
        "answered/s": [min(each.pulls_per_s for each in group) for group in groups],
        "failed/s": [max(each.failed_per_s for each in group) for group in groups],
        "p99 ms": [max(each.p99_ms for each in group) for group in groups],
    }
    end = f"{format_significant(intervals[-1].start_s + intervals[-1].duration_s)} s"
    axis = f"0 s {end:>{repeat * len(groups) - 4}}"
    worst = f"  each column is the worst of {step} s" if step > 1 else ""
    return [
        *(f"{label:12} {_format_sparkline(values, repeat)}" for label, values in rows.items()),
        f"{'time':12} {axis}{worst}",
    ]


def _format_sparkline(values: Sequence[float], repeat: int) -> str:
    """Return a bar of `repeat` columns for each value, followed by the scale."""
    top = max(values)
    heights = (max(1, round(value / top * (len(_BARS) - 1))) if value else 0 for value in values)
    scale = f"0 to {format_significant(top)}" if top else "none"
    return f"{''.join(_BARS[height] * repeat for height in heights)}  {scale}"
