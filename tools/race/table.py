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
from tools.race.systems import System

PERFORMANCE_PAGE: Final = ROOT / "docs" / "PERFORMANCE.md"
README: Final = ROOT / "README.md"

Figures = Mapping[str, Sequence[float]]  # by the name of their row; infinity is what did not happen in time


def _seconds(value: float) -> str:
    return f"{value:.2g} s" if value < 10 else f"{value:.0f} s"


class Row(NamedTuple):
    """A row of the table. `most` has the targets without and with a secret."""

    what: str
    text: Callable[[float], str] = _seconds
    most: tuple[float, float] = (inf, inf)
    is_in_summary: bool = True


class Result(NamedTuple):
    """The figures of one system in a cluster of `size` nodes: a column of the table."""

    system: System
    size: int
    figures: Figures


ROWS: Final = {
    "joined": Row("convergence after all nodes have started"),
    "changed": Row("a change reaches all nodes"),
    "suspected": Row("`kill -9`: suspected by all nodes", is_in_summary=False),
    "killed": Row("`kill -9`: declared dead by all nodes"),
    "stopped": Row("frozen process: declared dead by all nodes"),
    "cpu": Row("idle CPU, share of a core", "{:.2%}".format, (0.001, 0.002)),
    "wake_ups": Row("idle wake-ups per second", "{:.1f}".format, (3, 3), is_in_summary=False),
    "rss_mib": Row("idle memory (RSS)", "{:.0f} MiB".format),
    "shell_rss_mib": Row("idle memory with the interactive shell", "{:.0f} MiB".format),
    "start_cpu": Row("CPU time to start a node", "{:.2f} s".format),
    "disk_mb": Row("disk, with all packages", "{:.1f} MB".format, (25, inf)),
    "crowd_joined": Row("mass start of {crowd} nodes: convergence", most=(30, 120)),
    "crowd_cpu": Row("mass start: total CPU time", is_in_summary=False),
    "crowd_cpu_x": Row(
        "mass start: CPU relative to gossipd", "{:.1f}".format, (inf, 2.3), is_in_summary=False
    ),
    "recovered": Row("mass start: recovery from 20 s of overload", most=(30, 30)),
    "mistakes": Row("live nodes wrongly declared dead", "{:.0f}".format, (0, 0)),
}


def as_markdown(results: Sequence[Result], crowd: int) -> str:
    """Return the full table, with a column for each result; `crowd` is the size of the mass start."""
    (open_cpu_s,) = results[0].figures.get("crowd_cpu", [inf])
    columns = [
        {**figures, "crowd_cpu_x": [cpu_s / open_cpu_s for cpu_s in figures.get("crowd_cpu", ())]}
        for _, _, figures in results
    ]
    head = ("", *(f"{system.name}, {size} nodes" for system, size, _ in results), "at most")
    lines = []
    for name, row in ROWS.items():
        found = [column.get(name, ()) for column in columns]
        if any(found):
            targets = [system.target for system, _, _ in results]
            cells = (_cell(row, *each) for each in zip(found, targets, strict=True))
            lines.append((row.what.format(crowd=crowd), *cells, _most(row)))
    return "\n".join(tables.markdown(head, lines))


def summary_as_markdown(results: Sequence[Result], crowd: int) -> str:
    """Return the README's table: the medians of the main rows, for the clusters of the first size."""
    size = results[0].size
    columns = [result for result in results if result.size == size]
    head = (f"{size} nodes", *(column.system.name for column in columns))
    lines = []
    for name, row in ROWS.items():
        found = [column.figures.get(name, ()) for column in columns]
        if row.is_in_summary and any(found):
            cells = (_format(row, median(values)) if values else "-" for values in found)
            lines.append((row.what.format(crowd=crowd), *cells))
    return "\n".join(tables.markdown(head, lines))


def publish(page: Path, report: str, summary: str) -> None:
    """Write a report into a page. For the project's performance page, also put the summary in the README."""
    doc_tables.write(page, "race", report)
    if page.resolve() == PERFORMANCE_PAGE:
        doc_tables.write(README, "race", summary)


def _format(row: Row, value: float) -> str:
    return "not in time" if value == inf else row.text(value)


def _cell(row: Row, values: Sequence[float], target: int | None) -> str:
    """Write the median and, of several, the worst; in bold if it misses its target."""
    if not values:
        return "-"
    middle = _format(row, median(values))
    if target is not None and median(values) > row.most[target]:
        middle = f"**{middle}**"
    return middle if len(values) == 1 else f"{middle} ({_format(row, max(values))})"


def _most(row: Row) -> str:
    """Write the targets, which may differ with a secret."""
    plain, secret = ("" if most == inf else row.text(most) for most in row.most)
    if plain == secret:
        return plain
    return f"{plain}; with a secret {secret or 'more'}" if plain else f"with a secret {secret}"
