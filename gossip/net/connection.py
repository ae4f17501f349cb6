"""TODO: split from gossip/net/client.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    pass


class Readable(Protocol):
    """What an answer is read from."""

    def settimeout(self, timeout_s: float, /) -> None: ...
    def recv(self, size: int, /) -> bytes: ...
    def close(self) -> None: ...


class Connection(Readable, Protocol):
    """What a socket of gevent and a `TlsStream` have in common."""

    def recv(self, size: int, flags: int = 0, /) -> bytes: ...
    def sendall(self, data: bytes, /) -> None: ...
    def shutdown(self, how: int, /) -> None: ...
