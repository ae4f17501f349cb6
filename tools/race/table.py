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
from tools.race.systems import SystemUnderTest

PERFORMANCE_PAGE: Final = ROOT / "docs" / "PERFORMANCE.md"
README: Final = ROOT / "README.md"

Measurements = Mapping[str, Sequence[float]]  # by key of ROWS; infinity means "not in time"


def _format_seconds(value: float) -> str:
    return f"{value:.2g} s" if value < 10 else f"{value:.0f} s"


class RaceRow(NamedTuple):
    """A row of the table. `limits` holds gossipd's targets without and with a secret."""

    label: str
    formatter: Callable[[float], str] = _format_seconds
    limits: tuple[float, float] = (inf, inf)
    is_in_summary: bool = True


class RaceResult(NamedTuple):
    """The measurements of one system in a cluster of `size` nodes: a column of the table."""

    system: SystemUnderTest
    size: int
    measurements: Measurements


ROWS: Final = {
    "joined": RaceRow("convergence after all nodes have started"),
    "changed": RaceRow("a change reaches all nodes"),
    "suspected": RaceRow("`kill -9`: suspected by all nodes", is_in_summary=False),
    "killed": RaceRow("`kill -9`: declared dead by all nodes"),
    "stopped": RaceRow("frozen process: declared dead by all nodes"),
    "cpu": RaceRow("idle CPU, share of a core", "{:.2%}".format, (0.001, 0.002)),
    "wake_ups": RaceRow("idle wake-ups per second", "{:.1f}".format, (3, 3), is_in_summary=False),
    "rss_mib": RaceRow("idle memory (RSS)", "{:.0f} MiB".format),
    "shell_rss_mib": RaceRow("idle memory with the interactive shell", "{:.0f} MiB".format),
    "start_cpu": RaceRow("CPU time to start a node", "{:.2f} s".format),
    "disk_mb": RaceRow("disk, with all packages", "{:.1f} MB".format, (25, inf)),
    "crowd_joined": RaceRow("mass start of {crowd} nodes: convergence", limits=(30, 120)),
    "crowd_cpu": RaceRow("mass start: total CPU time", is_in_summary=False),
    "crowd_cpu_x": RaceRow(
        "mass start: CPU relative to gossipd", "{:.1f}".format, (inf, 2.3), is_in_summary=False
    ),
    "recovered": RaceRow("mass start: recovery from 20 s of overload", limits=(30, 30)),
    "mistakes": RaceRow("live nodes wrongly declared dead", "{:.0f}".format, (0, 0)),
}


def format_table(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the full table in Markdown, with a column per result. `crowd` is the size of the mass start."""
    (open_cpu_s,) = results[0].measurements.get("crowd_cpu", [inf])
    columns = [
        {**measurements, "crowd_cpu_x": [cpu_s / open_cpu_s for cpu_s in measurements.get("crowd_cpu", ())]}
        for _, _, measurements in results
    ]
    head = ("", *(f"{system.name}, {size} nodes" for system, size, _ in results), "at most")
    lines = []
    for name, row in ROWS.items():
        found = [column.get(name, ()) for column in columns]
        if any(found):
            targets = [system.limit_index for system, _, _ in results]
            cells = (_format_cell(row, *each) for each in zip(found, targets, strict=True))
            lines.append((row.label.format(crowd=crowd), *cells, _format_limits(row)))
    return "\n".join(tables.markdown_table(head, lines))


def format_summary(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the README's table: the medians of the main rows, for the clusters of the first size."""
    size = results[0].size
    columns = [result for result in results if result.size == size]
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

    The median is bold if it exceeds `row.limits[limit_index]`.
    """
    if not values:
        return "-"
    middle = _format(row, median(values))
    if limit_index is not None and median(values) > row.limits[limit_index]:
        middle = f"**{middle}**"
    return middle if len(values) == 1 else f"{middle} ({_format(row, max(values))})"


def _format_limits(row: RaceRow) -> str:
    """Format the row's targets, naming the one with a secret only if it differs."""
    plain, secret = ("" if limit == inf else row.formatter(limit) for limit in row.limits)
    if plain == secret:
        return plain
    return f"{plain}; with a secret {secret or 'more'}" if plain else f"with a secret {secret}"
