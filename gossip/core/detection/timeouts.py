"""Adaptive timeouts that follow round-trip times (RTT) and local lag, in the spirit of Lifeguard.

A busy or distant host replies late. With fixed timeouts it would be suspected, be probed by every peer, and
reply later still. So timeouts scale with:

- the median RTT of recent replies, which a few slow peers cannot raise (`peer_median.py`);
- the target's minimum RTT, which reflects its distance, and is remembered for as long as its tombstone;
- the minimum RTT of a typical member, which may have to relay the ack;
- for a probe, the target's own recent RTTs, and this node's lag (`local_lag.py`).

On a quiet network all of these are small, and failures are detected as fast as the settings allow. Slow
samples age out quickly, because nodes that start together are slow for only a few seconds.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

from gossip.core.detection.local_lag import LocalLag
from gossip.core.detection.peer_median import PeerMedian
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_TYPICAL_RTT_FACTOR = 4  # a reply may take this many times the typical RTT
_MIN_RTT_FACTOR = 2  # or this many times the peer's minimum RTT
_MIN_TIMEOUT_FACTOR, _MAX_TIMEOUT_FACTOR = 0.3, 8  # multiples of `suspicion.first_answer_s`
_MAX_SAMPLES = 10  # about half a minute of replies on an idle node


class _RttSample(NamedTuple):
    peer: Address
    took_s: float


class AdaptiveTimeouts:
    """Derive probe, pull and suspicion timeouts from measurements. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, lag: LocalLag) -> None:
        self._settings = settings
        self._lag = lag
        self._min_rtt_s: dict[Address, float] = {}
        self._samples: deque[_RttSample] = deque(maxlen=_MAX_SAMPLES)
        self._median_rtt = PeerMedian()
        self._median_min_rtt = PeerMedian()

    def observe_rtt(self, peer: Address, began: float, now: float) -> None:
        """Record how long a native member took to reply, unless this process stalled in the meantime.

        While this host is overloaded, an RTT says nothing about the peer's distance.
        """
        if began >= self._lag.stalled_at:
            sample = _RttSample(peer, now - began)
            if not self._lag.allowance_s or peer in self._min_rtt_s:
                self._min_rtt_s[peer] = min(sample.took_s, self._min_rtt_s.get(peer, inf))
                self._median_min_rtt.add(peer, self._min_rtt_s[peer], now)
            self._samples.append(sample)
            self._median_rtt.add(peer, sample.took_s, now)

    def forget(self, peer: Address) -> None:
        """Drop the distance of a peer that is neither a member nor a tombstone any more."""
        self._min_rtt_s.pop(peer, None)

    def allow_for_distance(self, peer: Address, timeout_s: float) -> float:
        """Return `timeout_s`, but at least `pull.pull_timeout_s` if the distance of `peer` is unknown."""
        if peer in self._min_rtt_s:
            return timeout_s
        return max(timeout_s, self._settings.current.pull.pull_timeout_s)

    def probe_timeout_s(self, peer: Address, now: float) -> float:
        """Return how long to wait for a reply from `peer` before it becomes suspect.

        An overloaded node waits longer, so that it does not abandon probes in a listener's queue.
        """
        own_rtts_s = (sample.took_s for sample in self._samples if sample.peer == peer)
        slow_s = _TYPICAL_RTT_FACTOR * max([self._median_rtt.get(now), *own_rtts_s])
        far_s = _MIN_RTT_FACTOR * self._min_rtt_s.get(peer, 0.0)
        least_s = min(self._lag.allowance_s, self._settings.current.tls.handshake_timeout_s)
        return max(least_s, self._clamp(max(slow_s, far_s)))

    def pull_timeout_s(self, peer: Address, now: float) -> float:
        """Return the timeout for an anti-entropy pull, whose reply can be much longer than a probe's."""
        typical_s = self._clamp(_TYPICAL_RTT_FACTOR * self._median_rtt.get(now))
        first_s = self._settings.current.suspicion.first_answer_s
        return max(self.probe_timeout_s(peer, now), 4 * max(first_s, typical_s))

    def extension_s(self, peer: Address, now: float) -> float:
        """Return how much longer than configured an ack of `peer` may take: 0 on a quiet LAN.

        The ack may need a relay's own request, and a trip to that relay and back.
        """
        far_s = _MIN_RTT_FACTOR * max(self._min_rtt_s.get(peer, 0.0), self._median_min_rtt.get(now))
        request_s = self._clamp(max(far_s, _TYPICAL_RTT_FACTOR * self._median_rtt.get(now)))
        return 2 * max(0.0, request_s - self._settings.current.suspicion.first_answer_s)

    def probe_jitter_s(self, now: float) -> float:
        """Return the period over which nodes that receive the same accusation spread their probes."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(1.0, max(first_s / 10, _TYPICAL_RTT_FACTOR * self._median_rtt.get(now)))

    def _clamp(self, wait_s: float) -> float:
        """Limit a timeout to the allowed multiples of `suspicion.first_answer_s`."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(_MAX_TIMEOUT_FACTOR * first_s, max(_MIN_TIMEOUT_FACTOR * first_s, wait_s))
