"""Encode log lines in the formats that collectors expect: JSON lines, syslog and Loki. No I/O."""

from __future__ import annotations

import gzip
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

import msgspec

from gossip.config.sinks import FACILITIES, Sink

_SEVERITIES: Final = {"debug": 7, "info": 6, "warning": 4, "error": 3}  # RFC 5424, table 2
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_GZIP_LEVEL: Final = 1  # level 6 saves a fifth of the size, for three times the CPU


class EventHeader(msgspec.Struct):
    """The fields of a log line that shipping and rotation need."""

    ts: str = ""
    level: str = ""
    event: str = ""
    node: str = ""


_decode_header = msgspec.json.Decoder(EventHeader).decode


def parse_event_header(line: bytes) -> EventHeader:
    """Return a log line's time, level, event name and node; all are empty if the line is not an event."""
    try:
        return _decode_header(line)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # a damaged file
        return EventHeader()


def parse_timestamp_ns(ts: str) -> int:
    """Convert a line's `ts` to nanoseconds since the epoch; return 0 if it is missing or invalid."""
    try:
        return (datetime.fromisoformat(ts) - _EPOCH) // _MICROSECOND * 1000
    except (ValueError, TypeError):
        return 0


def encode_batch(
    sink: Sink, hostname: str, lines: Sequence[bytes], *, is_early: bool = False
) -> Sequence[bytes]:
    """Encode lines for a sink: one message per line for UDP, otherwise a single payload.

    `is_early` marks lines that are sent ahead of their order in the spool, which matters only to Loki.
    """
    if sink.kind.startswith("syslog"):
        messages = _encode_syslog(sink, hostname, lines)
        if sink.kind == "syslog+udp":
            return messages
        # Octet-counting framing (RFC 6587, 3.4.1): each message is prefixed with its length.
        return [b"".join(b"%d %b" % (len(message), message) for message in messages)]
    if sink.kind.startswith("loki"):
        return [_gzip(msgspec.json.encode(_loki_push(sink, lines, is_early)))]
    data = b"".join(lines)
    return [data if sink.kind == "tcp" or sink.option("gzip") == "no" else _gzip(data)]


def _encode_syslog(sink: Sink, hostname: str, lines: Sequence[bytes]) -> Sequence[bytes]:
    """Return one RFC 5424 message per line, with the JSON as its text and the event's name as MSGID."""
    facility = FACILITIES.index(sink.option("facility", "daemon"))
    app = sink.option("app", "gossipd")
    host = "".join(char for char in hostname if "!" <= char <= "~")[:255] or "-"
    messages = []
    for line in lines:
        head = parse_event_header(line)
        priority = facility * 8 + _SEVERITIES.get(head.level, 6)
        fields = f"<{priority}>1 {head.ts or '-'} {host} {app} - {head.event[:32] or '-'} - "
        messages.append(fields.encode("ascii", "replace") + line.rstrip(b"\n"))
    return messages


def _loki_push(sink: Sink, lines: Sequence[bytes], is_early: bool) -> dict[str, object]:
    """Return the body of a Loki push request, with each line's time as a string of nanoseconds.

    Loki rejects lines that are much older than the newest line of the same stream. So each node has its own
    streams, and so do lines that are sent early.
    """
    given = (label.partition(":") for label in sink.option_values("label"))
    labels = {name: value for name, _, value in given} or {"job": "gossipd"}
    values: dict[tuple[str, str], list[tuple[str, str]]] = {}
    for line in lines:
        head = parse_event_header(line)
        text = line.rstrip(b"\n").decode("ascii", "replace")
        values.setdefault((head.node, head.level or "info"), []).append(
            (str(parse_timestamp_ns(head.ts)), text)
        )
    streams: list[object] = []
    for (node, level), found in values.items():
        own: dict[str, str] = {"node": node} if node else {}
        own |= {**labels, "level": level}
        if is_early:
            own["early"] = "yes"
        streams.append({"stream": own, "values": found})
    return {"streams": streams}


def _gzip(data: bytes) -> bytes:
    return gzip.compress(data, _GZIP_LEVEL, mtime=0)
