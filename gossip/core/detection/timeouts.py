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

_STALL_S = 1.0  # a timer that fires this late means that this process stood still
_TYPICAL_RTT_FACTOR = 4  # so much longer than usual may an answer take
_MIN_RTT_FACTOR = 2  # the same for the quickest answer that a peer ever gave
_MIN_TIMEOUT_FACTOR, _MAX_TIMEOUT_FACTOR = 0.3, 8  # parts of `suspicion.first_answer_s`
_LAG_DECAY = 0.7  # of how late a timer fired, with each that is less late
_MAX_SAMPLES = 10  # answers are remembered: at rest, those of half a minute
_RECENT_S, _MIN_SAMPLES = 5.0, 3  # which of them tell how long answers usually take now


class _RttSample(NamedTuple):
    peer: Address
    at: float
    took_s: float


class AdaptiveTimeouts:
    """Knows how long answers take. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._min_rtt_s: dict[Address, float] = {}
        self._samples: deque[_RttSample] = deque(maxlen=_MAX_SAMPLES)
        self._local_lag_s = 0.0
        self._last_stall_at = -inf

    def observe_rtt(self, peer: Address, began: float, now: float) -> None:
        """Note how long a call took. One during which this process stood still tells nothing."""
        if began >= self._last_stall_at:
            answer = _RttSample(peer, now, now - began)
            self._min_rtt_s[peer] = min(answer.took_s, self._min_rtt_s.get(peer, inf))
            self._samples.append(answer)

    def observe_timer_lag(self, late_s: float, now: float) -> bool:
        if late_s >= _STALL_S:
            self._local_lag_s, self._last_stall_at = 0.0, now
            return True
        self._local_lag_s = max(late_s, _LAG_DECAY * self._local_lag_s)
        return False

    def forget(self, peer: Address) -> None:
        self._min_rtt_s.pop(peer, None)

    def probe_timeout_s(self, peer: Address, now: float) -> float:
        slow_s = max(
            [self._typical_rtt_s(now), *(each.took_s for each in self._samples if each.peer == peer)]
        )
        return self._clamp(
            max(_TYPICAL_RTT_FACTOR * slow_s, _MIN_RTT_FACTOR * self._min_rtt_s.get(peer, 0.0))
        )

    def pull_timeout_s(self, peer: Address, now: float) -> float:
        """Return how long to wait for all that is new to a peer: longer, as a part of it is of use, too."""
        return max(self.probe_timeout_s(peer, now), 4 * self._base_timeout_s(now))

    def suspicion_timeout_s(self, now: float) -> float:
        suspicion = self._settings.current.suspicion
        return suspicion.silent_s + 2 * (self._base_timeout_s(now) - suspicion.first_answer_s)

    def probe_jitter_s(self, now: float) -> float:
        """Return over how long nodes that hear of the same suspicion spread their calls."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(1.0, max(first_s / 10, _TYPICAL_RTT_FACTOR * self._typical_rtt_s(now)))

    def _base_timeout_s(self, now: float) -> float:
        first_s = self._settings.current.suspicion.first_answer_s
        return max(first_s, self._clamp(_TYPICAL_RTT_FACTOR * self._typical_rtt_s(now)))

    def _typical_rtt_s(self, now: float) -> float:
        lately = sum(each.at > now - _RECENT_S for each in self._samples)
        took = sorted(each.took_s for each in [*self._samples][-max(_MIN_SAMPLES, lately) :])
        return max(self._local_lag_s, took[(len(took) - 1) // 2] if took else 0.0)

    def _clamp(self, wait_s: float) -> float:
        first_s = self._settings.current.suspicion.first_answer_s
        return min(_MAX_TIMEOUT_FACTOR * first_s, max(_MIN_TIMEOUT_FACTOR * first_s, wait_s))
