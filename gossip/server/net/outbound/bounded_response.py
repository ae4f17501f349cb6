"""The socket that urllib3 gets: it limits the size of a response, and skips interim responses.

urllib3 sets no limit on interim responses, trailers or a chunk of negative size, and it takes `103 Early
Hints` for the final response.
"""

import io
import re
from typing import Any, Final

import gevent

RESPONSE_BYTES_MAX: Final = 1024 * 1024  # including headers and framing
_INTERIM_STATUS: Final = re.compile(rb"HTTP/1\.[01] +1[0-9][0-9]\s")
_INTERIMS_MAX: Final = 20


class BoundedSocket:
    """Lend a connected gevent socket to urllib3 for one exchange. The lender closes it and sets timeouts."""

    def __init__(self, sock: Any) -> None:
        self._sock = sock
        self._reader = _BoundedReader(sock)

    @property
    def is_at_limit(self) -> bool:
        """Whether the response has ended because of its size."""
        return not self._reader.bytes_left

    def sendall(self, data: bytes) -> None:
        self._sock.sendall(data)

    def makefile(self, mode: str) -> io.BufferedReader:
        """Return the response, which ends after `RESPONSE_BYTES_MAX` bytes as if the server had closed."""
        return _FinalResponseReader(self._reader)

    def settimeout(self, timeout_s: float | None) -> None:
        """Do nothing: a timeout for each read would not limit a response that trickles in."""

    def close(self) -> None:
        """Do nothing: a CONNECT tunnel outlives the response that opened it."""


class _BoundedReader(io.RawIOBase):
    """Read up to `RESPONSE_BYTES_MAX` bytes, and let other greenlets run before each read."""

    def __init__(self, sock: Any) -> None:
        self._sock = sock
        self.bytes_left = RESPONSE_BYTES_MAX

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        gevent.sleep(0)  # or an endless response would block the hub, and the deadline with it
        count: int = self._sock.recv_into(memoryview(buffer)[: self.bytes_left]) if self.bytes_left else 0
        self.bytes_left -= count
        return count


class _FinalResponseReader(io.BufferedReader):
    """A reader whose first line is the status line of the first response that is not 1xx."""

    _is_at_start = True

    def readline(self, size: int | None = -1, /) -> bytes:
        """Return the next line. Raises ValueError if there are too many interim responses."""
        line = super().readline(size)
        if not self._is_at_start:
            return line
        self._is_at_start = False
        for _ in range(_INTERIMS_MAX):
            if not _INTERIM_STATUS.match(line):
                return line
            while super().readline(size).strip():
                pass  # a header of the interim response
            line = super().readline(size)
        raise ValueError("only interim responses")
