"""TODO: split from gossip/web/replay.py."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from functools import cache
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final, NamedTuple, get_origin

import msgspec

from gossip.core.wire.address import try_parse_address
from gossip.log.catalogue import CATALOGUE
from gossip.log.event_docs import fields_of

FOREIGN: Final = "of other programs"
DAMAGED: Final = "damaged"
TOO_LONG: Final = "too long"
NO_NODE: Final = "about no node"

_CANONICAL_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", re.ASCII)
_NESTING_MAX: Final = 3  # JSON in JSON
_BRACES_MAX: Final = 8  # braces in a line before the event's own
_OBJECT_LINES_MAX: Final = 1000  # lines of one object
# What the page can't do without, where an event has it. Other fields may come with later versions.
_REQUIRED_FIELDS: Final = frozenset({"member", "peer", "sender", "setting", "state", "duration_ms"})
_REQUIRED_SOURCE: Final = ("hint_disproved", "source")
_Row = tuple[str, int | None, int, str, str, dict[str, str]]


class LogEvent(NamedTuple):
    """An event: its time as the page reads it, which has an order, and its line."""

    ts: str
    line: bytes


class _Head(msgspec.Struct):
    ts: str
    event: str
    node: str | None = None
    member: str | None = None
    peer: str | None = None
    setting: str | None = None


_decode_head = msgspec.json.Decoder(_Head).decode
_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def parse_log_events(lines: Iterable[bytes | None]) -> Iterator[LogEvent | str]:
    """Yield each event, or why a line has none; empty lines don't count. None is a line that was too long."""
    for line in _join_multiline_objects(lines):
        if line is None:
            yield TOO_LONG
        elif line and not line.isspace():
            yield _parse_line(line)


def _join_multiline_objects(lines: Iterable[bytes | None]) -> Iterator[bytes | None]:
    """Put objects together that have a line for each field."""
    parts, end = list[bytes](), b""
    for line in lines:
        if not parts:
            if line is not None and line.strip() == b"{":
                parts, end = [line], line.replace(b"{", b"}").rstrip()
            else:
                yield line
            continue
        parts.append(line or b"")
        if (line or b"").rstrip(b", \t") == end or len(parts) > _OBJECT_LINES_MAX:
            yield b" ".join(parts)
            parts = []
    if parts:
        yield b" ".join(parts)


def _parse_line(line: bytes, wrapped: int = 0) -> LogEvent | str:
    """Return the event of a line, or why there is none."""
    if b"event" not in line:
        return FOREIGN
    if line[:1] != b"{" or line[-1:] != b"}":
        return _parse_embedded(line, wrapped)
    try:
        head = _decode_head(line)
    except _DECODE_ERRORS:
        return _parse_wrapped(line, wrapped)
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


def _parse_embedded(line: bytes, wrapped: int) -> LogEvent | str:
    """Look for the event behind what another program has put before it."""
    if b'{""' in line:
        line = line.replace(b'""', b'"')
    end, begin = line.rfind(b"}") + 1, -1
    for _ in range(_BRACES_MAX):
        begin = line.find(b"{", begin + 1, end)
        if begin < 0:
            break
        found = _parse_line(line[begin:end], wrapped)
        if isinstance(found, LogEvent):
            return found
    return _rejection_reason(line)


def _parse_wrapped(line: bytes, wrapped: int) -> LogEvent | str:
    """Look for the event in the fields of an object that is none."""
    try:
        fields = msgspec.json.decode(line)
    except _DECODE_ERRORS:
        return _rejection_reason(line)
    if wrapped < _NESTING_MAX:
        for value in fields.values():
            inner = msgspec.json.encode(value) if isinstance(value, dict) else value
            if isinstance(inner, str):
                inner = inner.strip().encode("utf-8", "replace")
            if (
                isinstance(inner, bytes)
                and inner
                and not isinstance(found := _parse_line(inner, wrapped + 1), str)
            ):
                return found
    return FOREIGN


def _rejection_reason(line: bytes) -> str:
    return DAMAGED if b'"event":' in line and b'"node":' in line else FOREIGN


def normalize_timestamp(ts: str) -> str:
    """Return a time as our logs have it: in UTC, with six decimals. Without a zone it is UTC.

    Raise ValueError or OverflowError if it is none.
    """
    at = datetime.fromisoformat(ts)
    if _CANONICAL_TIME.fullmatch(ts):
        return ts
    at = at.astimezone(UTC).replace(tzinfo=None) if at.tzinfo else at
    return f"{at.isoformat(timespec='microseconds')}Z"


@cache
def _validator_for(event: str) -> Any:
    """Return what raises an error if a field has another type than the page expects."""
    if event == "picture":
        fields: list[Any] = [("runs", bool), ("rows", list[_Row]), ("strategy", str | None, None)]
    else:
        fields = [
            (name, _json_type(hint))
            if (name in _REQUIRED_FIELDS or (event, name) == _REQUIRED_SOURCE) and not is_optional
            else (name, _json_type(hint) | None, None)
            for name, hint, is_optional in fields_of(CATALOGUE[event].event)
        ]
    fields.sort(key=len)  # those that are needed come first
    return msgspec.json.Decoder(msgspec.defstruct(event, fields)).decode


def _json_type(hint: Any) -> Any:
    """Return the type that a field has in JSON."""
    if hint is object:
        return Any
    if hint in (int, float):
        return float  # programs for tables write 7 as 7.0
    if hint is bool:
        return bool
    return {tuple: list, dict: dict}.get(get_origin(hint), str)


EVENTS_MAX: Final = 200_000
_BYTES_MAX: Final = 100 << 20
_PRIOR_STATE_MAX: Final = 50_000  # liars invent members


class LogExcerpt:
    """Takes events in any order, and keeps the last ones. Its memory doesn't grow with the logs.

    begin: the time from which on all events are here, if earlier ones aren't.
    earlier, later: how many are left out.
    """

    def __init__(self, until: str = "", max_events: int = EVENTS_MAX) -> None:
        self._until, self._max_events, self._size = until, max_events, 0
        self._events: list[tuple[str, int, bytes]] = []  # a heap: the earliest comes first
        self._prior_state: dict[tuple[str | None, ...], LogEvent] = {}
        self._sequence = count()  # events of the same time stay in their order
        self.begin = ""
        self.earlier = self.later = 0

    def add(self, event: LogEvent) -> None:
        """Take an event, and leave out the earliest if there are too many."""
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
            head = _decode_head(line)  # a later line may take its place
            key = head.event, head.node, head.member or head.peer or head.setting
            known = self._prior_state.get(key)
            if known.ts <= ts if known else len(self._prior_state) < _PRIOR_STATE_MAX:
                self._prior_state[key] = LogEvent(ts, line)

    def render(self) -> tuple[bytes, int]:
        """Return the lines in the order of their time, each once, and how many came twice.

        What was known at the beginning comes first: of each kind of news the last.
        """
        lines = dict.fromkeys(line for _, _, line in sorted(self._events))
        known = [line for _, line in sorted(self._prior_state.values())]
        return b"\n".join([*known, *lines]), len(self._events) - len(lines)
