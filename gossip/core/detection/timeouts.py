"""Adaptive timeouts that follow round-trip times (RTT) and local lag, in the spirit of Lifeguard.

A busy or distant host replies late. With fixed timeouts it would be suspected, be probed by every peer, and
reply later still. So timeouts scale with:

- the median RTT of recent replies, which a few slow peers cannot raise (`peer_median.py`);
- how late this node's own timers fire, the counterpart of Lifeguard's local health;
- the target's minimum RTT, which reflects its distance, and is remembered for as long as its tombstone;
- the minimum RTT of the stream neighbours, which relay the acks;
- for a first probe, the target's own recent RTTs.

On a quiet network all of these are small, and failures are detected as fast as the settings allow. Slow
samples age out quickly, because nodes that start together are slow for only a few seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from gossip.core.detection.peer_median import PeerMedian, lower_median
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_STALL_S = 1.0  # a timer that fires this late means that the process stalled
_TYPICAL_RTT_FACTOR = 4  # a reply may take this many times the typical RTT
_MIN_RTT_FACTOR = 2  # or this many times the peer's minimum RTT
_MIN_TIMEOUT_FACTOR, _MAX_TIMEOUT_FACTOR = 0.3, 8  # multiples of `suspicion.first_answer_s`
_LAG_DECAY = 0.7  # the lag estimate decays by this factor with each timer
_MAX_SAMPLES = 10  # about half a minute of replies on an idle node
_LATE_FACTOR = 2  # a reply is late if it exceeds the minimum RTT by this many `suspicion.first_answer_s`
_LATE_MEMORY_S = 30.0


class _RttSample(NamedTuple):
    peer: Address
    took_s: float


class AdaptiveTimeouts:
    """Derive probe, pull and suspicion timeouts from measurements. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._min_rtt_s: dict[Address, float] = {}
        self._replied_late_at: dict[Address, float] = {}  # of the peers whose last reply was late
        self._samples: deque[_RttSample] = deque(maxlen=_MAX_SAMPLES)
        self._median_rtt = PeerMedian()
        self._median_min_rtt = PeerMedian()
        self._relay_rtt_s = 0.0
        self._local_lag_s = 0.0
        self._last_stall_at = -inf

    def observe_rtt(self, peer: Address, began: float, now: float, *, is_overloaded: bool = False) -> None:
        """Record the RTT of a request, unless the process stalled while it was open.

        While this host is overloaded, an RTT says nothing about the peer's distance.
        """
        if began >= self._last_stall_at:
            sample = _RttSample(peer, now - began)
            late_s = sample.took_s - self._min_rtt_s.get(peer, 0.0)
            if not is_overloaded or peer in self._min_rtt_s:
                self._min_rtt_s[peer] = min(sample.took_s, self._min_rtt_s.get(peer, inf))
                self._median_min_rtt.add(peer, self._min_rtt_s[peer], now)
            self._samples.append(sample)
            self._median_rtt.add(peer, sample.took_s, now)
            if late_s > _LATE_FACTOR * self._settings.current.suspicion.first_answer_s:
                self._replied_late_at[peer] = now
            else:
                self._replied_late_at.pop(peer, None)

    def observe_neighbours(self, neighbours: Iterable[Address], dialled: Iterable[Address]) -> None:
        """Note how far away most relays are. They may all be at another site, such as that of the seed.

        Any member can open a stream, so those that this node has not `dialled` can only lower the result.
        """
        self._relay_rtt_s = min(self._median_distance_s(neighbours), self._median_distance_s(dialled))

    def _median_distance_s(self, peers: Iterable[Address]) -> float:
        """Return the lower median of the minimum RTTs of `peers`, or 0 if none is known."""
        return lower_median(self._min_rtt_s[peer] for peer in peers if peer in self._min_rtt_s)

    def observe_timer_lag(self, late_s: float, now: float) -> bool:
        """Update the lag estimate with a timer's lateness. Return whether the process had stalled."""
        if late_s >= _STALL_S:
            self._local_lag_s = 0.0
            self._last_stall_at = now
            return True
        self._local_lag_s = max(late_s, _LAG_DECAY * self._local_lag_s)
        return False

    def forget(self, peer: Address) -> None:
        """Drop the measurements of a peer that is neither a member nor a tombstone any more."""
        self._min_rtt_s.pop(peer, None)
        self._replied_late_at.pop(peer, None)

    def replied_late(self, peer: Address, before: float) -> bool:
        """Return whether the last reply of `peer` came shortly `before`, and later than distance explains."""
        return before - self._replied_late_at.get(peer, -inf) < _LATE_MEMORY_S

    def allow_for_distance(self, peer: Address, timeout_s: float) -> float:
        """Return `timeout_s`, but at least `pull.pull_timeout_s` if the distance of `peer` is unknown."""
        if peer in self._min_rtt_s:
            return timeout_s
        return max(timeout_s, self._settings.current.pull.pull_timeout_s)

    def probe_timeout_s(self, peer: Address, now: float) -> float:
        """Return how long to wait for a reply from `peer` before it becomes suspect."""
        slow_s = max(
            [self._typical_rtt_s(now), *(sample.took_s for sample in self._samples if sample.peer == peer)]
        )
        return self._clamp(
            max(_TYPICAL_RTT_FACTOR * slow_s, _MIN_RTT_FACTOR * self._min_rtt_s.get(peer, 0.0))
        )

    def pull_timeout_s(self, peer: Address, now: float) -> float:
        """Return the timeout for an anti-entropy pull, whose reply can be much longer than a probe's."""
        return max(self.probe_timeout_s(peer, now), 4 * self._base_timeout_s(now))

    def is_distant(self, peer: Address) -> bool:
        """Return whether the minimum RTT of `peer` gives it more time than a member on the LAN."""
        return self._extend_s(_MIN_RTT_FACTOR * self._min_rtt_s.get(peer, 0.0)) > 0

    def distance_extension_s(self, peer: Address, now: float) -> float:
        """Return how much longer than configured an ack of `peer` may take, for distance alone: 0 on a LAN.

        The ack may need a relay's own request, and a trip to that relay and back. The relay is a neighbour,
        or a typical member that becomes one.
        """
        min_rtt_s = max(self._min_rtt_s.get(peer, 0.0), self._relay_rtt_s, self._median_min_rtt.get(now))
        return self._extend_s(_MIN_RTT_FACTOR * min_rtt_s)

    def extension_s(self, peer: Address, now: float) -> float:
        """Return how much longer than configured `peer` may be silent, for distance or slow replies."""
        return max(self.distance_extension_s(peer, now), self._extend_s(self._base_timeout_s(now)))

    def probe_jitter_s(self, now: float) -> float:
        """Return the period over which nodes that receive the same suspicion spread their probes."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(1.0, max(first_s / 10, _TYPICAL_RTT_FACTOR * self._typical_rtt_s(now)))

    def _extend_s(self, request_s: float) -> float:
        """Return the extra time for two requests that may each take `request_s`."""
        return 2 * max(0.0, self._clamp(request_s) - self._settings.current.suspicion.first_answer_s)

    def _base_timeout_s(self, now: float) -> float:
        """Return `suspicion.first_answer_s`, or more while replies are slow."""
        first_s = self._settings.current.suspicion.first_answer_s
        return max(first_s, self._clamp(_TYPICAL_RTT_FACTOR * self._typical_rtt_s(now)))

    def _typical_rtt_s(self, now: float) -> float:
        """Return the median of recent RTTs, or the local timer lag if that is greater."""
        return max(self._local_lag_s, self._median_rtt.get(now))

    def _clamp(self, wait_s: float) -> float:
        """Limit a timeout to the allowed multiples of `suspicion.first_answer_s`."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(_MAX_TIMEOUT_FACTOR * first_s, max(_MIN_TIMEOUT_FACTOR * first_s, wait_s))
