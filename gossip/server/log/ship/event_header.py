"""Read the fields that every log line has, without decoding the rest."""

from datetime import UTC, datetime, timedelta
from typing import Final

import msgspec

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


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
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # a damaged file
        return EventHeader()


def parse_timestamp_ns(ts: str) -> int:
    """Convert a line's `ts` to nanoseconds since the epoch; return 0 if it is missing or invalid."""
    try:
        return (datetime.fromisoformat(ts) - _EPOCH) // _MICROSECOND * 1000
    except ValueError, TypeError:
        return 0
