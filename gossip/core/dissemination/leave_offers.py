"""Offer the leave record to random members, until three have accepted it or a second has passed.

A leave record is flooded on streams. But when a cluster scales in, all of a node's neighbours may stop with
it, and the survivors would declare it dead. No fixed number of further recipients is enough if most hosts
stop, so the node counts acceptances. A member accepts by answering a probe that follows the record on the
same stream, which a member that is stopping does not do.
"""

from collections.abc import Collection
from math import inf
from random import Random
from typing import assert_never

from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.effects import Instant, OfferOutcome, Output
from gossip.core.membership.lifecycle import Membership
from gossip.core.wire.address import Address

_ACCEPTANCES = 3
_OFFERING_S = 1.0
_MAX_LATE_S = 0.5
_MAX_AWAITED = 16


class LeaveOffers:
    """Choose the members that get an offer, and decide when to stop."""

    def __init__(
        self, membership: Membership, streams: StreamOverlay, broadcaster: Broadcaster, rng: Random
    ) -> None:
        self._membership = membership
        self._streams = streams
        self._broadcaster = broadcaster
        self._rng = rng
        self._untried: list[Address] = []
        self._open: set[Address] = set()
        self._late: set[Address] = set()
        self._missing = 0  # acceptances
        self._failures = 0
        self._until = -inf

    def begin(self, client_hosts: Collection[str], out: Output, now: Instant) -> None:
        """Make the first offers. Members on `client_hosts` may have just admitted this node.

        They all get an offer, because a peer that has not admitted the node would not forward its record.
        Neighbours have the record already, and come last: their acks spare the wait for a silent member.
        """
        neighbours = {*self._streams.peers()}
        members = self._membership.members
        peers = [peer for peer in self._membership.native_peers if not members[peer].suspicion.failed_probes]
        if neighbours.issuperset(peers):
            return
        clients = {peer for peer in peers if peer.host in client_hosts} - neighbours
        self._rng.shuffle(peers)
        self._untried = sorted(peers, key=lambda peer: (peer not in clients, peer in neighbours))
        self._missing = max(_ACCEPTANCES, min(len(clients), _MAX_AWAITED))
        self._until = now.mono + _OFFERING_S
        self._offer(out, now)

    def handle_outcome(self, peer: Address, outcome: OfferOutcome, out: Output, now: Instant) -> None:
        """Count an outcome, and make further offers while acceptances are missing."""
        if peer not in self._open:
            return
        match outcome:
            case OfferOutcome.ACCEPTED:
                self._open.remove(peer)
                self._missing -= 1
            case OfferOutcome.FAILED:
                self._open.remove(peer)
                self._failures += 1
            case OfferOutcome.LATE:  # the member may only be busy, so its offer stays open
                self._late.add(peer)
            case _:
                assert_never(outcome)
        if self._missing > 0 and now.mono < self._until:
            self._offer(out, now)

    def is_pending(self, now: float) -> bool:
        """Return whether a stop should wait, at the monotonic time `now`.

        Surplus offers may finish unless they are late, because a peer warns of an aborted TLS handshake.
        """
        awaited = self._open if self._missing > 0 else self._open - self._late
        return bool(awaited) and now < self._until

    def _offer(self, out: Output, now: Instant) -> None:
        # Each failure adds two offers. Three at a time would reach only thirty members in a second at a round
        # trip of 0.1 s, which is too few if nine hosts in ten have stopped.
        limit = min(self._missing + self._failures, _MAX_AWAITED)
        while self._untried and len(self._open - self._late) < limit:
            peer = self._untried.pop(0)
            self._open.add(peer)
            late_s = self._membership.detector.timeouts.probe_timeout_s(peer, now.mono)
            self._broadcaster.offer_leave(peer, min(late_s, _MAX_LATE_S), out, now)
