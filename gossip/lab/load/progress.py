"""The progress line of a load test. No I/O.

The parent process derives the line from the tallies that the workers send anyway, so it costs them nothing.
"""

from collections.abc import Sequence
from math import ceil
from typing import Final

from gossip.common.presentation.phrases import format_duration
from gossip.common.util.progress import format_progress_bar
from gossip.core.text import format_significant
from gossip.lab.load.clients import PULLING_CLIENTS
from gossip.lab.load.summary import LoadOptions
from gossip.lab.load.tally import Second, Tally

_WINDOW_S: Final = 1.0  # the current figures cover at least this time
_WINDOW_PULLS: Final = 5  # and, at a low --rate, this many pulls
_ON_SCHEDULE_SHARE: Final = 0.9
_TEXT_COLUMNS: Final = 66  # reserved, so that the bar keeps its width while the figures change


def format_progress(options: LoadOptions, tallies: Sequence[Tally], running_s: float, columns: int) -> str:
    """Return the line for a test whose workers were started `running_s` ago.

    With few `columns`, the bar is left out first, and then the figures from the right.
    """
    elapsed_s = max(tally.elapsed_s for tally in tallies)
    if not elapsed_s:  # a worker sends no tally until it has warmed up
        warmup_left_s = ceil(options.warmup_s - running_s)
        return f"warming up, {format_duration(warmup_left_s)} left" if warmup_left_s > 0 else "starting"
    pulls = sum(tally.pulls for tally in tallies)
    failed = sum(n for tally in tallies for (kind, _), n in tally.errors.items() if kind in PULLING_CLIENTS)
    share, left_s = _estimate_progress(options, pulls + failed, elapsed_s)
    left = "?" if left_s is None else format_duration(ceil(left_s))
    scope = " in this step" if options.is_ramp or options.against else ""
    figures = [
        f"{left} left{scope}",
        *_format_current(options, tallies, elapsed_s),
        f"{failed:,} failed",
        f"{pulls:,} pulls",
    ]
    while True:
        line = format_progress_bar(share, ", ".join(figures), columns - _TEXT_COLUMNS)
        if len(line) <= columns or len(figures) == 1:
            return line
        figures.pop()


def _estimate_progress(options: LoadOptions, ended: int, elapsed_s: float) -> tuple[float, float | None]:
    """Return the share of the test that is done after `ended` pulls, and the seconds left, if known."""
    pulled_share = ended / options.pulls if options.pulls else 0.0
    if options.duration_s is not None and elapsed_s / options.duration_s >= pulled_share:
        return elapsed_s / options.duration_s, max(0.0, options.duration_s - elapsed_s)
    assert options.pulls is not None
    pace = ended / elapsed_s
    if options.rate is not None and (elapsed_s < _WINDOW_S or pace > _ON_SCHEDULE_SHARE * options.rate):
        pace = options.rate
    left_s = (options.pulls - ended) / pace if pace else None
    return pulled_share, left_s


def _format_current(options: LoadOptions, tallies: Sequence[Tally], elapsed_s: float) -> tuple[str, str]:
    """Return the rate and the p99 latency of the pulls that were answered most recently."""
    window_s = _WINDOW_S if options.rate is None else max(_WINDOW_S, _WINDOW_PULLS / options.rate)
    first = int(max(0.0, elapsed_s - window_s))
    recent = Second()
    rate = 0.0
    for tally in tallies:
        for number in range(first, ceil(tally.elapsed_s)):
            if second := tally.seconds.get(number):
                recent.add(second)
                rate += second.latency_us.count / max(_WINDOW_S, tally.elapsed_s - first)
    if not rate:
        return "0/s", "p99 -"
    p99_ms = recent.latency_us.quantile(0.99) / 1000
    return f"{format_significant(rate, 2)}/s", f"p99 {format_significant(p99_ms, 2)} ms"
