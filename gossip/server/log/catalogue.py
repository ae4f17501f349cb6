"""The catalogue of all event classes, keyed by their names in the log."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from gossip.common.util.formatting import format_value
from gossip.common.util.program import program_command
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core import events as core_events
from gossip.core import fallback_events, problem_events
from gossip.core.events import Event
from gossip.core.settings import Level, Module
from gossip.server.log import daemon_events
from gossip.server.net.tls import events as tls_events


class EventSpec(NamedTuple):
    """How the events of one class are logged: name, module, level and repeat suppression."""

    event: type[Event]
    name: str
    module: Module
    level: Level
    repeats: tuple[str, ...]
    repeat_key: Callable[[Event], object] | None  # returns the subject; None if events are never suppressed
    content: Callable[[Event], object]  # equal for identical events; measured durations do not count
    member_field: str  # the attribute that holds a member's address, or ""
    is_routine: bool  # its `routine_key` method gives both the subject and the content; see `repeats.py`


def find_shadowed_fields(names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each name in `log.fields` that is also a field of some event."""
    for name in names:
        events = [spec.name for spec in CATALOGUE.values() if name in spec.event.__struct_encode_fields__]
        if events:
            yield (
                f"log.fields.{name}: events such as {events[0]} have a field of this name, and keep their "
                "own value; choose another name"
            )


def find_unknown_events(names: Iterable[str]) -> Iterator[str]:
    """Yield a one-line error message for each name in `log.leave_out` that is not an event."""
    for name in names:
        if name not in CATALOGUE:
            from gossip.server.log.event_topics import find_topic

            topic = find_topic(name)
            close = topic.events.split()[0] if topic else find_similar(name, CATALOGUE)
            hint = did_you_mean(close, f"`{program_command()} events` lists them")
            yield f"log.leave_out: there is no event {format_value(name)}; {hint}"


def _build_spec(event: type[Event]) -> EventSpec:
    """Build the spec of an event class. Its `repeats` may name fields by attribute or by log name."""
    attributes = dict(zip(event.__struct_encode_fields__, event.__struct_fields__, strict=True))
    log_names = {attribute: name for name, attribute in attributes.items()}
    repeats = tuple(name if name in attributes else log_names[name] for name in event.repeats)
    member_fields = (attributes[name] for name in ("member", "peer", "sender") if name in attributes)
    compared = [name for name in event.__struct_fields__ if not name.endswith(("_ms", "_s"))]
    routine_key = getattr(event, "routine_key", None)
    return EventSpec(
        event=event,
        name=event.log_name,
        module=event.module,
        level=event.level,
        repeats=repeats,
        repeat_key=routine_key or (attrgetter(*(attributes[name] for name in repeats)) if repeats else None),
        content=routine_key or attrgetter("log_name", *compared),
        member_field=next(member_fields, ""),
        is_routine=routine_key is not None,
    )


def _declared_events() -> Iterator[type[Event]]:
    """Yield every event class in source order, regardless of which module was imported first."""
    for module in (core_events, fallback_events, problem_events, daemon_events, tls_events):
        for each in vars(module).values():
            is_event = isinstance(each, type) and issubclass(each, Event) and each is not Event
            if is_event and each.__module__ == module.__name__:
                yield each


CATALOGUE: Final[Mapping[str, EventSpec]] = {spec.name: spec for spec in map(_build_spec, _declared_events())}
