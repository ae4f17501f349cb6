"""Adaptive timeouts that follow round-trip times (RTT) and local lag, in the spirit of Lifeguard.

A busy or distant host replies late. With fixed timeouts it would be suspected, be probed by every peer, and
reply later still. So timeouts scale with:

- the median RTT of recent replies, which a few slow peers cannot raise (`peer_median.py`);
- the target's minimum RTT, which reflects its distance, and is remembered for as long as its tombstone;
- for a probe, this node's own lag (`local_lag.py`).

On a quiet network all of these are small, and failures are detected as fast as the settings allow. Slow
samples age out quickly, because nodes that start together are slow for only a few seconds.
"""

from math import inf

from gossip.core.detection.local_lag import LocalLag
from gossip.core.detection.peer_median import PeerMedian
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_TYPICAL_RTT_FACTOR = 4  # a reply may take this many times the typical RTT
_MIN_RTT_FACTOR = 2  # or this many times the peer's minimum RTT
_TRIPS_PER_REQUEST = 3  # with TLS
_MIN_TIMEOUT_FACTOR, _MAX_TIMEOUT_FACTOR = 0.3, 8  # multiples of `suspicion.first_answer_s`


class AdaptiveTimeouts:
    """Derive probe, pull and suspicion timeouts from measurements. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, lag: LocalLag) -> None:
        self._settings = settings
        self._lag = lag
        self._min_rtt_s: dict[Address, float] = {}
        self._median_rtt = PeerMedian()

    def observe_rtt(self, peer: Address, began: float, now: float, connect_s: float = inf) -> None:
        """Record how long a native member took to reply, unless this process stalled in the meantime.

        While either host is overloaded, that says nothing about the peer's distance. The TCP handshake, which
        took `connect_s`, does not wait for the peer's process, and so limits what distance can explain.
        """
        if began >= self._lag.stalled_at:
            if not self._lag.is_overloaded or peer in self._min_rtt_s:
                known_s = self._min_rtt_s.get(peer, inf)
                self._min_rtt_s[peer] = min(now - began, _TRIPS_PER_REQUEST * connect_s, known_s)
            self._median_rtt.add(peer, now - began, now)

    def forget(self, peer: Address) -> None:
        """Drop the distance of a peer that is neither a member nor a tombstone any more."""
        self._min_rtt_s.pop(peer, None)

    def distance_s(self, peer: Address) -> float:
        """Return how long a request to `peer` spends on the network, or 0 if that is unknown."""
        return self._min_rtt_s.get(peer, 0.0)

    def allow_for_distance(self, peer: Address, timeout_s: float) -> float:
        """Return `timeout_s`, but at least `pull.pull_timeout_s` if the distance of `peer` is unknown."""
        if peer in self._min_rtt_s:
            return timeout_s
        return max(timeout_s, self._settings.current.pull.pull_timeout_s)

    def probe_timeout_s(self, peer: Address, now: float) -> float:
        """Return how long to wait for a reply from `peer` before it becomes suspect.

        An overloaded node waits longer, so that it does not abandon probes in a listener's queue.
        """
        least_s = min(self._lag.allowance_s, self._settings.current.tls.handshake_timeout_s)
        return max(least_s, self._request_s(peer, now))

    def pull_timeout_s(self, peer: Address, now: float) -> float:
        """Return the timeout for an anti-entropy pull, whose reply can be much longer than a probe's."""
        settings = self._settings.current
        usual_s = 4 * max(settings.suspicion.first_answer_s, self._slow_rtt_s(now))
        return max(self.probe_timeout_s(peer, now), min(usual_s, settings.pull.pull_timeout_s))

    def extension_s(self, peer: Address, now: float) -> float:
        """Return how much longer than configured an ack of `peer` may take: 0 on a quiet LAN.

        The ack may need a relay's own request, and a trip to that relay, a typical member, and back.
        """
        return 2 * max(0.0, self._request_s(peer, now) - self._settings.current.suspicion.first_answer_s)

    def probe_jitter_s(self, now: float) -> float:
        """Return the period over which nodes that receive the same accusation spread their probes."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(1.0, max(first_s / 10, self._slow_rtt_s(now)))

    def _request_s(self, peer: Address, now: float) -> float:
        """Return how long a request to `peer` may take, given its distance and the typical reply."""
        return self._clamp(max(self._slow_rtt_s(now), _MIN_RTT_FACTOR * self.distance_s(peer)))

    def _slow_rtt_s(self, now: float) -> float:
        return _TYPICAL_RTT_FACTOR * self._median_rtt.get(now)

    def _clamp(self, wait_s: float) -> float:
        """Limit a timeout to the allowed multiples of `suspicion.first_answer_s`."""
        first_s = self._settings.current.suspicion.first_answer_s
        return min(_MAX_TIMEOUT_FACTOR * first_s, max(_MIN_TIMEOUT_FACTOR * first_s, wait_s))
