"""TODO: split from gossip/core/wire/legacy_table.py."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class ReplyEnd(StrEnum):
    CLOSED = "closed"
    ENOUGH = "enough"
    QUIET = "quiet"
    TIMEOUT = "timeout"
    RESET = "reset"
    MAX_BYTES = "max_bytes"
    MAX_LINES = "max_lines"


# The table was cut short, so an unfinished last line is no fault of the peer's.
TRUNCATING_ENDS = frozenset({ReplyEnd.TIMEOUT, ReplyEnd.RESET, ReplyEnd.MAX_BYTES, ReplyEnd.MAX_LINES})


class RawReply(NamedTuple):
    data: bytes
    end: ReplyEnd


class RequestFailure(NamedTuple):
    """A pull that ended before a whole line was read."""

    reason: str
    received: int = 0  # bytes
    is_local: bool = False  # the fault is this machine's (out of descriptors or ports), not the peer's
    detail: str | None = None  # more about the reason, for a person to read


class ReplyReader:
    """Collects the chunks of an answer, and tells when it has ended.

    It ends with a line that begins with `enough`, if that is given. The first line is not looked at.
    """

    def __init__(self, max_bytes: int, max_lines: int, stop_prefix: bytes = b"") -> None:
        self._stop_marker = b"\n" + stop_prefix if stop_prefix else b""
        self._search_from = 0  # where to look for it: an answer may come byte by byte
        self._max_bytes = max_bytes
        self._max_lines = max_lines
        self._buffer = bytearray()
        self._lines = 0

    @property
    def size(self) -> int:
        return len(self._buffer)

    @property
    def has_line(self) -> bool:
        """Whether a whole line was read. A connection that breaks before that is a failed pull."""
        return self._lines > 0

    def feed(self, chunk: bytes) -> ReplyEnd | None:
        """Add a chunk. Return why the table ended, or None if there is more to read.

        Bytes after the end are dropped, so the result is the same however the bytes were split into chunks.
        """
        seen = len(self._buffer)
        self._buffer += chunk
        del self._buffer[self._max_bytes :]
        end = None
        if self._stop_marker:
            at = self._buffer.find(self._stop_marker, self._search_from)
            line_end = self._buffer.find(b"\n", max(at + 1, seen)) if at >= 0 else -1
            if line_end >= 0:
                del self._buffer[line_end + 1 :]
                end = ReplyEnd.ENOUGH
            self._search_from = at if at >= 0 else max(0, len(self._buffer) - len(self._stop_marker))
        lines = self._lines + self._buffer.count(b"\n", seen)
        if lines >= self._max_lines:
            self._cut_after_line(self._max_lines - self._lines, seen)
            lines, end = self._max_lines, ReplyEnd.MAX_LINES
        self._lines = lines
        if end is None and len(self._buffer) >= self._max_bytes:
            return ReplyEnd.MAX_BYTES
        return end

    def to_reply(self, end: ReplyEnd) -> RawReply:
        return RawReply(bytes(self._buffer), end)

    def _cut_after_line(self, count: int, start: int) -> None:
        at = start
        for _ in range(count):
            at = self._buffer.index(b"\n", at) + 1
        del self._buffer[at:]
