"""The socket operations that plaintext and TLS connections have in common."""

from typing import Literal, Protocol

# What a peer has proved: that it holds this node's cluster secret, only a pass from that secret, or neither.
type Credential = Literal["secret", "pass", "none"]


class Connection(Protocol):
    """A two-way connection: a gevent socket or a `TlsConnection`."""

    def settimeout(self, timeout_s: float, /) -> None: ...
    def recv(self, size: int, flags: int = 0, /) -> bytes: ...
    def sendall(self, data: bytes, /) -> None: ...
    def close(self) -> None: ...


class PeerOverloadedError(TimeoutError):
    """The peer shed this connection instead of letting it time out.

    It counts as a timeout, so the node slows down, asks for an ack, and does not fall back to plain text. The
    notice is not authenticated, so it is no evidence that the peer is alive.
    """

    def __init__(self) -> None:
        super().__init__("the peer is overloaded and canceled the TLS handshake")
