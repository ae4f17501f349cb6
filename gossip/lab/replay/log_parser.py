"""Extract gossipd's events from log files, and select an excerpt that a browser can replay.

Events may be mixed with other programs' lines, prefixed (journalctl, Docker), nested in a log shipper's
JSON, quoted as CSV, or pretty-printed. Every event is checked against the field types that the page expects.
"""

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from functools import cache
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final, NamedTuple, get_origin

import msgspec

from gossip.core.wire.address import try_parse_address
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.event_docs import fields_of

FOREIGN: Final = "from other programs"
DAMAGED: Final = "damaged"
TOO_LONG: Final = "too long"
NO_NODE: Final = "without a node address"

_CANONICAL_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", re.ASCII)
_NESTING_MAX: Final = 3  # levels of JSON within JSON
_BRACES_MAX: Final = 8  # opening braces tried as the start of an event
_OBJECT_LINES_MAX: Final = 1000  # of one pretty-printed object
# Fields that the page needs in every event that defines them. All others are optional, because other versions
# may lack them.
_REQUIRED_FIELDS: Final = frozenset({"member", "peer", "sender", "setting", "state", "duration_ms"})
_REQUIRED_SOURCE: Final = ("hint_disproved", "source")
_Row = tuple[str, int | None, int, str, str, dict[str, str]]


class LogEvent(NamedTuple):
    """An event as one JSON `line`. `ts` is its normalised timestamp, which sorts chronologically as text."""

    ts: str
    line: bytes


class _Head(msgspec.Struct):
    """The fields that identify an event and its subject."""

    ts: str
    event: str
    node: str | None = None
    member: str | None = None
    peer: str | None = None
    setting: str | None = None


_decode_head = msgspec.json.Decoder(_Head).decode
_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def parse_log_events(lines: Iterable[bytes | None]) -> Iterator[LogEvent | str]:
    """Yield a LogEvent for each line, or the reason for skipping it: FOREIGN, DAMAGED, TOO_LONG or NO_NODE.

    None in `lines` stands for a line that was too long to read. Blank lines yield nothing.
    """
    for line in _join_multiline_objects(lines):
        if line is None:
            yield TOO_LONG
        elif line and not line.isspace():
            yield _parse_line(line)


def _join_multiline_objects(lines: Iterable[bytes | None]) -> Iterator[bytes | None]:
    """Join each pretty-printed JSON object into one line, and pass all other lines through."""
    parts = list[bytes]()
    end = b""
    for line in lines:
        if not parts:
            if line is not None and line.strip() == b"{":
                parts = [line]
                end = line.replace(b"{", b"}").rstrip()
            else:
                yield line
            continue
        parts.append(line or b"")
        if (line or b"").rstrip(b", \t") == end or len(parts) > _OBJECT_LINES_MAX:
            yield b" ".join(parts)
            parts = []
    if parts:
        yield b" ".join(parts)


def _parse_line(line: bytes, depth: int = 0) -> LogEvent | str:
    """Return the event in a line, or why it has none. `depth` counts the enclosing JSON objects."""
    if b"event" not in line:
        return FOREIGN
    if line[:1] != b"{" or line[-1:] != b"}":
        return _parse_embedded(line, depth)
    try:
        head = _decode_head(line)
    except _DECODE_ERRORS:
        return _parse_wrapped(line, depth)
    if head.event not in CATALOGUE and head.event != "picture":
        return FOREIGN
    if head.node is None:
        return NO_NODE
    try:
        _validator_for(head.event)(line)
        ts = normalize_timestamp(head.ts)
        if ts != head.ts:
            line = msgspec.json.encode(msgspec.json.decode(line) | {"ts": ts})
    except (*_DECODE_ERRORS, ValueError, OverflowError):
        return DAMAGED
    if try_parse_address(head.node) is None:
        return DAMAGED
    return LogEvent(ts, line)


def _parse_embedded(line: bytes, depth: int) -> LogEvent | str:
    """Parse a line in which the event is surrounded by other text, or quoted as CSV."""
    if b'{""' in line:
        line = line.replace(b'""', b'"')
    end = line.rfind(b"}") + 1
    begin = -1
    for _ in range(_BRACES_MAX):
        begin = line.find(b"{", begin + 1, end)
        if begin < 0:
            break
        found = _parse_line(line[begin:end], depth)
        if isinstance(found, LogEvent):
            return found
    return _rejection_reason(line)


def _parse_wrapped(line: bytes, depth: int) -> LogEvent | str:
    """Parse a JSON object that is not an event itself, but may have one in a field."""
    try:
        fields = msgspec.json.decode(line)
    except _DECODE_ERRORS:
        return _rejection_reason(line)
    if depth < _NESTING_MAX:
        for value in fields.values():
            inner = msgspec.json.encode(value) if isinstance(value, dict) else value
            if isinstance(inner, str):
                inner = inner.strip().encode("utf-8", "replace")
            if isinstance(inner, bytes) and isinstance(found := _parse_line(inner, depth + 1), LogEvent):
                return found
    return FOREIGN


def _rejection_reason(line: bytes) -> str:
    """Return DAMAGED if an unparsable line looks like one of our events, else FOREIGN."""
    return DAMAGED if b'"event":' in line and b'"node":' in line else FOREIGN


def normalize_timestamp(ts: str) -> str:
    """Convert an ISO 8601 time to the log's format: UTC with six decimals. A time without a zone is UTC.

    Raises ValueError or OverflowError if `ts` is invalid.
    """
    at = datetime.fromisoformat(ts)
    if _CANONICAL_TIME.fullmatch(ts):
        return ts
    at = at.astimezone(UTC).replace(tzinfo=None) if at.tzinfo else at
    return f"{at.isoformat(timespec='microseconds')}Z"


@cache
def _validator_for(event: str) -> Any:
    """Return a decoder for `event` that raises if a required field is missing or a type is wrong."""
    if event == "picture":
        fields: list[Any] = [("runs", bool), ("rows", list[_Row]), ("strategy", str | None, None)]
    else:
        fields = [
            (name, _json_type(hint))
            if (name in _REQUIRED_FIELDS or (event, name) == _REQUIRED_SOURCE) and not is_optional
            else (name, _json_type(hint) | None, None)
            for name, hint, is_optional in fields_of(CATALOGUE[event].event)
        ]
    fields.sort(key=len)  # required fields must come first
    return msgspec.json.Decoder(msgspec.defstruct(event, fields)).decode


def _json_type(hint: Any) -> Any:
    """Return the type that a field with this annotation has in JSON."""
    if hint is object:
        return Any
    if hint in (int, float):
        return float  # spreadsheets write 7 as 7.0
    if hint is bool:
        return bool
    return {tuple: list, dict: dict}.get(get_origin(hint), str)


EVENTS_MAX: Final = 200_000
_BYTES_MAX: Final = 100 << 20
_PRIOR_STATE_MAX: Final = 50_000  # malicious members can invent any number of subjects


class LogExcerpt:
    """Keep the latest events up to the time `until`, in bounded memory. Events may be added in any order.

    Attributes:
        begin: The time from which the excerpt is complete, or "" if no early event was dropped.
        earlier: How many events were dropped from the start.
        later: How many events were after `until`.
    """

    def __init__(self, until: str = "", max_events: int = EVENTS_MAX) -> None:
        self._until = until
        self._max_events = max_events
        self._size = 0
        self._events: list[tuple[str, int, bytes]] = []  # a min-heap by time
        self._prior_state: dict[tuple[str | None, ...], LogEvent] = {}
        self._sequence = count()  # keeps the order of events with equal timestamps
        self.begin = ""
        self.earlier = self.later = 0

    def add(self, event: LogEvent) -> None:
        """Add an event, and drop the earliest events if the excerpt is too large."""
        if self._until and event.ts > self._until:
            self.later += 1
            return
        heappush(self._events, (event.ts, next(self._sequence), event.line))
        self._size += len(event.line)
        while self._events and (
            len(self._events) > self._max_events or self._size > _BYTES_MAX or self._events[0][0] < self.begin
        ):
            ts, _, line = heappop(self._events)
            self._size -= len(line)
            self.earlier += 1
            self.begin = max(self.begin, self._events[0][0] if self._events else ts)
            head = _decode_head(line)  # keep the latest dropped event for each key
            key = head.event, head.node, head.member or head.peer or head.setting
            known = self._prior_state.get(key)
            has_room = known is None and len(self._prior_state) < _PRIOR_STATE_MAX
            if has_room or (known is not None and known.ts <= ts):
                self._prior_state[key] = LogEvent(ts, line)

    def render(self) -> tuple[bytes, int]:
        """Return the lines in chronological order without duplicates, and the number of duplicates.

        The latest dropped event of each type, node and subject comes first, to establish the state at
        `begin`.
        """
        lines = dict.fromkeys(line for _, _, line in sorted(self._events))
        known = [line for _, line in sorted(self._prior_state.values())]
        return b"\n".join([*known, *lines]), len(self._events) - len(lines)
