"""The results of a load test for each second, as JSON and as a chart. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import Final, NamedTuple

from gossip.core.text import format_significant
from gossip.lab.load.tally import Second, Tally

_WIDTH: Final = 60
_COLUMNS_PER_SECOND_MAX: Final = 6
_BARS: Final = ".▁▂▃▄▅▆▇█"  # the dot is exactly 0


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
    groups = [intervals[at : at + step] for at in range(0, len(intervals), step)]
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
