"""Encode log lines in the formats that collectors expect: JSON lines, syslog, Loki and OTLP. No I/O."""

import gzip
import time
from collections.abc import Sequence
from typing import Final, NamedTuple, assert_never

import msgspec

from gossip.common.config.sinks import FACILITIES, Sink
from gossip.core.sink_schemes import SinkFormat
from gossip.server.log.ship import otlp
from gossip.server.log.ship.event_header import parse_event_header, parse_timestamp_ns

_SEVERITIES: Final = {"debug": 7, "info": 6, "warning": 4, "error": 3}  # RFC 5424, table 2
_GZIP_LEVEL: Final = 1  # level 6 saves a fifth of the size, for three times the CPU
# These come from a busy or blocked collector (260 is Loki's) or a gateway, never from an event's content.
_RETRYABLE_STATUSES: Final = frozenset({260, 429, 502, 503, 504})


class HttpApi(NamedTuple):
    """How a format is posted."""

    content_type: str
    retryable_statuses: frozenset[int] = _RETRYABLE_STATUSES


def describe_http_api(sink_format: SinkFormat) -> HttpApi:
    """Return how a format is posted. A `match` instead of a mapping lets mypy find a missing format."""
    match sink_format:
        case "json":
            return HttpApi("application/x-ndjson")
        case "syslog":
            return HttpApi("text/plain")
        case "loki":
            return HttpApi("application/json")
        case "otlp":  # it also retries a request that gets no response
            return HttpApi(otlp.JSON, _RETRYABLE_STATUSES | {0, 408})
        case _:
            assert_never(sink_format)


def encode_batch(
    sink: Sink, hostname: str, lines: Sequence[bytes], *, is_early: bool = False
) -> Sequence[bytes]:
    """Encode lines for a sink: one message per line for datagrams and RELP, otherwise a single payload.

    `is_early` marks lines that are sent ahead of their order in the spool, which matters only to Loki.
    """
    match sink.format:
        case "syslog":
            return _frame_syslog(sink, hostname, lines)
        case "loki":
            data = msgspec.json.encode(_loki_push(sink, lines, is_early))
        case "otlp":
            data = otlp.encode_request(sink, hostname, lines)
        case "json":
            data = b"".join(lines)
        case _:
            assert_never(sink.format)
    if sink.is_http and sink.option("gzip") != "no":
        data = gzip.compress(data, _GZIP_LEVEL, mtime=0)
    return [data]


def _frame_syslog(sink: Sink, hostname: str, lines: Sequence[bytes]) -> Sequence[bytes]:
    """Return syslog messages in the form that the sink's transport needs."""
    if sink.scheme.transport == "unix":
        return _encode_local_syslog(sink, lines)
    messages = _encode_syslog(sink, hostname, lines)
    if sink.scheme.transport in ("udp", "relp"):
        return messages
    default = "octet-counting" if sink.is_tls else "newline"  # RFC 5425 prescribes the former for TLS
    if sink.option("framing", default) == "newline":  # RFC 6587, 3.4.2; JSON escapes every newline of its own
        return [b"".join(message + b"\n" for message in messages)]
    # Octet-counting framing (RFC 6587, 3.4.1): each message is prefixed with its length.
    return [b"".join(b"%d %b" % (len(message), message) for message in messages)]


def _encode_syslog(sink: Sink, hostname: str, lines: Sequence[bytes]) -> Sequence[bytes]:
    """Return one RFC 5424 message per line, with the JSON as its text and the event's name as MSGID."""
    app = sink.option("app", "gossipd")
    host = "".join(char for char in hostname if "!" <= char <= "~")[:255] or "-"
    messages = []
    for line in lines:
        head = parse_event_header(line)
        fields = (
            f"<{_priority(sink, head.level)}>1 {head.ts or '-'} {host} {app} - {head.event[:32] or '-'} - "
        )
        messages.append(fields.encode("ascii", "replace") + line.rstrip(b"\n"))
    return messages


def _encode_local_syslog(sink: Sink, lines: Sequence[bytes]) -> Sequence[bytes]:
    """Return one message per line as syslog(3) writes it. journald does not parse RFC 5424 on /dev/log."""
    app = sink.option("app", "gossipd")
    messages = []
    for line in lines:
        head = parse_event_header(line)
        local_time = time.ctime(parse_timestamp_ns(head.ts) // 10**9 or None)[4:19]  # Dec  6 09:23:48
        fields = f"<{_priority(sink, head.level)}>{local_time} {app}: "
        messages.append(fields.encode("ascii") + line.rstrip(b"\n"))
    return messages


def _priority(sink: Sink, level: str) -> int:
    """Return the syslog priority, which combines the sink's facility and the severity of `level`."""
    return FACILITIES.index(sink.option("facility", "daemon")) * 8 + _SEVERITIES.get(level, 6)


def _loki_push(sink: Sink, lines: Sequence[bytes], is_early: bool) -> dict[str, object]:
    """Return the body of a Loki push request, with each line's time as a string of nanoseconds.

    Loki rejects lines that are much older than the newest line of the same stream. So each node has its own
    streams, and so do lines that are sent early.
    """
    given = (label.partition(":") for label in sink.option_values("label"))
    labels = {"job": "gossipd"} | {name: value for name, _, value in given}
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
