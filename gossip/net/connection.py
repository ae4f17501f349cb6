"""The socket operations that plaintext and TLS connections have in common."""

from __future__ import annotations

from typing import Protocol


class Readable(Protocol):
    """Anything that a reply can be read from."""

    def settimeout(self, timeout_s: float, /) -> None: ...
    def recv(self, size: int, /) -> bytes: ...
    def close(self) -> None: ...


class Connection(Readable, Protocol):
    """A two-way connection: a gevent socket or a `TlsConnection`."""

    def recv(self, size: int, flags: int = 0, /) -> bytes: ...
    def sendall(self, data: bytes, /) -> None: ...
    def shutdown(self, how: int, /) -> None: ...
