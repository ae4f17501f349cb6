"""Render the log's JSON lines for people, with `log.format = "console"`.

The text has 120 columns, and is printable apart from its own colours. Only an event's first line starts
at the margin, so text from a peer can neither control the terminal nor pass for another event.
"""

import json
import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from gossip.common.util.terminal import ESCAPE_ERRORS, json_escape
from gossip.core.text import escape_invisible

_COLUMNS: Final = 120
_EVENT_COLUMNS: Final = 18
_INDENT: Final = " " * len("12:00:00Z [warning] ")
_NEEDS_NO_QUOTES: Final = re.compile(r"[\w.:/@+\[\]-]+", re.ASCII)
_ORIGIN_FIELDS: Final = ("date", "node", "node_name")  # shown when they change
_MACHINE_FIELDS: Final = frozenset({"ts", "level", "event", "id", "novelty"})
_COLOURS: Final = {"debug": 2, "info": 32, "warning": 33, "error": 31}  # SGR codes


class ConsoleFormat:
    """The LineFormat for one destination. Without `wraps`, each event stays on one line, however long."""

    def __init__(self, *, has_colours: bool, wraps: bool, encoding: str = "utf-8") -> None:
        self._encoding = encoding
        self._has_colours = has_colours
        self._wraps = wraps
        self._origin: dict[str, object] = {}

    def __call__(self, line: bytes) -> bytes:
        """Return the text for a line of JSON, or b"" for a routine pull."""
        event = msgspec.json.decode(line)
        if _is_routine_pull(event):
            return b""
        date, _, time = event["ts"].partition("T")
        level = f"[{event['level']:7}]"
        words = _format_fields(self._select_fields({"date": date, **event}))
        text = " ".join((f"{time[:8]}Z", level, event["event"].ljust(_EVENT_COLUMNS), *words)).rstrip()
        if self._wraps and len(text) > _COLUMNS:
            text = textwrap.fill(
                text, _COLUMNS, subsequent_indent=_INDENT, break_long_words=False, break_on_hyphens=False
            )
        if self._has_colours:
            text = text.replace(level, f"\x1b[{_COLOURS[event['level']]}m{level}\x1b[0m", 1)
        return f"{text}\n".encode(self._encoding, ESCAPE_ERRORS)

    def _select_fields(self, event: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that tell the reader something new."""
        origin = {name: event[name] for name in _ORIGIN_FIELDS if name in event}
        hidden = {*_MACHINE_FIELDS, *(name for name in origin if origin[name] == self._origin.get(name))}
        self._origin |= origin
        if event.get("member_name") == event.get("name"):
            hidden.add("member_name")
        return {name: value for name, value in event.items() if name not in hidden}


def _is_routine_pull(event: Mapping[str, Any]) -> bool:
    """Return whether a pull went well, or failed in a way that has already been reported."""
    if event["event"] == "pull_finished":
        return not event["rejected"]
    return bool(event["event"] == "pull_failed" and event["level"] != "warning")


def _format_fields(fields: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    """Yield `name=value` for each field. An object becomes one field per key, such as `tags.role=web`."""
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _format_fields(value, f"{prefix}{name}.")
        else:
            yield f"{_format_value(prefix + name)}={_format_value(value)}"


def _format_value(value: object) -> str:
    """Return a plain word as it is, a list with commas, and anything else as JSON in visible characters."""
    if isinstance(value, list):
        return ",".join(map(_format_value, value))
    if isinstance(value, str) and _NEEDS_NO_QUOTES.fullmatch(value):
        return value
    text = json.dumps(value, ensure_ascii=False)
    return escape_invisible("".join(each if each.isprintable() else json_escape(each) for each in text))
