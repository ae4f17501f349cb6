"""TODO: split from gossip/commands/explain.py."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from time import localtime, strftime
from typing import Any

from gossip.commands import as_json, as_text
from gossip.core import events as ev
from gossip.core.text import count
from gossip.core.wire.address import Address

# What `trace` shows: the events about one address, as lines.

_ABOUT_ITSELF = (ev.OwnStateSet, ev.OwnEntryRefuted, ev.ClockJumped, ev.AdversarySet)  # without an address
_NAME_WIDTH = 18
_TITLES = {"member_blacklisted": "member gone", "member_forgiven": "member back"}

# How to show a field where "name value" would read badly.
_SHOWN: Mapping[str, Callable[[Any], str]] = {
    "against": str,
    "bytes": lambda value: f"{value} bytes",
    "detail": str,
    "duration_ms": lambda value: f"{value} ms",
    "end": lambda value: "" if value == "closed" else f"ended by {str(value).replace('_', ' ')}",
    "failures": lambda value: f"failures in a row: {value}",
    "lines": lambda value: count(value, "line", "lines"),
    "member": lambda value: f"about {value}",
    "previous": lambda value: f"before {value}",
    "purpose": lambda value: f"for {value}",
    "reason": str,
    "rejected": lambda value: (
        f"rejected {' '.join(f'{reason} {number}' for reason, number in value.items())}"
    ),
    "sample": lambda value: f'such as "{value}"',
    "source": lambda value: as_text.source_text(str(value)),
    "tags": as_text.tags_text,
    "taken": lambda value: f"{value} taken",
    "timestamp": lambda value: f"of {value}",
}


def traced(event: ev.Event, wall: float, about: Address, own: Address, *, json: bool = False) -> str | None:
    """Return the line of an event at `wall` (Unix seconds), or None if it isn't about this address."""
    if not concerns(event, about, own):
        return None
    return json_line(event, wall, own) if json else as_text.event_line(event, as_line(event, about, wall))


def is_news(event: ev.Event) -> bool:
    """Tell whether a program that follows a node gets an event: all but pulls and details."""
    is_pull = isinstance(event, ev.PullFinished | ev.PullFailed)
    return isinstance(event, ev.EntryRestamped | ev.KeyChanged) or (event.level != "debug" and not is_pull)


def subject(event: ev.Event, own: Address) -> Address:
    values = as_text.event_fields(event)
    found = (values.get(name) for name in ("member", "sender", "peer"))
    return next((value for value in found if isinstance(value, Address)), own)


def concerns(event: ev.Event, address: Address, own: Address) -> bool:
    """Tell whether an event is about an address or came from it; `own` is this node's address."""
    if address == own and isinstance(event, _ABOUT_ITSELF):
        return True
    names = (address, str(address), ev.signed_through(address))
    return any(value in names for value in as_text.event_fields(event).values())


def as_line(event: ev.Event, address: Address, wall: float) -> str:
    """Render an event about an address: the time of day, what happened, and details."""
    details = (_detail(field, value, address) for field, value in as_text.event_fields(event).items())
    shown = ", ".join(filter(None, details))
    clock = strftime("%H:%M:%S", localtime(wall))
    what = _TITLES.get(name(event), name(event).replace("_", " "))
    return f"{clock}  {what:{_NAME_WIDTH}}  {shown}".rstrip()


def json_line(event: ev.Event, wall: float, own: Address) -> str:
    """Render an event as one JSON object, as the log does: without fields that are None."""
    at = f"{datetime.fromtimestamp(wall, UTC):%Y-%m-%dT%H:%M:%S.%f}Z"
    head = {"ts": at, "level": ev.level_of(event), "event": name(event), "node": str(own)}
    return as_json.line(head | ev.json_fields(event))


def name(event: ev.Event) -> str:
    return event.log_name


def _detail(field: str, value: object, address: Address) -> str:
    """Render a field; nothing if it is empty or the traced address."""
    if value in (None, "") or value is False or value == {}:
        return ""
    if value in (address, str(address)):
        return "it said so" if field == "source" else ""
    if field.endswith("_s") and isinstance(value, int | float):
        return f"{field[:-2].replace('_', ' ')} {as_text.duration(value)}"
    if value is True:
        return field.replace("_", " ")
    return as_text.shown(_SHOWN[field](value) if field in _SHOWN else f"{field.replace('_', ' ')} {value}")
