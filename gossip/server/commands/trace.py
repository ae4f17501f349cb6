"""Select and format events for `trace` and for programs that follow a node's events."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from time import localtime, strftime
from typing import Any

from gossip.common.presentation.phrases import escape_text, format_duration
from gossip.core import events
from gossip.core.text import format_count
from gossip.core.wire.address import Address
from gossip.server.commands import as_json, as_text

_LOCAL_NODE_EVENTS = (
    events.OwnStateSet,
    events.OwnEntryRefuted,
    events.ClockJumped,
    events.AdversarySet,
)  # these carry no address
_NAME_WIDTH = 18
_TITLES = {"member_blacklisted": "no longer a member", "member_forgiven": "member back"}

# Formatters, by released field name, for fields where "name value" would read badly.
_FIELD_FORMATTERS: Mapping[str, Callable[[Any], str]] = {
    "against": str,
    "bytes": lambda value: f"{value} bytes",
    "detail": str,
    "duration_ms": lambda value: f"{value} ms",
    "end": lambda value: "" if value == "closed" else f"ended by {str(value).replace('_', ' ')}",
    "failures": lambda value: f"failures in a row: {value}",
    "lines": lambda value: format_count(value, "line", "lines"),
    "member": lambda value: f"about {value}",
    "previous": lambda value: f"previously {value}",
    "purpose": lambda value: f"for {value}",
    "reason": str,
    "rejected": lambda value: (
        f"rejected {' '.join(f'{reason} {number}' for reason, number in value.items())}"
    ),
    "sample": lambda value: f'such as "{value}"',
    "source": lambda value: as_text.format_source(str(value)),
    "tags": as_text.format_tags,
    "taken": lambda value: f"{value} accepted",
}


def format_traced_event(
    event: events.Event, wall: float, address: Address, own: Address, *, json: bool = False
) -> str | None:
    """Format an event as a line of a trace, or return None if it does not concern `address`.

    `wall` is the event's Unix time, and `own` is the local node's address.
    """
    if not event_concerns(event, address, own):
        return None
    if json:
        return format_event_json(event, wall, own)
    return as_text.style_event_line(event, format_event_text(event, address, wall))


def is_published_event(event: events.Event) -> bool:
    """Return whether programs that follow the node receive this event.

    They receive refreshes, key changes, confirmations, and all events above debug level but those of pulls.
    """
    is_pull = isinstance(event, events.PullFinished | events.PullFailed)
    return isinstance(event, events.EntryRefreshed | events.KeyChanged | events.MemberConfirmed) or (
        event.level != "debug" and not is_pull
    )


def event_subject(event: events.Event, own: Address) -> Address:
    """Return the address that an event is about: its member, sender or peer, or else the local `own`."""
    values = as_text.event_fields(event)
    addresses = (values.get(name) for name in ("member", "sender", "peer"))
    return next((value for value in addresses if isinstance(value, Address)), own)


def event_concerns(event: events.Event, address: Address, own: Address) -> bool:
    """Return whether an event is about `address` or came from it. `own` is the local node's address."""
    if address == own and isinstance(event, _LOCAL_NODE_EVENTS):
        return True
    names = (address, str(address), events.format_relayed_source(address))
    return any(value in names for value in as_text.event_fields(event).values())


def format_event_text(event: events.Event, address: Address, wall: float) -> str:
    """Format an event for a trace of `address`: the local time, the event's name and its fields."""
    details = (_format_field(field, value, address) for field, value in as_text.event_fields(event).items())
    text = ", ".join(filter(None, details))
    clock = strftime("%H:%M:%S", localtime(wall))
    title = _TITLES.get(event.log_name, event.log_name.replace("_", " "))
    return f"{clock}  {title:{_NAME_WIDTH}}  {text}".rstrip()


def format_event_json(event: events.Event, wall: float, own: Address) -> str:
    """Format an event as one JSON object with the keys of the log. Fields that are None are omitted."""
    at = f"{datetime.fromtimestamp(wall, UTC):%Y-%m-%dT%H:%M:%S.%f}Z"
    head = {"ts": at, "level": events.get_log_level(event), "event": event.log_name, "node": str(own)}
    return as_json.encode_line(head | events.to_json_fields(event))


def _format_field(field: str, value: object, address: Address) -> str:
    """Format one field of an event. Return "" if it is empty or only repeats the traced address."""
    if value in (None, "") or value is False or value == {}:
        return ""
    if value in (address, str(address)):
        return "from the node itself" if field == "source" else ""
    if field.endswith("_s") and isinstance(value, int | float):
        return f"{field[:-2].replace('_', ' ')} {format_duration(value)}"
    if value is True:
        return field.replace("_", " ")
    if field in _FIELD_FORMATTERS:
        return escape_text(_FIELD_FORMATTERS[field](value))
    return escape_text(f"{field.replace('_', ' ')} {value}")
