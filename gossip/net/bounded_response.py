"""HTTP responses of limited size. `http.client` sets no limit on interim responses or on a negative chunk."""

from __future__ import annotations

import io
from http.client import HTTPResponse
from typing import Any, Final

import gevent

RESPONSE_BYTES_MAX: Final = 1024 * 1024  # including headers and framing


class BoundedResponse(HTTPResponse):
    """A response that ends after `RESPONSE_BYTES_MAX` bytes, as if the server had closed the connection."""

    def __init__(self, sock: Any, *args: Any, **kwargs: Any) -> None:
        super().__init__(sock, *args, **kwargs)
        self.fp = io.BufferedReader(_BoundedReader(self.fp.detach()))


class _BoundedReader(io.RawIOBase):
    """Read up to `RESPONSE_BYTES_MAX` bytes, and let other greenlets run before each read."""

    def __init__(self, raw: io.RawIOBase) -> None:
        self._raw = raw
        self._bytes_left = RESPONSE_BYTES_MAX

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        gevent.sleep(0)  # or an endless response would block the hub, and the deadline with it
        count = self._raw.readinto(memoryview(buffer)[: self._bytes_left]) if self._bytes_left else 0
        self._bytes_left -= count or 0
        return count

    def close(self) -> None:
        self._raw.close()
        super().close()
