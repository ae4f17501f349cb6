"""The result tables of the comparison benchmark: for the terminal, the manual and the README.

All are written from the same results, so they cannot disagree. Only the terminal shows targets and the
baseline.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from gossip.common.util.program import ROOT
from tools import doc_tables
from tools.launcher import BASELINE_VERSION
from tools.race.systems import SystemUnderTest

PERFORMANCE_PAGE: Final = ROOT / "docs" / "PERFORMANCE.md"
README: Final = ROOT / "README.md"

type Measurements = Mapping[str, Sequence[float]]  # by the key of a row; infinity means a timeout


def _format_seconds(value: float) -> str:
    return f"{value:.2g} s" if value < 10 else f"{value:.0f} s"


class RaceRow(NamedTuple):
    """A row of the tables. `limits` holds gossipd's targets in plaintext and with TLS."""

    label: str
    formatter: Callable[[float], str] = _format_seconds
    limits: tuple[float, float] = (inf, inf)


class RaceResult(NamedTuple):
    """The measurements of one system in a cluster of `size` nodes: a column of the table."""

    system: SystemUnderTest
    size: int
    measurements: Measurements


def _baseline_row(subject: str, limit: float) -> RaceRow:
    """Return a row that divides a measurement by that of the baseline."""
    return RaceRow(f"{subject}, relative to release {BASELINE_VERSION}", "{:.2f}".format, (limit, limit))


_LIFECYCLE_ROWS: Final = {
    "joined": RaceRow("the cluster forms, from the first start"),
    "changed": RaceRow("a change reaches all nodes"),
    "suspected": RaceRow("`kill -9`: suspected by all nodes"),
    "killed": RaceRow("`kill -9`: declared dead by all nodes"),
    "stopped": RaceRow("frozen process: declared dead by all nodes"),
    "half_killed": RaceRow("half of the nodes killed at once: all declared dead"),
    "half_stopped": RaceRow("half of the nodes frozen at once: all declared dead"),
    "lied": RaceRow("a liar: blacklisted by all nodes", limits=(60, 60)),
    "cpu": RaceRow("idle CPU, share of a core", "{:.2%}".format),
    "wake_ups": RaceRow("idle wake-ups per second", "{:.1f}".format),
    "rss_mib": RaceRow("idle memory (RSS)", "{:.0f} MiB".format),
    "shell_rss_mib": RaceRow("idle memory with the interactive shell", "{:.0f} MiB".format),
    "start_cpu": RaceRow("CPU time to start a node", "{:.2f} s".format),
    "disk_mb": RaceRow("disk, with all packages", "{:.1f} MB".format),
    "mistakes": RaceRow("live nodes wrongly declared dead", "{:.0f}".format, (0, 0)),
}
# The README's rows.
_SUMMARY_KEYS: Final = ("joined", "changed", "killed", "stopped", "lied", "rss_mib")
_MASS_START_ROWS: Final = {
    "crowd_joined": RaceRow("convergence after the last start"),
    "crowd_cpu": RaceRow("CPU time of all nodes together"),
    "crowd_failed": RaceRow("failed requests", "{:.1%}".format, (0.1, 0.1)),
    "crowd_mistakes": RaceRow("live nodes wrongly declared dead", "{:.0f}".format, (0, 0)),
    "recovered": RaceRow("convergence after 20 s of CPU starvation", limits=(30, 30)),
}
# By the key of the measurement. Nothing should get worse, so the margins are only for noise: they are narrow
# where timers or memory decide, and wide where the scheduling of twenty processes on few cores does.
_BASELINE_ROWS: Final = {
    "joined": _baseline_row("time to form the cluster", 1.3),
    "changed": _baseline_row("propagation time", 1.3),
    "killed": _baseline_row("detection of `kill -9`", 1.1),
    "stopped": _baseline_row("detection of a frozen process", 1.1),
    "rss_mib": _baseline_row("idle memory", 1.05),
    "cpu": _baseline_row("idle CPU", 1.3),
    "start_cpu": _baseline_row("CPU time to start", 1.3),
}
_RATIO_ROWS: Final = {
    **{f"{key}_x": row for key, row in _BASELINE_ROWS.items()},
    "rss_added": RaceRow("idle memory, in addition to plaintext", "{:.1f} MiB".format, (inf, 3)),
    "crowd_cpu_x": RaceRow("CPU time of the mass start, relative to plaintext", "{:.1f}".format, (inf, 4)),
}
_TRIALS_NOTE: Final = (
    "Two figures are the median and, in parentheses, the worst of several trials. "
    "A single figure was measured once."
)


def format_report(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the terminal's tables, with targets. `crowd` is the size of the mass start."""
    columns = [
        result._replace(measurements={**result.measurements, **_compute_ratios(result, results)})
        for result in results
    ]
    parts = [
        _format_table("", _LIFECYCLE_ROWS, columns, has_targets=True),
        _format_table(_mass_start_title(crowd), _MASS_START_ROWS, columns, has_targets=True, has_sizes=False),
        _format_table("ratios", _RATIO_ROWS, columns, has_targets=True),
        _TRIALS_NOTE,
    ]
    return "\n\n".join(filter(None, parts))


def format_manual_tables(results: Sequence[RaceResult], crowd: int) -> str:
    """Return the manual's tables: plain figures of the current programs, and the mass start if measured."""
    columns = [result for result in results if result.system.is_published]
    parts = [
        _format_table("", _LIFECYCLE_ROWS, columns),
        _TRIALS_NOTE,
        _format_table(_mass_start_title(crowd), _MASS_START_ROWS, columns, has_sizes=False),
    ]
    return "\n\n".join(filter(None, parts))


def _mass_start_title(crowd: int) -> str:
    return f"mass start of {crowd} nodes"


def _format_table(
    title: str,
    rows: Mapping[str, RaceRow],
    results: Sequence[RaceResult],
    *,
    has_targets: bool = False,
    has_sizes: bool = True,
) -> str:
    """Return a Markdown table without its empty rows and columns, or "" if nothing remains."""
    columns = [result for result in results if any(map(result.measurements.get, rows))]
    names = [f"{system.name}, {size} nodes" if has_sizes else system.name for system, size, _ in columns]
    lines = []
    for key, row in rows.items():
        if any(column.measurements.get(key) for column in columns):
            cells = [
                _format_cell(row, measurements.get(key, ()), system.limit_index if has_targets else None)
                for system, _, measurements in columns
            ]
            lines.append((row.label, *cells, *([_format_limits(row)] if has_targets else [])))
    head = (title, *names, *(["target"] if has_targets else []))
    return "\n".join(doc_tables.markdown_table(head, lines)) if lines else ""


def _compute_ratios(result: RaceResult, results: Sequence[RaceResult]) -> Measurements:
    """Return a column's ratios of medians: to its baseline, and to the mass start in plaintext.

    For TLS, add the memory that it costs. A figure is missing if the run did not include the other column.
    """

    def divide(key: str, other: RaceResult) -> list[float]:
        ours = result.measurements.get(key)
        theirs = other.measurements.get(key)
        return [median(ours) / median(theirs)] if ours and theirs and 0 < median(theirs) < inf else []

    ratios: dict[str, list[float]] = {}
    for other in results:
        if (other.system.name, other.size) == (result.system.baseline, result.size):
            ratios |= {f"{key}_x": divide(key, other) for key in _BASELINE_ROWS}
        if other.system.limit_index == 0 and "crowd_cpu" in other.measurements:
            ratios["crowd_cpu_x"] = divide("crowd_cpu", other)
        if (other.system.limit_index, result.system.limit_index, other.size) == (0, 1, result.size):
            ours, plain = (each.measurements.get("rss_mib") for each in (result, other))
            ratios["rss_added"] = [median(ours) - median(plain)] if ours and plain else []
    return ratios


def format_summary(results: Sequence[RaceResult]) -> str:
    """Return the README's table: the medians of the main rows, for the clusters of the first size."""
    size = results[0].size
    rows = {key: _LIFECYCLE_ROWS[key] for key in _SUMMARY_KEYS}
    medians = [
        RaceResult(system, size, {key: [median(values)] for key, values in measurements.items() if values})
        for system, nodes, measurements in results
        if nodes == size and system.is_published
    ]
    return _format_table(f"{size} nodes", rows, medians, has_sizes=False)


def publish(page: Path, report: str, summary: str) -> None:
    """Write a report into a page. For the project's performance page, also put the summary in the README."""
    doc_tables.write_table(page, "race", report)
    if page.resolve() == PERFORMANCE_PAGE:
        doc_tables.write_table(README, "race", summary)


def _format(row: RaceRow, value: float) -> str:
    """Format a value of this row; infinity becomes "timed out"."""
    return "timed out" if value == inf else row.formatter(value)


def _format_cell(row: RaceRow, values: Sequence[float], limit_index: int | None) -> str:
    """Format the median and, if there are several values, the worst.

    A median is marked if it exceeds `row.limits[limit_index]`, or is infinite despite a `limit_index`.
    """
    if not values:
        return "-"
    middle = median(values)
    worst = f" ({_format(row, max(values))})" if len(values) > 1 else ""
    is_missed = limit_index is not None and (middle > row.limits[limit_index] or middle == inf)
    return f"{_format(row, middle)}{worst}{' MISSED' if is_missed else ''}"


def _format_limits(row: RaceRow) -> str:
    """Format the row's targets, naming the one with TLS only if it differs."""
    plain, tls = ("" if limit == inf else f"at most {row.formatter(limit)}" for limit in row.limits)
    if plain == tls:
        return plain
    if not tls:
        return f"in plaintext {plain}"
    return f"{plain}; with TLS {tls}" if plain else f"with TLS {tls}"
