"""Repeat a node's delivery claims for a new sender, without using up the node's rate limit.

Peers accept 100 claims from a node in two minutes, for all its receivers together. A week of autoscaling
leaves more than that. If a replay took them all, the claim about the next outage would be dropped, and every
sender would report that outage. This module has no clock and does no I/O.
"""

from collections import deque
from collections.abc import Iterable, Set
from typing import Final, NamedTuple

from gossip.features.alerts.claims import AlertKind, DeliveryClaim, encode_claim

_WINDOW_S: Final = 125.0
_WINDOW_TEXTS_MAX: Final = 88  # the rest is for new claims
_REPLAY_TEXTS_MAX: Final = 80  # the next replay still has room for the latest losses


class _Text(NamedTuple):
    """One event of a claim. The greatest is sent first."""

    is_about_member: bool
    alert_id: int
    kind: AlertKind
    text: str


class ClaimReplay:
    """Collect the claims that the outboxes want to repeat, and choose among them."""

    def __init__(self) -> None:
        self._waiting: list[_Text] = []
        self._sent_at: deque[float] = deque()

    def add(self, recipient: str, claims: Iterable[DeliveryClaim], of_members: Set[str]) -> None:
        """Queue the claims of an outbox. `of_members` has the fingerprints of the members' incidents."""
        for claim in claims:
            is_about_member = not of_members.isdisjoint(claim.fingerprints)
            for text in encode_claim(recipient, claim):
                self._waiting.append(_Text(is_about_member, claim.alert_id, claim.kind, text))

    def take(self, now: float) -> list[tuple[AlertKind, str]]:
        """Empty the queue, and return the events to send: all about members, then the latest that fit."""
        while self._sent_at and self._sent_at[0] <= now - _WINDOW_S:
            self._sent_at.popleft()
        room = min(_REPLAY_TEXTS_MAX, _WINDOW_TEXTS_MAX - len(self._sent_at))
        ranked = enumerate(sorted(self._waiting, reverse=True))
        chosen = [(each.kind, each.text) for rank, each in ranked if each.is_about_member or rank < room]
        self._waiting = []
        self._sent_at.extend([now] * len(chosen))
        return chosen
