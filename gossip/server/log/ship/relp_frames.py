"""Encode and parse the frames of RELP, rsyslog's Reliable Event Logging Protocol. No I/O.

A frame is `NUMBER COMMAND LENGTH DATA` and a newline; without data, the last space is omitted too. The client
numbers its commands from 1, and the server answers each with an `rsp` frame of the same number:

    1 open 52 relp_version=0…    ->
                                 <-    1 rsp 92 200 OK…
    2 syslog 9 <30>1 - …         ->
                                 <-    2 rsp 6 200 OK
    3 close 0                    ->
                                 <-    3 rsp 0
                                 <-    0 serverclose 0
"""

import re
from typing import Final, NamedTuple

DATA_BYTES_MAX: Final = 131_072  # the specification's limit; real answers have fewer than 200 bytes
_HEADER: Final = re.compile(rb"([0-9]{1,9}) ([A-Za-z]{1,32}) (?:([0-9]{1,9}) |0(?=\n))")
_PARTIAL_HEADER: Final = re.compile(rb"(?:[0-9]{1,9}(?: (?:[A-Za-z]{1,32}(?: [0-9]{0,9})?)?)?)?")
_NEWLINE: Final = ord("\n")


class Frame(NamedTuple):
    """A command, or the answer to the command with this number."""

    number: int
    command: bytes
    data: bytes = b""


class FrameError(ValueError):
    """The bytes are not RELP."""


def encode_frame(number: int, command: bytes, data: bytes = b"") -> bytes:
    if not data:
        return b"%d %b 0\n" % (number, command)
    return b"%d %b %d %b\n" % (number, command, len(data), data)


class FrameParser:
    """Splits a byte stream into frames. Between calls it keeps at most one frame, whose length is limited."""

    def __init__(self) -> None:
        self._unparsed = b""

    def feed(self, received: bytes) -> list[Frame]:
        """Return the frames that `received` completes. Raises FrameError as soon as no frame can follow."""
        stream = self._unparsed + received
        frames = []
        start = 0
        while header := _HEADER.match(stream, start):
            length = int(header[3] or 0)
            if length > DATA_BYTES_MAX:
                raise FrameError(f"a frame has {length} bytes")
            end = header.end() + length
            if end >= len(stream):
                break
            if stream[end] != _NEWLINE:
                raise FrameError("a frame is longer than its header says")
            frames.append(Frame(int(header[1]), header[2], stream[header.end() : end]))
            start = end + 1
        if not header and not _PARTIAL_HEADER.fullmatch(stream, start):
            raise FrameError(f"it begins with {stream[start : start + 24]!r}")
        self._unparsed = stream[start:]
        return frames
