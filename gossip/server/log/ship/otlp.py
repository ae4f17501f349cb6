"""Encode log lines as an OTLP `ExportLogsServiceRequest`, and parse the reply. No I/O.

A request is built once, in the shape of OTLP's JSON encoding. For receivers that accept only Protocol
Buffers, `_FIELDS` maps each key to its field number and wire encoding in `opentelemetry-proto`.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from gossip.common.config.sinks import Sink
from gossip.server.log.ship.event_header import parse_event_header, parse_timestamp_ns
from gossip.version import __version__

JSON: Final = "application/json"
PROTOBUF: Final = "application/x-protobuf"
_SEVERITIES: Final = {"debug": 5, "info": 9, "warning": 13, "error": 17}
_INT64: Final = range(-(2**63), 2**63)
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5  # the wire types of Protocol Buffers
_FIELDS: Final[Mapping[str, tuple[int, int]]] = {
    "resourceLogs": (1, _BYTES),
    "resource": (1, _BYTES),
    "resource.attributes": (1, _BYTES),
    "scopeLogs": (2, _BYTES),
    "scope": (1, _BYTES),
    "name": (1, _BYTES),
    "logRecords": (2, _BYTES),
    "timeUnixNano": (1, _FIXED64),
    "severityNumber": (2, _VARINT),
    "severityText": (3, _BYTES),
    "body": (5, _BYTES),
    "logRecords.attributes": (6, _BYTES),
    "observedTimeUnixNano": (11, _FIXED64),
    "eventName": (12, _BYTES),
    "key": (1, _BYTES),
    "value": (2, _BYTES),
    "stringValue": (1, _BYTES),
    "boolValue": (2, _VARINT),
    "intValue": (3, _VARINT),
    "doubleValue": (4, _FIXED64),
    "arrayValue": (5, _BYTES),
    "kvlistValue": (6, _BYTES),
    "values": (1, _BYTES),
}
type _Message = dict[str, Any]


def encode_request(sink: Sink, hostname: str, lines: Sequence[bytes]) -> bytes:
    """Return an uncompressed request with one resource per node, in the encoding of the option `type`."""
    records: dict[str, list[_Message]] = {}
    for line in lines:
        records.setdefault(parse_event_header(line).node, []).append(_log_record(line))
    given = (attribute.partition(":") for attribute in sink.option_values("resource"))
    own = {name: value for name, _, value in given}
    resources = []
    for node, found in records.items():
        attributes = {
            "service.name": "gossipd",
            "service.version": __version__,
            "service.instance.id": node or None,
            "host.name": hostname.encode("utf-8", "replace").decode(),
            **own,
        }
        resources.append(
            {
                "resource": {"attributes": _key_values(attributes)},
                "scopeLogs": [{"scope": {"name": "gossipd"}, "logRecords": found}],
            }
        )
    request = {"resourceLogs": resources}
    return _to_protobuf(request) if sink.option("type") == PROTOBUF else msgspec.json.encode(request)


def _log_record(line: bytes) -> _Message:
    """Return a LogRecord whose body is the line, and whose attributes are the event's fields."""
    record: _Message = {"body": {"stringValue": line.rstrip(b"\n").decode("utf-8", "replace")}}
    head = parse_event_header(line)
    if (time_ns := parse_timestamp_ns(head.ts)) in range(1, _INT64.stop):
        record["timeUnixNano"] = record["observedTimeUnixNano"] = str(time_ns)
    if head.level in _SEVERITIES:
        record["severityNumber"] = _SEVERITIES[head.level]
        record["severityText"] = head.level
    if head.event:
        record["eventName"] = head.event
    try:
        fields = msgspec.json.decode(line, type=dict[str, Any])
        fields.pop("ts", None)
        fields.pop("level", None)
        if "status" in fields:
            # Datadog takes the level from the last attribute named `status` or `level`, and `dead` would be
            # debug. It would find `status` in a JSON body too, but ignores the body if there is a `msg`.
            fields |= {"level": head.level, "msg": f"{head.event}: {fields['status']}"}
        record["attributes"] = _key_values(fields)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        pass  # a damaged line is shipped as a body without attributes
    return record


def _key_values(fields: Mapping[str, Any]) -> list[_Message]:
    return [{"key": key, "value": _any_value(value)} for key, value in fields.items() if value is not None]


def _any_value(value: Any) -> _Message:
    """Return the AnyValue for a JSON value. OTLP's JSON encoding writes 64-bit integers as strings."""
    match value:
        case None:
            return {}
        case bool():
            return {"boolValue": value}
        case int() if value in _INT64:
            return {"intValue": str(value)}
        case float():
            return {"doubleValue": value}
        case list():
            return {"arrayValue": {"values": [_any_value(item) for item in value]}}
        case dict():
            return {"kvlistValue": {"values": _key_values(value)}}
        case _:
            return {"stringValue": str(value)}


def parse_partial_success(reply: Any) -> tuple[int, str]:
    """Return the number of rejected records and the message in the body of a 2xx response.

    `reply` is decoded JSON, or bytes for Protocol Buffers. If it reports nothing, or is not OTLP, the result
    is (0, "").
    """
    try:
        if isinstance(reply, bytes):
            fields = dict(_protobuf_fields(dict(_protobuf_fields(reply))[1]))
            return int(fields.get(1, 0)), fields.get(2, b"").decode("utf-8", "replace")
        part = reply.get("partialSuccess") or reply["partial_success"]  # some receivers use the .proto names
        rejected = part.get("rejectedLogRecords") or part.get("rejected_log_records") or 0
        return max(0, int(rejected)), str(part.get("errorMessage") or part.get("error_message") or "")
    except ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError:
        return 0, ""


def parse_status_message(body: bytes) -> str:
    """Return the message of the `google.rpc.Status` in an error response, or "" if there is none."""
    try:
        message = dict(_protobuf_fields(body)).get(2)
    except ValueError, IndexError:
        return ""
    return message.decode("utf-8", "replace") if isinstance(message, bytes) else ""


def _to_protobuf(message: _Message, parent: str = "") -> bytes:
    """Encode a message, which is the value of the key `parent`. A list is a repeated field."""
    parts = []
    for key, values in message.items():
        number, wire_type = _FIELDS.get(key) or _FIELDS[f"{parent}.{key}"]
        for value in values if isinstance(values, list) else [values]:
            parts.append(_varint(number << 3 | wire_type))
            if wire_type == _VARINT:
                parts.append(_varint(int(value) % 2**64))
            elif wire_type == _FIXED64:
                parts.append(
                    struct.pack("<d", value) if isinstance(value, float) else struct.pack("<Q", int(value))
                )
            else:
                data = value.encode() if isinstance(value, str) else _to_protobuf(value, key)
                parts += (_varint(len(data)), data)
    return b"".join(parts)


def _varint(number: int) -> bytes:
    """Encode a number that is not negative in groups of seven bits, lowest first."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the number at offset `at` and the offset after it. Raises IndexError or ValueError."""
    number = 0
    for index in range(10):
        number |= (data[at + index] & 0x7F) << 7 * index
        if data[at + index] < 0x80:
            return number, at + index + 1
    raise ValueError("a varint of more than 64 bits")


def _protobuf_fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and the value, an int or bytes, of each field. Raises IndexError or ValueError."""
    at = 0
    while at < len(data):
        tag, at = _read_varint(data, at)
        wire_type = tag & 7
        if wire_type in (_FIXED64, _FIXED32):
            at += 8 if wire_type == _FIXED64 else 4
            continue
        if wire_type not in (_VARINT, _BYTES):
            raise ValueError("not Protocol Buffers")
        value, at = _read_varint(data, at)
        if wire_type == _VARINT:
            yield tag >> 3, value
        else:
            yield tag >> 3, data[at : at + value]
            at += value
