"""Decide whether a node that has just started knows its cluster yet. Every output and client reads this.

Clients of service discovery drop the members that a list lacks. So the list is incomplete until a peer has
vouched for its own table, and the node has probed the nodes in that table and in its snapshot
(`initial_sync.py`). Losing peers later does not make it incomplete again.

One deadline limits the whole wait. Its clock stops while the node itself is the delay, or a busy node's own
pauses would use it up. Apart from that, only members that answer extend it, so a malicious peer cannot hold
up discovery by inventing candidates.
"""

from enum import Enum, auto
from math import inf
from typing import Final

FIRST_PEER_S: Final = 30.0  # peers retry a node that they have lost within this time
PROGRESS_S: Final = 6.0  # the wait after the first member has answered, and after each `_PROGRESS` more
_PROGRESS: Final = 10
_LONGEST_S: Final = 300.0  # a malicious host can answer on many ports


class Awaited(Enum):
    """What an incomplete list is waiting for."""

    FIRST_PEER = auto()
    MEMBERS = auto()
    VOUCHER = auto()  # the node has joined, but only peers that are waiting too


class Completeness:
    """The wait of a node that started at the monotonic time `now`."""

    def __init__(self, now: float) -> None:
        self._awaited: Awaited | None = Awaited.FIRST_PEER
        self._deadline = now + FIRST_PEER_S
        self._latest_deadline = now + _LONGEST_S
        self._clock_stops_at = inf
        self._answered = 0  # how many members had answered when the deadline was last moved

    @property
    def is_final(self) -> bool:
        """Whether the list is complete, and no `update` can change that."""
        return self._awaited is None and self._answered > 0

    def find_awaited(self, now: float) -> Awaited | None:
        """Return what the node is waiting for, or None if its list counts as complete."""
        has_time = min(now, self._clock_stops_at) < self._deadline and now < self._latest_deadline
        return self._awaited if has_time else None

    def update(self, answered: int, missing: Awaited | None, now: float, clock_stops_at: float = inf) -> None:
        """Decide again, given how many members have `answered`, and what is still `missing`.

        The time from `clock_stops_at` until the next update does not count towards the deadline.
        """
        self._awaited = self.find_awaited(now)
        self._deadline += max(0.0, now - self._clock_stops_at)
        self._clock_stops_at = max(now, clock_stops_at)
        if answered and not self._answered:  # even if the node has given up waiting for a first peer
            self._awaited = Awaited.MEMBERS
            self._latest_deadline = now + _LONGEST_S
        if answered >= (self._answered + _PROGRESS if self._answered else 1):
            self._answered = answered
            self._deadline = now + PROGRESS_S
        if answered and self._awaited is not None:
            self._awaited = missing
