"""Decide whether a node that has just started knows its cluster yet. Every output and client reads this.

Clients of service discovery drop the members that a list lacks. So the list is incomplete until the node has
read a peer's table, and has probed the nodes in that table and in its own snapshot. Losing peers later does
not make it incomplete again.

One deadline covers every cause. Only members that answer can move it, so invented candidates cannot.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

FIRST_PEER_S: Final = 30.0  # peers retry a node that they have lost within this time
PROGRESS_S: Final = 6.0  # the wait after the first member has answered, and after each `_PROGRESS` more
_PROGRESS: Final = 10
_LONGEST_S: Final = 300.0  # a malicious host can answer on many ports


class Awaited(Enum):
    """What an incomplete list is waiting for."""

    FIRST_PEER = auto()
    MEMBERS = auto()


class Completeness:
    """The wait of a node that started at the monotonic time `now`."""

    def __init__(self, now: float) -> None:
        self._awaited: Awaited | None = Awaited.FIRST_PEER
        self._deadline = now + FIRST_PEER_S
        self._first_answer_at = now
        self._answered = 0  # when the deadline was last moved

    def find_awaited(self, now: float) -> Awaited | None:
        """Return what the node is waiting for, or None if its list counts as complete."""
        return self._awaited if now < self._deadline else None

    def update(self, answered: int, now: float, *, is_in_sync: bool) -> None:
        """Decide again, given how many members have `answered`, and whether nothing is left to fetch."""
        self._awaited = self.find_awaited(now)
        if answered and not self._answered:  # even if the node has given up waiting for a first peer
            self._awaited = Awaited.MEMBERS
            self._first_answer_at = now
        if answered >= (self._answered + _PROGRESS if self._answered else 1):
            self._answered = answered
            self._deadline = min(now + PROGRESS_S, self._first_answer_at + _LONGEST_S)
        if answered and is_in_sync:
            self._awaited = None
