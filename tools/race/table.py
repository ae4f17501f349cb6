"""The result tables of the comparison benchmark: the full table, and its summary in the README.

Both are written from the same results, so they cannot disagree.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from gossip.util import doc_tables, tables
from gossip.util.program import ROOT
from tools.race.systems import BASELINE_VERSION, DETECTION_BASELINE_VERSION, SystemUnderTest

PERFORMANCE_PAGE: Final = ROOT / "docs" / "PERFORMANCE.md"
README: Final = ROOT / "README.md"

Measurements = Mapping[str, Sequence[float]]  # by key of ROWS; infinity means "not in time"


def _format_seconds(value: float) -> str:
    return f"{value:.2g} s" if value < 10 else f"{value:.0f} s"


class RaceRow(NamedTuple):
    """A row of the table. `limits` holds gossipd's targets in plaintext and with TLS."""

    label: str
    formatter: Callable[[float], str] = _format_seconds
    limits: tuple[float, float] = (inf, inf)
    is_in_summary: bool = True


class RaceResult(NamedTuple):
    """The measurements of one system in a cluster of `size` nodes: a column of the table."""

    system: SystemUnderTest
    size: int
    measurements: Measurements


def _ratio_row(subject: str, limit: float, version: str = BASELINE_VERSION) -> RaceRow:
    """Return a row that compares a measurement with that of a release."""
    return RaceRow(f"{subject}, relative to {version}", "{:.2f}".format, (limit, limit), False)


# For each release, the rows that divide one measurement by that release's, and the key of that measurement.
_BASELINE_RATIOS: Final = {
    BASELINE_VERSION: {f"{key}_x": key for key in ("changed", "killed", "stopped", "cpu", "start_cpu")},
    DETECTION_BASELINE_VERSION: {f"{key}_detection_x": key for key in ("killed", "stopped")},
}
ROWS: Final = {
    "joined": RaceRow("convergence after all nodes have started"),
    "changed": RaceRow("a change reaches all nodes"),
    "suspected": RaceRow("`kill -9`: suspected by all nodes", is_in_summary=False),
    "killed": RaceRow("`kill -9`: declared dead by all nodes"),
    "stopped": RaceRow("frozen process: declared dead by all nodes"),
    "cpu": RaceRow("idle CPU, share of a core", "{:.2%}".format),
    "wake_ups": RaceRow("idle wake-ups per second", "{:.1f}".format, is_in_summary=False),
    "rss_mib": RaceRow("idle memory (RSS)", "{:.0f} MiB".format, (42, 52)),
    "shell_rss_mib": RaceRow("idle memory with the interactive shell", "{:.0f} MiB".format),
    "start_cpu": RaceRow("CPU time to start a node", "{:.2f} s".format),
    "disk_mb": RaceRow("disk, with all packages", "{:.1f} MB".format),
    "changed_x": _ratio_row("propagation time", 1),
    "killed_x": _ratio_row("detection of `kill -9`", 1),
    "stopped_x": _ratio_row("detection of a frozen process", 1),
    "killed_detection_x": _ratio_row("detection of `kill -9`", 1.1, DETECTION_BASELINE_VERSION),
    "stopped_detection_x": _ratio_row("detection of a frozen process", 1.1, DETECTION_BASELINE_VERSION),
    "cpu_x": _ratio_row("idle CPU", 1.3),
    "start_cpu_x": _ratio_row("CPU time to start", 2),
    "crowd_joined": RaceRow("mass start of {crowd} nodes: convergence"),
    "crowd_cpu": RaceRow("mass start: total CPU time", is_in_summary=False),
    "crowd_cpu_x": RaceRow(
        "mass start: CPU relative to gossipd", "{:.1f}".format, (inf, 4), is_in_summary=False
    ),
    "crowd_failed": RaceRow("mass start: failed requests", "{:.1%}".format, (0.1, 0.1), is_in_summary=False),
    "recovered": RaceRow("mass start: recovery from 20 s of overload", limits=(30, 30)),
    "mistakes": RaceRow("live nodes wrongly declared dead", "{:.0f}".format, (0, 0)),
}


def format_table(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the full table in Markdown, with a column per result. `crowd` is the size of the mass start."""
    columns = [{**result.measurements, **_compute_ratios(result, results)} for result in results]
    head = ("", *(f"{system.name}, {size} nodes" for system, size, _ in results), "at most")
    lines = []
    for name, row in ROWS.items():
        found = [column.get(name, ()) for column in columns]
        if any(found):
            targets = [system.limit_index for system, _, _ in results]
            cells = (_format_cell(row, *each) for each in zip(found, targets, strict=True))
            lines.append((row.label.format(crowd=crowd), *cells, _format_limits(row)))
    return "\n".join(tables.markdown_table(head, lines))


def _compute_ratios(result: RaceResult, results: Sequence[RaceResult]) -> Measurements:
    """Return a column's ratios of medians: to its baselines, and to the mass start in plaintext.

    A ratio is missing if the run did not include the other column.
    """

    def divide(key: str, other: RaceResult) -> list[float]:
        ours = result.measurements.get(key)
        theirs = other.measurements.get(key)
        return [median(ours) / median(theirs)] if ours and theirs and 0 < median(theirs) < inf else []

    ratios: dict[str, list[float]] = {}
    for other in results:
        for version, baseline in result.system.baselines.items():
            if (other.system.name, other.size) == (baseline, result.size):
                ratios |= {name: divide(key, other) for name, key in _BASELINE_RATIOS[version].items()}
        if other.system.limit_index == 0 and "crowd_cpu" in other.measurements:
            ratios["crowd_cpu_x"] = divide("crowd_cpu", other)
    return ratios


def format_summary(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the README's table: the medians of the main rows, for the clusters of the first size."""
    size = results[0].size
    columns = [result for result in results if result.size == size and result.system.is_in_summary]
    head = (f"{size} nodes", *(column.system.name for column in columns))
    lines = []
    for name, row in ROWS.items():
        found = [column.measurements.get(name, ()) for column in columns]
        if row.is_in_summary and any(found):
            cells = (_format(row, median(values)) if values else "-" for values in found)
            lines.append((row.label.format(crowd=crowd), *cells))
    return "\n".join(tables.markdown_table(head, lines))


def publish(page: Path, report: str, summary: str) -> None:
    """Write a report into a page. For the project's performance page, also put the summary in the README."""
    doc_tables.write_table(page, "race", report)
    if page.resolve() == PERFORMANCE_PAGE:
        doc_tables.write_table(README, "race", summary)


def _format(row: RaceRow, value: float) -> str:
    """Format a value of this row; infinity becomes "not in time"."""
    return "not in time" if value == inf else row.formatter(value)


def _format_cell(row: RaceRow, values: Sequence[float], limit_index: int | None) -> str:
    """Format the median and, if there are several values, the worst.

    The median is bold if it exceeds `row.limits[limit_index]`, or is infinite despite a `limit_index`.
    """
    if not values:
        return "-"
    middle = _format(row, median(values))
    if limit_index is not None and (median(values) > row.limits[limit_index] or median(values) == inf):
        middle = f"**{middle}**"
    return middle if len(values) == 1 else f"{middle} ({_format(row, max(values))})"


def _format_limits(row: RaceRow) -> str:
    """Format the row's targets, naming the one with TLS only if it differs."""
    plain, tls = ("" if limit == inf else row.formatter(limit) for limit in row.limits)
    if plain == tls:
        return plain
    return f"{plain}; with TLS {tls}" if plain else f"with TLS {tls}"
