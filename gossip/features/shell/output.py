"""Fit output to a terminal: line styles, word wrapping, and narrowing of tables and the toolbar."""

import re
from collections.abc import Mapping, Sequence

from gossip.common.util.long_cells import break_long_cells
from gossip.common.util.tables import display_width
from gossip.common.util.wrapping import INDENT, break_line, index_at_column, wrap_words
from gossip.server.commands.as_text import DATA, HEADER, StyledLine, line_kind

# Only ANSI colours, which follow the user's theme, and only the two that are legible on white and black.
# Bold, dim, reverse and underline work without colours, too (NO_COLOR).
STYLES: Mapping[str, str] = {
    "header": "bold underline",
    "own": "bold",
    "bad": "ansired",
    "suspect": "ansimagenta",
    "prompt": "bold ansidefault",  # a colour makes the trailing space be sent; scripts wait for it
    "auto-suggestion": "dim",
    "bottom-toolbar": "reverse",
    "completion-menu": "bg:ansibrightblack ansiwhite",
    "completion-menu.completion.current": "bg:default fg:default reverse",
    "completion-menu.multi-column-meta": "bg:default fg:default underline",
}


def style_for_kind(kind: str) -> str:
    """Return the prompt_toolkit style for a line kind, or "" for an unknown one from a newer node."""
    return f"class:{kind}" if kind in STYLES else ""


def has_colours(environment: Mapping[str, str]) -> bool:
    """Return whether TERM names a capable terminal and NO_COLOR is unset or empty."""
    has_some = environment.get("TERM", "").lower() not in ("", "dumb", "unknown")
    return has_some and not environment.get("NO_COLOR")


_TOOLBAR_SEPARATOR = " | "
_ELLIPSIS = "..."
_ABBREVIATED_MIN = 7  # columns that an abbreviated part keeps, as for `drained`
_DROPPABLE_COLUMNS = ("address", "state")  # dropped in this order, as in `watch`
_LAST_COLUMN_MIN = 12  # columns that the last column of a table needs
_SHELL_COMMAND = re.compile(r"gossipd(?:\.py)? (?:call|attach|--)")


def fit_tables(lines: Sequence[str], columns: int) -> Sequence[str]:
    """Fit the tables in a command's output to `columns`. The lines still need `wrap_line`."""
    if DATA in map(line_kind, lines):
        return lines
    broken = [
        StyledLine(part, line_kind(line))
        for line, parts in zip(lines, break_long_cells(lines, columns), strict=True)
        for part in parts
    ]
    return wrap_tags(narrow_table(broken, columns), columns)


def wrap_line(line: str, columns: int) -> str:
    """Apply `wrap_words`, except to data and to a line with a `gossipd` command, which users copy."""
    if line_kind(line) == DATA or _SHELL_COMMAND.search(line):
        return line
    return wrap_words(line, columns)


def wrap_tags(lines: Sequence[str], columns: int) -> Sequence[str]:
    """Break the rows of a table that has tags, so that no tag appears under the heading of another column.

    A row continues under `tags` if each of its tags fits there, and otherwise near the left margin. Other
    output is returned unchanged.
    """
    heading = re.search(r"(?<=  )tags\b", lines[0]) if lines and line_kind(lines[0]) == HEADER else None
    if heading is None:
        return lines
    wrapped: list[str] = []
    for line in lines:
        start = index_at_column(line, heading.start())
        widest = max(map(display_width, line[start:].split()), default=0)
        if not widest or line[start - 2 : start] != "  ":
            wrapped.append(line)
            continue
        indent = heading.start() if heading.start() + widest <= columns else INDENT
        first, *rest = break_line(line, columns, indent)
        parts = [first.rstrip(), *(" " * indent + part.strip() for part in rest)]
        wrapped += [StyledLine(part, line_kind(line)) for part in parts if part.strip()]
    return wrapped


def narrow_table(lines: Sequence[str], columns: int) -> Sequence[str]:
    """Drop the address column, then the state column, while a table's last column does not fit.

    Only a table in which every row has a name is narrowed. Other lines are returned unchanged.
    """
    if all(display_width(line) <= columns for line in lines):
        return lines
    is_named = (
        bool(lines) and lines[0].startswith("name ") and not any(line.startswith("- ") for line in lines)
    )
    for name in _DROPPABLE_COLUMNS if is_named and line_kind(lines[0]) == HEADER else ():
        match = re.search(rf"(?<=  ){name} +", lines[0])
        if match is not None and lines[0].rfind("  ") + 2 + _LAST_COLUMN_MIN > columns:
            lines = [_remove_cell(line, *match.span()) for line in lines]
    return lines


def _remove_cell(line: str, start: int, end: int) -> str:
    """Remove the terminal columns `start` to `end` from a table row. Return any other line unchanged."""
    first = index_at_column(line, start)
    last = index_at_column(line, end)
    is_row = line[first - 2 : first] == line[last - 2 : last] == "  "
    return StyledLine(line[:first] + line[last:], line_kind(line)) if is_row else line


def shorten_toolbar(text: str, columns: int) -> str:
    """Fit a line of `format_toolbar`, which begins with the node's address and the number of members."""
    parts = text.split(_TOOLBAR_SEPARATOR)
    return fit_parts(parts, parts[:2], columns, _TOOLBAR_SEPARATOR)


def fit_parts(parts: Sequence[str], expendable: Sequence[str], columns: int, separator: str = "  ") -> str:
    """Join the non-empty parts of a status line, and shorten it to `columns` if necessary.

    The `expendable` parts go first, in their order. Then the longest part is abbreviated if that suffices, so
    that a long reason for a drain does not displace `1 dead`. Otherwise the first parts go. One always stays.
    """
    remaining = [part for part in parts if part]
    while len(remaining) > 1 and (excess := display_width(separator.join(remaining)) - columns) > 0:
        longest = max(remaining, key=display_width)
        room = display_width(longest) - excess - len(_ELLIPSIS)
        if spare := [part for part in expendable if part in remaining]:
            remaining.remove(spare[0])
        elif room >= _ABBREVIATED_MIN:
            remaining[remaining.index(longest)] = longest[: index_at_column(longest, room)] + _ELLIPSIS
        else:
            del remaining[0]
    return separator.join(remaining)
