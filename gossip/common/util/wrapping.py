"""Wrap lines between words for a terminal. Widths are in terminal columns, of which 東 takes two."""

import re

from gossip.common.util.tables import display_width

COLUMN_GAP = re.compile(r" {2,}(?=\S)")
INDENT = 2
_CONTINUATION_MIN = 24  # columns that the continuation of a line needs


def wrap_words(line: str, columns: int) -> str:
    """Wrap a line between words to `columns`, indenting continuations under a table column if possible.

    An overlong word is not broken.
    """
    if display_width(line) <= columns:
        return line
    margin = len(line) - len(line.lstrip(" "))
    gaps = list(COLUMN_GAP.finditer(line, margin))
    starts = [display_width(line[: gap.end()]) for gap in gaps]
    roomy = [start for start in starts if start <= columns - _CONTINUATION_MIN]
    if roomy:
        indent = roomy[-1]
    elif margin > columns - _CONTINUATION_MIN:
        indent = INDENT
    elif gaps:  # the continuation must not look like a row's first cell
        indent = margin + INDENT
    else:
        indent = max(margin, INDENT)
    if len(gaps) == 1 and not roomy:  # a term, and a description that has no room beside it
        term = break_line(line[: gaps[0].start()], columns, indent)
        rows = [*term, *break_line(line[gaps[0].end() :], max(1, columns - indent), 0)]
    else:
        rows = break_line(line, columns, indent)
    if not rows[0].strip():  # the first word has no room after the margin
        return "\n".join(" " * indent + row.strip() for row in rows if row.strip())
    return ("\n" + " " * indent).join(rows)


def break_line(line: str, columns: int, indent: int) -> list[str]:
    """Split a line between words into parts that fit `columns` once all but the first are indented."""
    rows: list[str] = []
    room = columns
    first = index_at_column(line, indent)
    while display_width(line) > room:
        end = index_at_column(line, room)
        cut = line.rfind(" ", first, end + 1)
        if cut < 0:  # a word wider than the terminal
            cut = line.find(" ", end)
        if cut < 0:
            break
        rows.append(line[:cut])
        line = line[cut + 1 :]
        room = max(1, columns - indent)
        first = 1
    return [*rows, line]


def index_at_column(line: str, room: int) -> int:
    """Return the index at which a line reaches the terminal column `room`, allowing for wide characters."""
    if line.isascii():
        return room
    return next(end for end in range(min(room, len(line)), -1, -1) if display_width(line[:end]) <= room)
