"""Limit the probes that one peer can cause by accusing members.

Honest peers raise false suspicions too, so these earn no strike. Instead, each peer may have only a few
unconfirmed accusations, and repeats are subject to exponential back-off.
"""

from __future__ import annotations

from typing import NamedTuple

from gossip.core.backoff import next_backoff_s
from gossip.core.wire.address import Address

_MAX_PER_PEER = 8
_BACKOFF_S, _BACKOFF_MAX_S = 10.0, 600.0


class _Accusation(NamedTuple):
    """When an accusation was last accepted, and how long repeats are ignored."""

    at: float
    wait_s: float


class AccusationQuota:
    """The unconfirmed accusations, by accuser and member. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._by_accuser: dict[Address, dict[Address, _Accusation]] = {}

    def try_accept(self, accuser: Address, member: Address, now: float) -> bool:
        """Return whether `accuser` may cause a probe of `member`, and count the accusation if so."""
        accusations = self._by_accuser.setdefault(accuser, {})
        previous = accusations.get(member)
        if previous is None and len(accusations) >= _MAX_PER_PEER:
            return False
        if previous is not None and now < previous.at + previous.wait_s:
            return False
        wait_s = next_backoff_s(previous.wait_s if previous else 0.0, _BACKOFF_S, _BACKOFF_MAX_S)
        accusations[member] = _Accusation(now, wait_s)
        return True

    def confirm(self, member: Address) -> None:
        """Stop counting the accusations of a member that this node accuses too, because they were right."""
        for accusations in self._by_accuser.values():
            accusations.pop(member, None)

    def expire(self, before: float) -> None:
        """Forget the accusations that were accepted no later than `before`."""
        recent = {
            accuser: {member: each for member, each in accusations.items() if each.at > before}
            for accuser, accusations in self._by_accuser.items()
        }
        self._by_accuser = {accuser: accusations for accuser, accusations in recent.items() if accusations}
