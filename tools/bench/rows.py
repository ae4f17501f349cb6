"""The result tables of `make bench`.

The terminal shows every result, and then the missed targets. A target is a ratio to a baseline from the same
run, so that it holds on any host; a comment beside its constant gives the reason. The manual shows only the
results marked by `for_manual`, without targets.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from statistics import median
from typing import Literal

from tools.doc_tables import markdown_table

_HEAD = ("measurement", "result", "compared with", "ratio (range)", "target", "")
type Formatter = Callable[[float], str]
type Sign = Literal["<=", ">=", "±"]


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
    def is_met(self) -> bool | None:
        """Whether the ratio meets the target; None without a target."""
        if self.target is None:
            return None
        if self.sign == "±":
            return abs(self.ratio - 1) <= self.target
        return self.ratio <= self.target if self.sign == "<=" else self.ratio >= self.target

    @property
    def cells(self) -> tuple[str, ...]:
        """The row's cells in the full table."""
        spread = f" ({min(self.ratios):.3g} to {max(self.ratios):.3g})" if len(self.ratios) > 1 else ""
        ratio = f"{self.ratio:.3g}{spread}" if self.baseline else ""
        verdict = {None: "", True: "met", False: "MISSED"}[self.is_met]
        return (self.label, self.measured, self.baseline, ratio, self._format_target(), verdict)

    def _format_target(self) -> str:
        if self.target is None:
            return ""
        if self.sign == "±":
            return f"within {self.target:.0%}"
        bound = "at most" if self.sign == "<=" else "at least"
        return f"{bound} {self.target:g} times as much"


def row_without_target(label: str, samples: Sequence[float], formatter: Formatter) -> BenchRow:
    """Return a row that only reports the median of `samples`."""
    return BenchRow(label, formatter(median(samples)), "", ())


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
        formatter(median(samples)),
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
    """Return the number of missed targets, followed by the table of those rows."""
    targets = [row for row in rows if row.target is not None]
    missed = [row for row in targets if not row.is_met]
    if not missed:
        return f"All {len(targets)} targets were met."
    return f"Missed {len(missed)} of {len(targets)} targets:\n\n{format_table(missed)}"


def format_manual_table(rows: Sequence[BenchRow]) -> str:
    """Return the manual's table: the results marked by `for_manual`, as plain figures."""
    chosen = [(row.label, row.measured) for row in rows if row.is_in_manual]
    return "\n".join(markdown_table(_HEAD[:2], chosen))


def format_ms(seconds: float) -> str:
    return f"{1000 * seconds:.2f} ms"


def format_us(seconds: float) -> str:
    return f"{1_000_000 * seconds:.1f} µs"


def format_core_share(share: float) -> str:
    """Format a CPU share (1.0 is one core) as a percentage."""
    return f"{share:.2%} of a core"
