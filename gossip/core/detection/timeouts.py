"""TODO: split from gossip/core/detection/failure_detector.py."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

# How long this node waits for others: as long as answers take these days.
#
# A busy machine answers late, and a distant one always does. If it were given no more time for that, it would
# be suspected, be called by all others, and answer later still. So time-outs follow what was measured:
#
# - how long the latest answers took, in the middle: a few slow ones make nobody patient with the rest,
# - how late this node's own timers fire,
# - before a peer is suspect, also how long its own answers took: those among the latest, and the quickest
#   ever, which tells how far away it is.
#
# On a quiet network all of that is short, and deaths are found as fast as the settings allow. Slowness is
# forgotten soon: nodes that start together answer late for a few seconds only.

_ASLEEP_S = 1.0  # a timer that fires this late means that this process stood still
_TIMES_USUAL = 4  # so much longer than usual may an answer take
_TIMES_LEAST = 2  # the same for the quickest answer that a peer ever gave
_SHORTEST, _LONGEST = 0.3, 8  # parts of `suspicion.first_answer_s`
_FADES = 0.7  # of how late a timer fired, with each that is less late
_LATEST = 10  # answers are remembered: at rest, those of half a minute
_LATELY_S, _FEWEST = 5.0, 3  # which of them tell how long answers usually take now


class _Answer(NamedTuple):
    peer: Address
    at: float
    took_s: float


class Patience:
    """Knows how long answers take. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._least_s: dict[Address, float] = {}
        self._latest: deque[_Answer] = deque(maxlen=_LATEST)
        self._late_s = 0.0
        self._awake_since = -inf

    def answered(self, peer: Address, began: float, now: float) -> None:
        """Note how long a call took. One during which this process stood still tells nothing."""
        if began >= self._awake_since:
            answer = _Answer(peer, now, now - began)
            self._least_s[peer] = min(answer.took_s, self._least_s.get(peer, inf))
            self._latest.append(answer)

    def timer_fired(self, late_s: float, now: float) -> bool:
        if late_s >= _ASLEEP_S:
            self._late_s, self._awake_since = 0.0, now
            return True
        self._late_s = max(late_s, _FADES * self._late_s)
        return False

    def forget(self, peer: Address) -> None:
        self._least_s.pop(peer, None)

    def answer_s(self, peer: Address, now: float) -> float:
        slow_s = max([self._usual_s(now), *(each.took_s for each in self._latest if each.peer == peer)])
        return self._bounded(max(_TIMES_USUAL * slow_s, _TIMES_LEAST * self._least_s.get(peer, 0.0)))

    def whole_answer_s(self, peer: Address, now: float) -> float:
        """Return how long to wait for all that is new to a peer: longer, as a part of it is of use, too."""
        return max(self.answer_s(peer, now), 4 * self._first_s(now))

    def silence_s(self, now: float) -> float:
        suspicion = self._settings.now.suspicion
        return suspicion.silent_s + 2 * (self._first_s(now) - suspicion.first_answer_s)

    def spread_s(self, now: float) -> float:
        """Return over how long nodes that hear of the same suspicion spread their calls."""
        first_s = self._settings.now.suspicion.first_answer_s
        return min(1.0, max(first_s / 10, _TIMES_USUAL * self._usual_s(now)))

    def _first_s(self, now: float) -> float:
        first_s = self._settings.now.suspicion.first_answer_s
        return max(first_s, self._bounded(_TIMES_USUAL * self._usual_s(now)))

    def _usual_s(self, now: float) -> float:
        lately = sum(each.at > now - _LATELY_S for each in self._latest)
        took = sorted(each.took_s for each in [*self._latest][-max(_FEWEST, lately) :])
        return max(self._late_s, took[(len(took) - 1) // 2] if took else 0.0)

    def _bounded(self, wait_s: float) -> float:
        first_s = self._settings.now.suspicion.first_answer_s
        return min(_LONGEST * first_s, max(_SHORTEST * first_s, wait_s))
