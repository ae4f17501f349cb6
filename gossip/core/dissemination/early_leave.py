"""Deliver the leave of a node that stops just after its start.

A leave record travels on streams. But a peer admits a node as soon as the node answers a request, and streams
open only later. If the node stopped in between, that peer would declare it dead.

So until a peer has dialled it, the node remembers who has sent it requests, and `LeaveOffers` begins with the
members among them. A request shows only the client's IP, so a node without data cannot do that. It briefly
waits instead, because the peer that has found it dials at once.
"""

from math import inf

from gossip.core.bounded_dict import put_bounded
from gossip.core.membership.lifecycle import Membership

_MAX_PEERS = 8
_DIAL_S = 0.5  # from a peer's request to its stream
_SILENT_DIAL_S = 0.1  # such a peer needs no TLS handshake, and most silent clients only check the port


class EarlyLeave:
    """The clients of a node that no peer has dialled yet. Times are monotonic seconds."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self.clients: dict[str, float] = {}  # by IP: until when its first request may lead to a stream
        self._was_dialled = False

    def observe_request(self, client_host: str, now: float, *, is_native: bool) -> None:
        if not self._was_dialled and client_host not in self.clients:
            wait_s = _DIAL_S if is_native else _SILENT_DIAL_S
            put_bounded(self.clients, client_host, now + wait_s, _MAX_PEERS)

    def observe_inbound_stream(self) -> None:
        self._was_dialled = True
        self.clients.clear()

    def expects_stream(self, now: float) -> bool:
        """Return whether a stop should wait, because an unknown peer may be about to dial this node."""
        unknown = (at for host, at in self.clients.items() if not self._membership.has_member_near(host))
        return now < max(unknown, default=-inf)
