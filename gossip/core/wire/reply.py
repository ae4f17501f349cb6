"""Read a peer's reply incrementally, within limits on its size and number of lines."""

from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from typing import NamedTuple

from gossip.core.wire.binding import Binding


class ReplyEnd(StrEnum):
    """Why reading a reply stopped. ENOUGH: the wanted line arrived. QUIET: the peer paused too long."""

    CLOSED = "closed"
    ENOUGH = "enough"
    QUIET = "quiet"
    TIMEOUT = "timeout"
    RESET = "reset"
    MAX_BYTES = "max_bytes"
    MAX_LINES = "max_lines"


# After these, an incomplete last line is not the peer's fault.
TRUNCATING_ENDS = frozenset({ReplyEnd.TIMEOUT, ReplyEnd.RESET, ReplyEnd.MAX_BYTES, ReplyEnd.MAX_LINES})
_REJECTIONS = ("refused", "unreachable", "eacces", "eperm")  # by the peer's kernel, a router or a firewall


@dataclass(frozen=True, slots=True)
class RawReply:
    """The unparsed bytes of a reply, and why reading stopped."""

    data: bytes
    end: ReplyEnd
    connect_s: float = field(default=inf, compare=False)  # how long the TCP handshake took, if measured
    binding: Binding | None = field(default=None, compare=False)  # of its certificate; None in plain text


class RequestFailure(NamedTuple):
    """A request that failed before a whole line was read."""

    reason: str
    received: int = 0  # bytes
    is_local: bool = False  # this host ran out of descriptors or ports; the peer is not at fault
    detail: str | None = None  # an explanation for the operator
    is_shed: bool = False  # the peer's listener declined the connection because it is overloaded
    is_connect_timeout: bool = False  # not even the TCP handshake, which needs only the kernel, completed

    @property
    def has_connected(self) -> bool:
        """Whether the peer's host accepted the connection."""
        return not self.is_connect_timeout and self.reason not in _REJECTIONS


def is_foreign_reply(reason: str) -> bool:
    """Return whether a request failed because a node of another cluster or with other credentials replied."""
    is_cut_short = reason in ("tls_no_answer", "tls_handshake")  # as by a dying process, or by a proxy
    return reason.startswith(("cluster_mismatch", "address_reused", "tls_")) and not is_cut_short


class ReplyReader:
    """Collect the chunks of a reply, and detect its end.

    With a `stop_prefix`, the reply ends after the first line that begins with it, not counting the first line
    of the reply.
    """

    def __init__(self, max_bytes: int, max_lines: int, stop_prefix: bytes = b"") -> None:
        self._stop_marker = b"\n" + stop_prefix if stop_prefix else b""
        self._search_from = 0  # avoids rescanning a reply that arrives byte by byte
        self._max_bytes = max_bytes
        self._max_lines = max_lines
        self._buffer = bytearray()
        self._lines = 0

    @property
    def size(self) -> int:
        """The number of bytes collected."""
        return len(self._buffer)

    @property
    def has_line(self) -> bool:
        """Whether a whole line was read. A connection that breaks before then is a failed request."""
        return self._lines > 0

    def feed(self, chunk: bytes) -> ReplyEnd | None:
        """Add a chunk. Return why the reply ended, or None if there is more to read.

        Bytes after the end are dropped, so the result does not depend on how the input was chunked.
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
            lines = self._max_lines
            end = ReplyEnd.MAX_LINES
        self._lines = lines
        if end is None and len(self._buffer) >= self._max_bytes:
            return ReplyEnd.MAX_BYTES
        return end

    def to_reply(self, end: ReplyEnd, connect_s: float = inf, binding: Binding | None = None) -> RawReply:
        """Return the bytes collected, with `end` as the reason why reading stopped."""
        return RawReply(bytes(self._buffer), end, connect_s, binding)

    def _cut_after_line(self, count: int, start: int) -> None:
        """Truncate the buffer after the `count`th newline from offset `start`."""
        at = start
        for _ in range(count):
            at = self._buffer.index(b"\n", at) + 1
        del self._buffer[at:]
