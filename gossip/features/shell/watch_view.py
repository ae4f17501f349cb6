"""Rendering for `watch`: turn a `NodeOverview` into lines of styled text.

This module does no I/O. Keys change a `WatchState`, and `render_frame` returns the lines for a screen of any
size. Whatever a node sends, no line is wider than the screen or contains a control character. Only visible
rows are formatted. Widths are in terminal columns, of which 東 takes two.
"""

import textwrap
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from gossip.common.presentation.phrases import format_duration, format_tombstone_counts
from gossip.common.usage.selector import SelectorError
from gossip.common.util.long_cells import ORDINARY_CELL_MAX
from gossip.core.text import escape_invisible, format_count, isolate_rtl, printable
from gossip.core.views.models import ConvergenceView, MemberView
from gossip.features.shell.output import fit_parts
from gossip.features.shell.toolkit import rendered_width
from gossip.server.commands import as_text
from gossip.server.commands.overview import NodeOverview
from gossip.server.commands.registry import LINE_MAX
from gossip.server.commands.selection import select_members
from gossip.server.commands.tokens import scan_tokens, unquote_word

type ScreenLine = list[tuple[str, str]]  # prompt_toolkit's (style, text) fragments
FILTER_MAX = LINE_MAX  # no word of `watch SELECTION` may be cut off
_KEYS = ("s sort", "r reverse", "/ filter", "Enter explain", "b former", "? keys", "q quit")
_RARE_KEYS = ("r reverse", "b former", "s sort", "/ filter", "Enter explain")  # dropped in this order
_FIXED_LINES = ("title", "header", "keys", "spread", "position")  # on a short screen, dropped from the end
_ESSENTIAL_LINES = 3  # the others of those lines need room for `_TABLE_ROWS_MIN` members
_TABLE_ROWS_MIN = 3
_SCROLL_KEYS = "arrows, PgUp, PgDn scroll"
HELP = (
    "arrows, j, k, PgUp, PgDn, Home, End  select a row",
    "s        sort by health, address, state, age, contact, round-trip or failures",
    "r        reverse the order; unknown values stay last",
    "/        filter: an address, a name, a tag, dead or =7; Enter keeps, Esc clears",
    "Enter    explain the selected member",
    "b        toggle showing only dead, departed and blocked nodes",
    "q        quit (also Esc, Ctrl-C and Ctrl-D)",
)

# In the order in which the key `s` cycles. An overview's rows are already sorted by address.
SORTS: dict[str, Callable[[MemberView], Any]] = {
    "health": as_text.urgency_key,
    "address": lambda row: 0,
    "state": lambda row: row.state,
    "age": lambda row: row.age_s,
    "contact": lambda row: row.contact_s,
    "round-trip": lambda row: row.round_trip_s,
    "failures": lambda row: None if row.blacklisted is not None else row.failures,
}
_WIDTHS = {"state": 5, "age": 7, "contact": 7, "round-trip": 10, "fails": 5}  # -23h59m
_OPTIONAL_COLUMNS = (
    "fails",
    "round-trip",
    "age",
    "contact",
)  # dropped first on a narrow screen
_LAST_RESORT_COLUMNS = ("address", "state")  # dropped next, so that the health stays visible
_ADDRESS_MIN = 14  # minimum column widths, with which any IPv4 address fits in 80 columns
_HEALTH_MIN = 12
_TAIL = 8  # columns kept at the end of a truncated cell
_IPV4_MAX = 21  # with its port
# Tags should have 25 columns, and are left out below 8.
_NAME_MAX = 16
_TAGS_PREFERRED_WIDTH = 25
_TAGS_MIN_WIDTH = 8
_WIDE_FILLER = "\0"  # stands for the second column of a wide character during wrapping


class TextPage(Struct):
    """A scrollable text shown instead of the table. `top` is the first visible line."""

    title: str
    lines: Sequence[str]
    top: int = 0


class WatchState(Struct):
    """The user's sort order, filter, selection and scroll position.

    `stale_s` is how long the node has not responded, or 0.
    """

    sort: str = "health"
    is_reversed: bool = False
    filter: str = ""
    is_filtering: bool = False
    only_blacklisted: bool = False
    selected: str = ""  # an address, so that the selection survives sorting
    index: int = 0  # the selection's last position, used if the address disappears
    top: int = 0
    height: int = 1  # rows on the screen
    stale_s: float = 0.0
    page: TextPage | None = None

    def move(self, overview: NodeOverview, by: int) -> None:
        """Move the selection down by this many rows, or scroll the open page. Negative values move up."""
        if self.page is not None:
            self.page.top += by  # `render_frame` clamps this, since it knows the width
            return
        rows = filter_and_sort_rows(overview, self)
        if rows:
            self.index = min(max(self._selected_index(rows) + by, 0), len(rows) - 1)
            self.selected = _format_key(rows[self.index])

    def sort_next(self) -> None:
        """Switch to the next sort key in `SORTS`, wrapping around."""
        keys = list(SORTS)
        self.sort = keys[(keys.index(self.sort) + 1) % len(keys)]

    def append_to_filter(self, text: str) -> None:
        """Append the printable characters of `text` to the filter, up to `FILTER_MAX`."""
        self.filter = (self.filter + "".join(filter(str.isprintable, text)))[:FILTER_MAX]

    def scroll_to_selection(self, rows: Sequence[MemberView]) -> None:
        """Find the selected address in `rows`, and scroll so that it is visible."""
        self.index = self._selected_index(rows)
        self.selected = _format_key(rows[self.index]) if rows else ""
        last_top = max(0, len(rows) - self.height)
        self.top = min(max(self.top, self.index - self.height + 1), self.index, last_top)

    def _selected_index(self, rows: Sequence[MemberView]) -> int:
        """Return the index of the selected address or, if it is not in `rows`, its last valid index."""
        indices = (index for index, row in enumerate(rows) if _format_key(row) == self.selected)
        return next(indices, min(self.index, max(0, len(rows) - 1)))


def _format_key(row: MemberView) -> str:
    """Return the text that identifies a row, here and as an argument of `explain`."""
    return str(row.host_id) if row.displaced else row.address


def _format_searched_text(row: MemberView) -> str:
    tags = (f"{name}={value}" for name, value in row.tags.items())
    return " ".join([row.address, row.name or "", *tags, _health_text(row, is_long=False)])


def filter_and_sort_rows(overview: NodeOverview, view: WatchState) -> list[MemberView]:
    """Return the rows that match the view's filter, in its sort order, with unknown values last.

    The filter `=7` selects a state digit. Any other is a selection, as in `members`, or else a text search.
    """
    rows = [*overview.rows, *overview.displaced]
    wanted = view.filter.strip()
    if wanted.startswith("="):
        rows = [row for row in rows if str(row.state) == wanted[1:] or wanted == "="]
    elif wanted:
        try:
            words = [unquote_word(token.text) for token in scan_tokens(wanted)]
            rows = select_members(rows, words, _format_searched_text)
        except SelectorError:  # the user may still be typing
            rows = []
    rows = [row for row in rows if row.blacklisted is not None or not view.only_blacklisted]
    if view.sort in ("health", "address"):
        rows.sort(key=SORTS[view.sort])
        return rows[::-1] if view.is_reversed else rows
    key = SORTS[view.sort]
    known = sorted((row for row in rows if key(row) is not None), key=key, reverse=view.is_reversed)
    return known + [row for row in rows if key(row) is None]


def render_frame(
    overview: NodeOverview | None, view: WatchState, feed: Sequence[str], width: int, height: int
) -> list[ScreenLine]:
    """Return the lines of a screen: `height` of them, or just one while there is no overview yet.

    `feed` holds the notices, oldest first. Updates the height, selection and scroll position in `view`.
    """
    if width < 1 or height < 1:
        return []
    if overview is None:
        return [_render_line("title", "waiting for the node to respond", width)]
    if view.page is not None:
        return _render_page(view.page, width, height)
    feed_height = min(max(3, height // 4), max(0, height - 8))
    fixed = _FIXED_LINES[: max(min(_ESSENTIAL_LINES, height - 1), height - feed_height - _TABLE_ROWS_MIN)]
    view.height = height - feed_height - len(fixed)
    rows = filter_and_sort_rows(overview, view)
    view.scroll_to_selection(rows)
    widths = _column_widths(rows, width, view)
    header = _join_cells(
        " ", {name: name for name in widths}, "tags" if "health" in widths else "health", widths
    )
    last = min(view.top + view.height, len(rows))
    position = [
        f"{view.top + 1 if rows else 0} to {last} of {len(rows)}",
        f"by {view.sort}{', reversed' if view.is_reversed else ''}",
        "former only" if view.only_blacklisted else "",
        view.filter and f"filter {view.filter}",
    ]
    lines: dict[str, ScreenLine] = {
        "title": _render_title(overview, view, width),
        "spread": _render_convergence(overview.convergence, width),
        "header": _render_line("header", header, width),
        "position": _render_line("position", fit_parts(position, position[1:2], width, " | "), width),
        "keys": _render_keys(view, width),
    }
    empty_note = "no row matches; Esc clears the filter" if view.filter else "no member has died or left"
    visible = rows[view.top : view.top + view.height]
    table = [_render_row(row, view, widths, width) for row in visible] or [
        _render_line("row", empty_note, width)
    ]
    notices = [_render_line("feed", text, width) for text in feed[-feed_height:] or ["no notices yet"]][
        :feed_height
    ]
    above = [lines[name] for name in ("title", "spread", "header") if name in fixed]
    below = [lines[name] for name in ("position", "keys") if name in fixed]
    return [
        *above,
        *_pad_lines(table, view.height),
        *below[:-1],
        *_pad_lines(notices, feed_height),
        *below[-1:],
    ]


def _render_keys(view: WatchState, width: int) -> ScreenLine:
    """Render the last line: the filter while it is typed, with its end visible, or else the keys."""
    if view.is_filtering:
        return _render_line("filter", _truncate(_escape(f"/{view.filter}_"), width, width // 2), width)
    return _render_line("keys", fit_parts(_KEYS, _RARE_KEYS, width), width)


def _pad_lines(lines: list[ScreenLine], height: int) -> list[ScreenLine]:
    """Append empty lines until there are `height`."""
    return lines + [[]] * (height - len(lines))


def _render_page(page: TextPage, width: int, height: int) -> list[ScreenLine]:
    """Render a text page with wrapped lines, and clamp `page.top` to the scrollable range."""
    wrapped = [
        piece.replace(_WIDE_FILLER, "")
        for text in page.lines
        for piece in textwrap.wrap(
            "".join(each + _WIDE_FILLER * (_width(each) - 1) for each in _escape(text)),
            max(1, width),
            subsequent_indent="      " if width > 20 else "",
            break_on_hyphens=False,
        )
    ]
    body = height - 2 if height > 2 else height
    page.top = min(max(page.top, 0), max(0, len(wrapped) - body))
    lines = [_render_line("row", text, width) for text in wrapped[page.top : page.top + body]]
    lines = _pad_lines(lines, body)
    if height < 3:
        return lines
    below = len(wrapped) - body - page.top
    more = f"({below} more lines)" if below > 0 else ""
    keys = fit_parts([_SCROLL_KEYS, "Esc or q close", more], [_SCROLL_KEYS, more], width)
    return [_render_line("title", page.title, width), *lines, _render_line("keys", keys, width)]


def _render_title(overview: NodeOverview, view: WatchState, width: int) -> ScreenLine:
    """Render the title bar. On a narrow screen, problems outlast the routine parts."""
    own = f"{overview.address} --> {overview.state}"
    silence = f"NO RESPONSE for {format_duration(view.stale_s)}" if view.stale_s else ""
    members = format_count(overview.members, "member", "members")
    tombstones = format_tombstone_counts(overview.tombstone_counts)
    modes = as_text.format_lab_modes(overview.strategy, overview.trust)
    round_number = f"round {overview.round}"
    expendable = [round_number, own, members]
    if silence:  # the other parts are out of date
        expendable += [tombstones, *modes]
    text = fit_parts([own, silence, members, tombstones, *modes, round_number], expendable, width)
    return _render_line("title" if overview.strategy is None else "title.adversarial", text, width)


def _render_convergence(convergence: ConvergenceView | None, width: int) -> ScreenLine:
    """Render how far the latest state change has spread, with a progress bar if there is room."""
    if convergence is None:
        return _render_line("spread", "no state change seen yet", width)
    text = f"{convergence.address} --> {convergence.state}, {format_duration(convergence.since_s)} ago: "
    if convergence.took_s is None:
        text += f"{convergence.known} of {convergence.members} members known to have it"
    else:
        took = as_text.format_round_trip(convergence.took_s)
        text += f"all {convergence.members} known to have it, after {took}"
    text = _escape(text)
    room = min(20, width - len(text) - 4)
    if room < 5:
        return _render_line("spread", text, width)
    full = min(room, room * convergence.known // max(1, convergence.members))
    bar = f" [{'=' * full}{'-' * (room - full)}]"
    return [("class:watch.spread", text), ("class:watch.bar", bar)]


def _column_widths(rows: Sequence[MemberView], width: int, view: WatchState) -> dict[str, int]:
    """Choose the table's columns for a screen width, and return the width of each but the last.

    The last column takes the remaining space. It shows the tags if `health` is among the result, and
    otherwise the health. Only the name, address and health columns vary in width, so that the table stays
    steady. On a narrow screen, optional columns are dropped first, except the one that the rows are sorted
    by.
    """
    sort = "fails" if view.sort == "failures" else view.sort
    name_width = min(max((_width(_escape(row.name or "")) for row in rows), default=0), _NAME_MAX)
    has_tags = any(row.tags for row in rows)
    longest = max((len(row.address) for row in rows), default=0)
    columns = {"name": max(name_width, 4)} if name_width else {}
    columns |= {"address": min(max(longest, _ADDRESS_MIN), _IPV4_MAX), **_WIDTHS}
    last_width = _HEALTH_MIN
    if has_tags:
        columns["health"] = 15 if any(row.blacklisted is not None for row in rows) else 10
        last_width = _TAGS_PREFERRED_WIDTH
    room = width - 1 - sum(columns.values()) - 2 * len(columns) - last_width
    for name in _OPTIONAL_COLUMNS:
        if room < 0 and name != sort:
            room += columns.pop(name) + 2
    address = min(max(longest, _ADDRESS_MIN), columns["address"] + max(room, 0))
    room -= address - columns["address"]
    columns["address"] = address
    if has_tags and room > 0:
        columns["health"] = _widen_health(rows[view.top :][: view.height], columns["health"], room)
    room += _TAGS_PREFERRED_WIDTH if has_tags else 0
    if has_tags and room < _TAGS_MIN_WIDTH:  # the health takes the place of the tags
        room += columns.pop("health") + 2 - _HEALTH_MIN
    for name in _LAST_RESORT_COLUMNS if name_width else _LAST_RESORT_COLUMNS[1:]:
        if room < 0:
            room += columns.pop(name) + 2
    return columns


def _widen_health(visible: Sequence[MemberView], width: int, room: int) -> int:
    """Return the width of the health column, which has `width` and may take up to `room` from the tags.

    Beyond the width of an ordinary cell, a reason gets only the room that no visible row needs for its tags.
    """
    healths = [_width(_escape(_health_text(row, is_long=False))) for row in visible]
    tags_width = max((_width(as_text.format_tags(row.tags)) for row in visible), default=0)
    unused = room + _TAGS_PREFERRED_WIDTH - tags_width
    limit = min(width + room, max(ORDINARY_CELL_MAX, width + unused))
    return max(width, min(limit, max(healths, default=0)))


def _render_row(row: MemberView, view: WatchState, widths: Mapping[str, int], width: int) -> ScreenLine:
    """Render one member's row, styled by its health and marked if it is selected."""
    is_selected = _format_key(row) == view.selected
    cells = {
        "name": row.name or ("" if "address" in widths else row.address),
        "address": row.address,
        "state": "-" if row.state is None else str(row.state),
        "age": "-" if row.age_s is None else format_duration(row.age_s),
        "contact": as_text.format_last_contact(row),
        "round-trip": as_text.format_round_trip(row.round_trip_s),
        "health": _health_text(row, is_long=False),
        "fails": "-" if row.blacklisted is not None else str(row.failures),
    }
    last = as_text.format_tags(row.tags) if "health" in widths else _health_text(row, is_long=True)
    has_problem = row.blacklisted is None and (
        row.failures > 0 or as_text.format_live_health(row) != as_text.HEALTHY
    )
    style = "suspect" if has_problem else "blacklisted" if row.blacklisted is not None else "row"
    style = f"{style}.selected" if is_selected else style
    return _render_line(style, _join_cells(">" if is_selected else " ", cells, last, widths), width)


def _health_text(row: MemberView, *, is_long: bool) -> str:
    """Return a row's health, unescaped. `is_long` adds the reason for a tombstone."""
    if row.blacklisted is None:
        return "own" if row.is_own else "suspect" if row.failures else as_text.format_live_health(row)
    if row.tombstone_status == "blocked":
        return "blocked manually"
    why = "" if row.blacklisted == row.status or not is_long else f": {row.blacklisted}"
    return f"{as_text.format_status_age(row.status, row.tombstone_age_s)}{why}"


def _join_cells(marker: str, cells: Mapping[str, str], last: str, widths: Mapping[str, int]) -> str:
    """Join `marker`, the cells cut and padded to `widths`, and the `last` cell into one row."""
    texts = []
    for name, width in widths.items():
        tail = 0 if name == "health" else min(_TAIL, width // 2)  # keep the port visible
        texts.append(_pad(_truncate(_escape(cells[name]), width, tail), width))
    return marker + "  ".join([*texts, last])


def _truncate(text: str, width: int, tail: int = 0) -> str:
    """Cut text to `width` columns, marking the cut with `~` and keeping the last `tail` columns."""
    if _width(text) <= width:
        return text
    return f"{_head(text, width - tail - 1)}~{_head(text[::-1], tail)[::-1]}"


def _render_line(style: str, text: str, width: int) -> ScreenLine:
    """Return a screen line in one style, escaped, and cut or padded to `width`."""
    escaped = _escape(text[: 4 * width])
    return [(f"class:watch.{style}", isolate_rtl(_pad(_truncate(escaped, width), width)))]


def _escape(text: str) -> str:
    """Escape line breaks, control characters and invisible characters."""
    return text if text.isascii() and text.isprintable() else printable(escape_invisible(text))


def _width(text: str) -> int:
    """Return the number of terminal columns that text occupies."""
    return len(text) if text.isascii() else rendered_width(text)


def _pad(text: str, width: int) -> str:
    """Pad text with spaces to `width` terminal columns."""
    return text + " " * (width - _width(text))


def _head(text: str, width: int) -> str:
    """Return the longest prefix of text that fits in `width` terminal columns."""
    if text.isascii():
        return text[:width]
    for end, character in enumerate(text):
        width -= rendered_width(character)
        if width < 0:
            return text[:end]
    return text
