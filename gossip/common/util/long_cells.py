"""Keep a long cell from pushing the other rows of its table beyond the edge of a terminal.

A node aligns its tables for pipes, with each column as wide as its widest cell. Only the client knows the
terminal, so it finds the columns again by their gaps, and sizes them for the ordinary cells. A long cell then
runs over the following columns, and the rest of its row continues below:

    name   health   tags
    web-1  disk fails: DISK CRITICAL - free space: /var 412 MiB
                    role=web
    lb-1   healthy  role=lb
"""

import os
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import TextIO

from gossip.common.util.tables import display_width
from gossip.common.util.wrapping import COLUMN_GAP, wrap_words

ORDINARY_CELL_MAX = 24  # fits an IPv4 address with its port, and `unreachable for 12m05s`
_NAME_EXCESS_MAX = 16  # by which an ordinary name or address may exceed the median of its column


def break_long_cells(lines: Sequence[str], columns: int) -> list[list[str]]:
    """Return the lines that replace each of `lines`. Only tables that are wider than `columns` change.

    No text is lost, so the resulting lines may still need wrapping.
    """
    result: list[list[str]] = []
    for _, group in groupby(lines, key=_find_second_column):
        table = list(group)
        if max(map(display_width, table)) > columns:
            result += _lay_out(table)
        else:
            result += ([line] for line in table)
    return result


def fit_to_terminal(lines: Sequence[str], stream: TextIO | None) -> Sequence[str]:
    """Apply `break_long_cells` if `stream` is a terminal of known width, and wrap the rows that it breaks."""
    if stream is None or not stream.isatty():
        return lines
    try:
        columns = os.get_terminal_size(stream.fileno()).columns
    except OSError:  # it has just been closed
        return lines
    if not columns:
        return lines
    fitted: list[str] = []
    for parts in break_long_cells(lines, columns):
        if len(parts) > 1:
            parts = [row for part in parts for row in wrap_words(part, columns).split("\n")]
        fitted += parts
    return fitted


def _find_cells(line: str) -> Iterator[tuple[int, int]]:
    """Yield the terminal column and the index at which each cell but the first may begin."""
    margin = len(line) - len(line.lstrip(" "))
    for gap in COLUMN_GAP.finditer(line, margin):
        yield display_width(line[: gap.end()]), gap.end()


def _find_second_column(line: str) -> int:
    """Return where a line's second cell begins, which is the same for all rows of a table, or else 0."""
    return next((column for column, _ in _find_cells(line)), 0)


def _split_row(line: str, starts: Sequence[int]) -> list[str]:
    """Split a row into its first cell and one cell, possibly empty, for each terminal column in `starts`."""
    indexes = dict(_find_cells(line))
    cells = []
    for start in reversed(starts):
        index = indexes.get(start, len(line))
        cells.append(line[index:].rstrip())
        line = line[:index]
    return [line.rstrip(), *reversed(cells)]


def _measure_ordinary_cells(cells: Sequence[str], *, is_first: bool) -> int:
    """Return the width of a column without its long cells.

    A row's first cell, or a single word, is long only beside much shorter ones: if all hosts have long names,
    these are ordinary.
    """
    widths = [*map(display_width, cells)]
    median = sorted(widths)[len(widths) // 2]
    name_max = max(ORDINARY_CELL_MAX, median + _NAME_EXCESS_MAX)
    ordinary = []
    for cell, width in zip(cells, widths, strict=True):
        is_name = is_first or " " not in cell
        if width <= (name_max if is_name else ORDINARY_CELL_MAX):
            ordinary.append(width)
    return max(ordinary, default=ORDINARY_CELL_MAX)


def _lay_out(table: Sequence[str]) -> list[list[str]]:
    """Return the lines of each row, in the columns of the first row, sized for the ordinary cells."""
    starts = [column for column, _ in _find_cells(table[0])]
    rows = [_split_row(line, starts) for line in table]
    columns = enumerate(zip(*rows, strict=True))
    widths = [_measure_ordinary_cells(cells, is_first=index == 0) for index, cells in columns]
    if len(rows) == 1 or all(
        display_width(cell) <= width for row in rows for cell, width in zip(row[:-1], widths, strict=False)
    ):
        return [[line] for line in table]
    return [_format_row(row, widths) for row in rows]


def _format_row(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Return a row as one line, plus one for each cell whose place a long cell has taken."""
    lines = [cells[0]]
    start = 0
    for cell, previous_width in zip(cells[1:], widths, strict=False):
        start += previous_width + 2
        if not cell:
            continue
        padding = start - display_width(lines[-1])
        if padding >= 2:
            lines[-1] += " " * padding + cell
        else:
            lines.append(" " * start + cell)
    return lines
