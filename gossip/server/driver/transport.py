"""Make a node's outbound connections, with its source IP, TLS policy and limits."""

from typing import TYPE_CHECKING

from gevent.socket import create_connection

from gossip.core.effects import SendRequest
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.server.net.client import send_request
from gossip.server.net.queries import send_query
from gossip.server.net.source_ip import source_ip_for
from gossip.server.net.stream import PeerStream, open_stream

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy


class Transport:
    """The network exchanges of one node. They block, and do not involve the core."""

    def __init__(self, settings: LiveSettings, source_ip: str, tls: TlsPolicy | None) -> None:
        self._settings = settings
        self._source_ip = source_ip
        self.tls = tls

    def send_request(self, request: SendRequest) -> RawReply | RequestFailure:
        """Send a request of the core, and read the reply."""
        return self._exchange(request.peer, request.payload, request.stop_prefix, request.timeout_s)

    def fetch_table(self, peer: Address) -> RawReply | RequestFailure:
        """Read a peer's whole table, trying TLS again if the peer has used plaintext."""
        if self.tls is not None:
            self.tls.forget_plaintext(peer)
        return self._exchange(peer, b"", b"", self._settings.current.pull.pull_timeout_s)

    def open_stream(self, peer: Address, hello: bytes) -> PeerStream:
        """Open a stream. Raise OSError, which is a StreamRefusedError if the peer gives a reason."""
        settings = self._settings.current
        source = source_ip_for(peer, self._source_ip)
        return open_stream(peer, hello, settings.streams, settings.pull.pull_timeout_s, source, self.tls)

    def send_query(self, peer: Address, line: bytes, timeout_s: float, max_bytes: int) -> bytes:
        """Send a signed query and return the answer. Raise QueryError."""
        return send_query(peer, line, timeout_s, source_ip_for(peer, self._source_ip), self.tls, max_bytes)

    def is_listening(self, peer: Address) -> bool:
        """Return whether a peer's port accepts a TCP connection. The caller must set a timeout."""
        source = source_ip_for(peer, self._source_ip)
        try:
            create_connection((peer.host, peer.port), source_address=(source, 0) if source else None).close()
        except OSError:
            return False
        return True

    def _exchange(
        self, peer: Address, payload: bytes, stop_prefix: bytes, timeout_s: float
    ) -> RawReply | RequestFailure:
        return send_request(
            peer,
            request=payload,
            stop_prefix=stop_prefix,
            limits=self._settings.current.pull,
            timeout_s=timeout_s,
            source=source_ip_for(peer, self._source_ip),
            tls=self.tls,
        )
