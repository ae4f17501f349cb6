"""What lines look like at a terminal: their colours, and how those that are too long are broken or cut.

Also, where a command's lines go instead: `members | grep web`, `members > file`, or a pager.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from gossip.commands.as_text import DATA, HEADER, Line, kind_of
from gossip.util.tables import width

# Only ANSI colours, because users choose those themselves: the two that are readable on white and on black.
# Bold, dim, reverse and underline work without colours, too (NO_COLOR).
STYLES: Mapping[str, str] = {
    "header": "bold underline",
    "own": "bold",
    "bad": "ansired",
    "suspect": "ansimagenta",
    "prompt": "bold ansidefault",  # with a colour, the space at its end is sent, for which programs wait
    "auto-suggestion": "dim",
    "bottom-toolbar": "reverse",
    "completion-menu": "bg:ansibrightblack ansiwhite",
    "completion-menu.completion.current": "bg:default fg:default reverse",
    "completion-menu.multi-column-meta": "bg:default fg:default underline",
}


def style(kind: str) -> str:
    """Return the style of a line of this kind; a kind that only a newer node knows has none."""
    return f"class:{kind}" if kind in STYLES else ""


def has_colours(environment: Mapping[str, str]) -> bool:
    """Tell whether the environment allows colours and names a terminal that has them."""
    has_some = environment.get("TERM", "").lower() not in ("", "dumb", "unknown")
    return has_some and not environment.get("NO_COLOR")


_COLUMN = re.compile(r" {2,}(?=\S)")
_ROOM_MIN = 24  # columns that the continuation of a line needs
_INDENT = 2
_PART = " | "
_LEAST = ("address", "state")  # go first, as in `watch`
_LAST_MIN = 12  # columns that the last column of a table needs
_TYPED = re.compile(r"gossipd(?:\.py)? (?:call|attach|--)")


def folded(line: str, columns: int) -> str:
    """Break a line between words, so that no part of it is wider than `columns`.

    Data and commands for the user's own shell stay whole, because users copy them.
    """
    if width(line) <= columns or kind_of(line) == DATA or _TYPED.search(line):
        return line
    starts = [width(line[: match.end()]) for match in _COLUMN.finditer(line)]
    indent = max((start for start in starts if start <= columns - _ROOM_MIN), default=_INDENT)
    rows: list[str] = []
    room, first = columns, indent
    while width(line) > room:
        end = _end(line, room)
        cut = line.rfind(" ", first, end + 1)
        if cut < 0:  # a word wider than the terminal
            cut = line.find(" ", end)
        if cut < 0:
            break
        rows.append(line[:cut])
        line, room, first = line[cut + 1 :], max(1, columns - indent), 1
    return ("\n" + " " * indent).join([*rows, line])


def narrowed(lines: Sequence[str], columns: int) -> Sequence[str]:
    """Leave the addresses and the states out of a table with names if its last column has no room."""
    is_named = (
        bool(lines) and lines[0].startswith("name ") and not any(line.startswith("- ") for line in lines)
    )
    for name in _LEAST if is_named and kind_of(lines[0]) == HEADER else ():
        found = re.search(rf"(?<=  ){name} +", lines[0])
        if found is not None and lines[0].rfind("  ") + 2 + _LAST_MIN > columns:
            lines = [_without(line, *found.span()) for line in lines]
    return lines


def _without(line: str, start: int, end: int) -> str:
    """Leave out a cell of a table, given by its place on the terminal; a line that is no row stays."""
    first, last = _end(line, start), _end(line, end)
    is_row = line[first - 2 : first] == line[last - 2 : last] == "  "
    return Line(line[:first] + line[last:], kind_of(line)) if is_row else line


def _end(line: str, room: int) -> int:
    if line.isascii():
        return room
    return next(end for end in range(min(room, len(line)), -1, -1) if width(line[:end]) <= room)


def shortened(text: str, columns: int) -> str:
    """Leave out the last parts of a line such as `a | b | c` until it fits; the first part stays."""
    while len(text) > columns and _PART in text:
        text = text.rpartition(_PART)[0]
    return text
