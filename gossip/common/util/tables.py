"""Lay out tables for terminals."""

from collections.abc import Iterable, Iterator, Sequence


def display_width(text: str) -> int:
    """Return how many terminal columns `text` occupies: two for 東, none for a combining accent."""
    if text.isascii():
        return len(text)
    from wcwidth import wcswidth  # most clusters never need it: 20 ms

    return max(0, wcswidth(text))


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return rows as lines with left-aligned columns, two spaces apart. Rows must be of equal length."""
    return list(iter_aligned_rows(rows))


def iter_aligned_rows(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield the lines of `align_columns` one at a time."""
    columns = zip(*rows, strict=True)
    widths = [max(map(len if "".join(column).isascii() else display_width, column)) for column in columns]
    for row in rows:
        yield "  ".join(map(_pad_cell, row, widths, strict=False)).rstrip()


def _pad_cell(cell: str, columns: int) -> str:
    return cell.ljust(columns) if cell.isascii() else cell + " " * (columns - display_width(cell))


def format_numeric_row(row: Iterable[str], widths: Sequence[int]) -> str:
    """Return a row with fixed column `widths`: the first cell left-aligned, the others right-aligned."""
    name, *others = row
    return f"{name:{widths[0]}}" + "".join(map(str.rjust, others, widths[1:], strict=False))
