"""Render each event as one JSON object on a line of its own.

`NodeLog.processors` turns an event into a line. It is a plain list of structlog processors, so this is all it
takes to add a key to every line:

    def add_host(logger, level, event_dict):
        return event_dict | {"host": HOST}

Insert the processor before the renderer, which comes last, and add the key to the schema
(`tools/reference/event_schema.py`).

- A line is printable ASCII whatever a peer sent, so it cannot forge other lines or control a terminal.
- structlog's global configuration is not used, because the demo runs many nodes in one process.
- Repeats and floods are rate-limited, and counted (`repeats.py`).
- The text of a user event or query is withheld, but two queries with different texts are no repeats.
- An event that no destination wants costs one dictionary lookup and uses no line number.
"""

import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from math import inf
from typing import Any

import gevent
import msgspec
import structlog
from structlog.typing import EventDict, Processor

from gossip.common.config.sinks import Sink, list_sinks, parse_sink
from gossip.common.util.terminal import json_escape
from gossip.core.events import Event, MemberRetired, UserCommand, get_log_level, to_json_fields
from gossip.core.settings import LEVELS, Level, LogSettings, parse_log_levels
from gossip.core.text import replace_surrogates
from gossip.core.user_messages import withhold_text
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.repeats import RepeatLimiter
from gossip.server.log.sink_levels import VERBOSE_MARK
from gossip.server.log.writer import LineSink

_EVENT_KEY = "_event"  # holds the Event object until `add_fields`; no static field can have this name


def create_event_log(
    writer: LineSink | None, settings: LogSettings, *, has_destination: bool = True
) -> EventLog:
    """Return an EventLog that writes to `writer`, configured from the [log] settings."""
    log = EventLog(writer, settings.level)
    log.apply_settings(settings, has_destination=has_destination)
    return log


def _find_audit_level(levels: Sequence[str]) -> Level:
    """Return the lowest level for `user_command`. It ignores `log.level`, which would end the audit trail."""
    return parse_log_levels(UserCommand.level, levels)[UserCommand.module]


def list_audit_sinks(log: LogSettings) -> set[str]:
    """Return the names of the destinations that receive `user_command`."""
    if UserCommand.log_name in log.leave_out:
        return set()
    sinks = [sink for _, sink in list_sinks(log)] or [Sink("stdout")]
    admitting = LEVELS[: LEVELS.index(UserCommand.level) + 1]
    return {sink.name for sink in sinks if (sink.level or _find_audit_level(log.levels)) in admitting}


class EventLog:
    """The logs of all nodes in a process. They share levels and one writer; without a writer nothing is
    logged.

    `sampling` is `(window_s, burst, max_keys)` for each node's RepeatLimiter. The default suppresses nothing.
    Events that are logged only for the sake of a sink's own level are marked for the LogRouter.
    """

    def __init__(self, writer: LineSink | None, level: str) -> None:
        """Set the writer's `render_dropped`; raise ValueError for an unknown level."""
        self.writer = writer
        self.sampling = 0.0, 1, 1
        self.fields: Mapping[str, str] = {}  # added to every line
        self.boot_id = f"{time.time_ns() // 1_000_000:x}{os.urandom(2).hex()}"  # different after every start
        self.enabled: dict[type, EventSpec | None] = {}
        self._min_levels: dict[type, int] = {}  # by event class, as an index into LEVELS
        self._min_sink_level = len(LEVELS)
        self._has_destination = writer is not None
        self._left_out: Sequence[str] = ()
        self._nodes: dict[str, NodeLog] = {}
        self._drop_reports = 0
        self.set_levels(level)
        if writer is not None:
            writer.render_dropped = self._render_dropped

    def set_levels(self, level: str, levels: Sequence[str] = ()) -> None:
        """Apply a default level and `MODULE=LEVEL` overrides. If one is invalid, raise ValueError and keep
        all.
        """
        by_module = parse_log_levels(level, levels)
        for spec in CATALOGUE.values():
            min_level = _find_audit_level(levels) if spec.event is UserCommand else by_module[spec.module]
            self._min_levels[spec.event] = LEVELS.index(min_level)
            is_on = self._has_destination and self.is_logged(spec, spec.level)
            self.enabled[spec.event] = spec if is_on and spec.name not in self._left_out else None

    def is_logged(self, spec: EventSpec, level: Level) -> bool:
        """Return whether the module's level, or the level of any sink, admits an event."""
        return LEVELS.index(level) >= min(self._min_levels[spec.event], self._min_sink_level)

    def is_verbose(self, spec: EventSpec, level: Level) -> bool:
        """Return whether an event is logged only because of the level of a sink."""
        return self._min_sink_level <= LEVELS.index(level) < self._min_levels[spec.event]

    def bind(self, node: str) -> NodeLog:
        """Return the log of the node with this address, creating it on first use."""
        if node not in self._nodes:
            self._nodes[node] = NodeLog(node, self)
        return self._nodes[node]

    def apply_settings(self, settings: LogSettings, *, has_destination: bool = True) -> None:
        """Apply new levels, fields, omitted events and repeat limits.

        `has_destination` is false while the writer discards all lines. No event is then rendered.
        """
        self._has_destination = has_destination and self.writer is not None
        sink_levels = [LEVELS.index(sink.level) for sink in map(parse_sink, settings.sinks) if sink.level]
        self._min_sink_level = min(sink_levels, default=len(LEVELS))
        self.fields = settings.fields
        for node in self._nodes.values():
            node.set_fields(settings.fields)
        self._left_out = settings.leave_out
        self.set_levels(settings.level, settings.levels)
        sampling = settings.repeat_window_s, settings.repeat_burst, settings.repeat_max_keys
        if self.sampling != sampling:
            self.sampling = sampling
            for node in self._nodes.values():
                node.set_repeat_limits(sampling)

    def close(self) -> None:
        """Write the counts of all suppressed repeats. Call this before closing the writer."""
        for node in self._nodes.values():
            node.flush()

    def _render_dropped(self, count: int) -> bytes:
        """Render an `events_dropped` line, which names a node only if the process has exactly one.

        The line uses no node's line number, because only the destination that missed lines receives it.
        """
        self._drop_reports += 1
        line: dict[str, object] = {
            "ts": format_timestamp(time.time_ns()),
            "level": "warning",
            "event": "events_dropped",
        }
        if len(self._nodes) == 1:
            line["node"] = next(iter(self._nodes))
        line["id"] = f"*/{self.boot_id}/{self._drop_reports}"
        return encode_line({**line, **self.fields, "count": count})


class NodeLog:
    """The log of one node: filters events by level, suppresses repeats and numbers the lines."""

    def __init__(self, node: str, log: EventLog) -> None:
        self.processors: list[Processor] = [
            self._add_id,
            self._add_names,
            add_time,
            structlog.processors.add_log_level,
            add_fields,
            structlog.processors.JSONRenderer(serializer=encode_line),
        ]
        self._output = _SinkLogger(log.writer)
        logger = structlog.wrap_logger(
            self._output,
            self.processors,
            # `emit` filters by level, before it counts an event as a repeat.
            wrapper_class=structlog.BoundLogger,
            context_class=dict,
        )
        # These keys come first in every line, in this order; the processors fill in the missing values.
        self._without_fields: structlog.BoundLogger = logger.bind(
            ts=None, level=None, event=None, node=node, id=None
        )
        self.set_fields(log.fields)
        self._limiter = RepeatLimiter(self._write, *log.sampling)
        self._log = log
        self._enabled = log.enabled
        self._id_prefix = f"{node}/{log.boot_id}/"
        self._own: Address | None = None
        self._name_of: Callable[[Address], str] = str
        self._line_number = 0
        self._timer: Any = None

    def emit(self, event: Event) -> None:
        """Log an event without blocking; raise KeyError if its class is not in the catalogue."""
        spec = self._enabled[type(event)]
        if spec is None:
            return
        if event.lower and not self._log.is_logged(spec, get_log_level(event)):
            return
        if spec.repeat_key is None:
            self._write(spec, event)
            return
        now = time.monotonic()
        if not self._limiter.offer(spec, event, now):
            self._start_timer(now)

    def set_repeat_limits(self, sampling: tuple[float, int, int]) -> None:
        """Write the pending counts of repeats, and start afresh with other limits."""
        self.flush()
        self._limiter = RepeatLimiter(self._write, *sampling)

    def set_fields(self, fields: Mapping[str, str]) -> None:
        """Replace the static fields of all later lines."""
        self._logger = self._without_fields.bind(**fields)

    def set_name_lookup(self, own: Address, name_of: Callable[[Address], str]) -> None:
        """From now on, add `node_name` (of `own`) and `member_name` to lines, as `name_of` returns them."""
        self._own = own
        self._name_of = name_of

    def flush(self) -> None:
        """Write the counts of all suppressed repeats now, and stop the timer."""
        if self._timer is not None:
            self._timer.stop()
            self._timer = None
        self._limiter.end_windows(inf)

    def _write(self, spec: EventSpec, event: Event, repeated: int | None = None) -> None:
        level = get_log_level(event)
        self._output.is_verbose = self._log.is_verbose(spec, level)
        getattr(self._logger, level)(spec.name, _event=withhold_text(event), repeated=repeated)

    def _add_id(self, _: object, __: str, event_dict: EventDict) -> EventDict:
        """Processor: give the line its `id`, with the next line number."""
        self._line_number += 1
        event_dict["id"] = f"{self._id_prefix}{self._line_number}"
        return event_dict

    def _add_names(self, _: object, __: str, event_dict: EventDict) -> EventDict:
        """Processor: add `node_name` and `member_name` if the names are known."""
        if self._own is not None:
            member_field = CATALOGUE[event_dict["event"]].member_field
            if name := self._name_of(self._own):
                event_dict["node_name"] = name
            if member_field and (name := self._name_of(getattr(event_dict[_EVENT_KEY], member_field))):
                event_dict["member_name"] = name
            elif isinstance(event := event_dict[_EVENT_KEY], MemberRetired) and event.name:
                event_dict["member_name"] = event.name  # the node has just forgotten the host
        return event_dict

    def _start_timer(self, now: float) -> None:
        """Schedule the next summary of repeats, unless a timer is running or nothing is suppressed."""
        if self._timer is None and (end := self._limiter.next_window_end()) is not None:
            self._timer = gevent.get_hub().loop.timer(max(0.0, end - now))
            self._timer.start(self._on_timer)  # an exception in the callback is logged as `hub_error`

    def _on_timer(self) -> None:
        self._timer = None
        now = time.monotonic()
        self._limiter.end_windows(now)
        self._start_timer(now)


class _SinkLogger:
    """The logger that structlog wraps: passes each rendered line to a LineSink, whatever its level."""

    def __init__(self, sink: LineSink | None) -> None:
        self._sink = sink
        self.is_verbose = False  # the next line is only for sinks with a level of their own

    def write(self, line: bytes) -> None:
        if self._sink is not None:
            self._sink.write(VERBOSE_MARK + line if self.is_verbose else line)

    debug = info = warning = error = write


def add_time(_: object, __: str, event_dict: EventDict) -> EventDict:
    """Processor: set `ts` to the current time."""
    event_dict["ts"] = format_timestamp(time.time_ns())
    return event_dict


def add_fields(_: object, __: str, event_dict: EventDict) -> EventDict:
    """Processor: replace the Event object with its JSON fields, omitting those that are None."""
    event = event_dict.pop(_EVENT_KEY)
    repeated = event_dict.pop("repeated")
    event_dict.update(to_json_fields(event))
    if repeated is not None:
        event_dict["repeated"] = repeated  # reinserted to make it the last key
    return event_dict


_NOT_PRINTABLE = re.compile(r"[^\x20-\x7e]")
_encode = msgspec.json.Encoder().encode


def encode_line(event_dict: Mapping[str, object], **_json_options: object) -> bytes:
    """Return one line of JSON in printable ASCII, with its newline. This is the JSONRenderer's serializer."""
    try:
        data = _encode(event_dict)
    except UnicodeEncodeError:
        data = _encode(replace_surrogates(event_dict, "\ufffd"))
    if not data.isascii() or b"\x7f" in data:
        data = _NOT_PRINTABLE.sub(lambda found: json_escape(found[0]), data.decode()).encode("ascii")
    return data + b"\n"


def format_timestamp(ns: int) -> str:
    """Format nanoseconds since the epoch as ISO 8601 in UTC, always with six decimals."""
    seconds, rest = divmod(ns, 1_000_000_000)
    return f"{_format_second(seconds)}.{rest // 1000:06d}Z"


@lru_cache(maxsize=2)
def _format_second(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"
