"""The rounds, spreads and result tables of `make bench`.

A target is a ratio to a baseline from the same run, so that it holds on any host; a comment beside its
constant gives the reason. Subject and baseline take turns for several rounds, and the median ratio meets or
misses the target. If the target lies within the spread of that median, noise may have decided.

The terminal shows every result, and then those that do not clearly meet their target. The manual shows only
the results marked by `for_manual`, without targets.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import accumulate
from math import comb, inf
from statistics import median
from typing import Literal

from tools.doc_tables import markdown_table

_HEAD = ("measurement", "result (spread)", "compared with", "ratio (spread)", "target", "")
_CONFIDENCE = 0.95
type Formatter = Callable[[float], str]  # returns a number, a space and a unit
type Sign = Literal["<=", ">=", "±"]


def alternate[T](rounds: int, *measures: Callable[[], T]) -> list[list[T]]:
    """Call `measures` in turn for `rounds` rounds, and return the series of results of each.

    A host's speed drifts, so only results of the same round can be compared.
    """
    results = [[measure() for measure in measures] for _ in range(rounds)]
    return [list(series) for series in zip(*results, strict=True)]


def find_spread(samples: Sequence[float]) -> tuple[float, float]:
    """Return the samples between which the true median lies with 95 % confidence, by the sign test.

    For up to eight samples, those are the lowest and the highest; three give only 75 % confidence. The full
    range of many samples would not do: one disturbed round among thirty would make any miss look like noise.
    """
    count = len(samples)
    # The chance that at most 0, 1, 2, ... samples lie on one side of the true median.
    chances = accumulate(2 * comb(count, outside) / 2**count for outside in range(count))
    trimmed = max(0, sum(chance <= 1 - _CONFIDENCE for chance in chances) - 1)
    ranked = sorted(samples)
    return ranked[trimmed], ranked[-1 - trimmed]


class Verdict(Enum):
    """Whether the median ratio meets the target, and whether its whole spread agrees."""

    MET = "met"
    MET_WITHIN_SPREAD = "met, within the spread"
    MISSED_WITHIN_SPREAD = "missed, within the spread"
    MISSED = "MISSED"


@dataclass(frozen=True, slots=True)
class BenchRow:
    """One result. `ratios` has measurement / baseline per round; the goal is `median sign target`.

    With the sign ±, the median may differ from 1 by `target` in either direction.
    """

    label: str
    measured: str
    baseline: str
    ratios: tuple[float, ...]
    target: float | None = None
    sign: Sign = "<="
    is_in_manual: bool = False

    @property
    def ratio(self) -> float:
        return median(self.ratios)

    @property
    def verdict(self) -> Verdict | None:
        """How the ratio and its spread compare with the target; None without a target."""
        if self.target is None:
            return None
        bounds = {
            "<=": (-inf, self.target),
            ">=": (self.target, inf),
            "±": (1 - self.target, 1 + self.target),
        }
        allowed_min, allowed_max = bounds[self.sign]
        low, high = find_spread(self.ratios)
        if allowed_min <= low and high <= allowed_max:
            return Verdict.MET
        if high < allowed_min or low > allowed_max:
            return Verdict.MISSED
        if allowed_min <= self.ratio <= allowed_max:
            return Verdict.MET_WITHIN_SPREAD
        return Verdict.MISSED_WITHIN_SPREAD

    @property
    def cells(self) -> tuple[str, ...]:
        """The row's cells in the full table."""
        ratio = format_with_spread(self.ratios, "{:.3g}".format) if self.baseline else ""
        verdict = self.verdict.value if self.verdict else ""
        return (self.label, self.measured, self.baseline, ratio, self._format_target(), verdict)

    def _format_target(self) -> str:
        if self.target is None:
            return ""
        if self.sign == "±":
            return f"within {self.target:.0%}"
        bound = "at most" if self.sign == "<=" else "at least"
        return f"{bound} {self.target:g} times as much"


def format_with_spread(samples: Sequence[float], formatter: Formatter) -> str:
    """Return the median and, for several samples, its spread: `4.44 ms (4.31 to 4.60)`."""
    result = formatter(median(samples))
    if len(samples) == 1:
        return result
    low, high = (formatter(each).partition(" ")[0] for each in find_spread(samples))
    return f"{result} ({low} to {high})"


def row_without_target(label: str, samples: Sequence[float], formatter: Formatter) -> BenchRow:
    """Return a row that only reports `samples`."""
    return BenchRow(label, format_with_spread(samples, formatter), "", ())


def row_with_baseline(
    label: str,
    samples: Sequence[float],
    baseline: Sequence[float],
    formatter: Formatter,
    baseline_name: str,
    target: float | None = None,
    sign: Sign = "<=",
) -> BenchRow:
    """Return a row that compares `samples` with the `baseline` of the same rounds, pair by pair."""
    ratios = tuple(one / other for one, other in zip(samples, baseline, strict=True))
    return BenchRow(
        label,
        format_with_spread(samples, formatter),
        f"{formatter(median(baseline))} {baseline_name}",
        ratios,
        target,
        sign,
    )


def for_manual(row: BenchRow) -> BenchRow:
    """Mark a result for the manual. Choose only what users need, and `make race` does not measure."""
    return replace(row, is_in_manual=True)


def format_table(rows: Sequence[BenchRow]) -> str:
    """Return the terminal's table: every result, with its baseline and target."""
    return "\n".join(markdown_table(_HEAD, (row.cells for row in rows)))


def format_misses(rows: Sequence[BenchRow]) -> str:
    """Return a table for each verdict other than a clear pass, with the clear misses last."""
    targets = [row for row in rows if row.target is not None]
    headings = {
        Verdict.MET_WITHIN_SPREAD: "Met {} by less than the spread",
        Verdict.MISSED_WITHIN_SPREAD: "Missed {} by less than the spread",
        Verdict.MISSED: "Missed {} by more than the spread",
    }
    sections = []
    for verdict, heading in headings.items():
        if chosen := [row for row in targets if row.verdict is verdict]:
            share = f"{len(chosen)} of {len(targets)} targets"
            sections.append(f"{heading.format(share)}:\n\n{format_table(chosen)}")
    return "\n\n".join(sections) or f"All {len(targets)} targets were met."


def format_manual_table(rows: Sequence[BenchRow]) -> str:
    """Return the manual's table: the results marked by `for_manual`, without their baselines."""
    chosen = [(row.label, row.measured) for row in rows if row.is_in_manual]
    return "\n".join(markdown_table(_HEAD[:2], chosen))


def format_ms(seconds: float) -> str:
    return f"{1000 * seconds:.2f} ms"


def format_us(seconds: float) -> str:
    return f"{1_000_000 * seconds:.1f} µs"


def format_core_share(share: float) -> str:
    """Format a CPU share (1.0 is one core) as a percentage."""
    return f"{share:.2%} of a core"
