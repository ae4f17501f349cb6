"""Decide whether a failed request is news, so that the log warns of changes and not of every retry.

- "new": a member, a seed or the target of `join` has begun to fail, or fails for another reason.
- "known": the peer failed like this before, or need not answer: it is not a member, or is known only from
  the snapshot and may have left since.
- "routine": a retry of a tombstone failed like the previous retry.
"""

from gossip.core.bounded_dict import put_bounded
from gossip.core.events import Novelty, RequestPurpose
from gossip.core.membership.lifecycle import Membership
from gossip.core.wire.address import Address

_MAX_PEERS = 1024  # a peer that is evicted causes one more warning


class FailureNovelty:
    """Remember why the latest request to each failing member or seed failed."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._reasons: dict[Address, str] = {}

    def classify(self, peer: Address, purpose: RequestPurpose, reason: str) -> Novelty:
        """Record a failure and return its novelty. Call this before the failure changes the membership."""
        tombstone = self._membership.tombstones.get(peer)
        if purpose is RequestPurpose.USER:
            return "new"
        if tombstone is not None and purpose is not RequestPurpose.JOIN:
            return tombstone.novelty_of(reason)
        member = self._membership.table.get(peer)
        if (member is None or member.contacted_at is None) and purpose is not RequestPurpose.JOIN:
            return "known"
        previous = self._reasons.get(peer)
        put_bounded(self._reasons, peer, reason, _MAX_PEERS)
        return "known" if previous == reason or tombstone is not None else "new"

    def handle_reply(self, peer: Address) -> None:
        """Make the next failure of a peer that has replied count as new."""
        self._reasons.pop(peer, None)

    def expire(self) -> None:
        """Forget the peers that are neither members nor seeds."""
        membership = self._membership
        self._reasons = {
            peer: reason
            for peer, reason in self._reasons.items()
            if peer in membership.table or peer in membership.tombstones.seeds
        }
