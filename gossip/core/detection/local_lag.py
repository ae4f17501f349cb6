"""Local lag: how late this node's own timers fire. It is Lifeguard's local health, measured in seconds.

To a node that gets too little CPU, every peer looks slow. This is the only measurement of that, and no peer
reports it. Congestion control, the failure detector and refutations all read it.
"""

from collections import deque
from enum import Enum, auto
from math import inf

_SAMPLES = 6
_WAITS_PER_REQUEST = 4  # how often a request with a handshake waits for a CPU
_SLOW_S, _STALL_S = 0.25, 1.0
_HARMLESS_DELAY_S = 0.1
MAX_ALLOWANCE_S = 25.0
_MAX_PROBE_WAIT_S = 60.0  # with much less, the overdue probes alone keep a crowded host overloaded
_MAX_NODES_PER_HOST = 200
# An overload lasts longer in a large cluster, and a mostly idle node sees it only in some of its timers.
_MIN_HALF_LIFE_S, _HALF_LIFE_PER_NODE_S, _MAX_HALF_LIFE_S = 5.0, 0.2, 20.0


class Stall(Enum):
    """Whether a timer fired so late that this node's measurements of its peers are void."""

    NONE = auto()
    USUAL = auto()  # the allowance already covered it, as on a starved node
    UNUSUAL = auto()


class LocalLag:
    """The lateness of recent timers, and what follows from it. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.cluster_size = 1  # including the nodes that wait to be verified
        self.peak_delay_s = 0.0  # a decaying maximum of `delay_s`
        self.slow_at = -inf  # when a timer last fired so late that peers may notice
        self.stalled_at = -inf  # when one last fired so late that this node's measurements are void
        self._lags: deque[float] = deque([0.0] * _SAMPLES, maxlen=_SAMPLES)
        self._last_timer_at = -inf
        self._late_at = -inf  # when a timer last fired late enough to add to the allowance

    def observe(self, late_s: float, now: float) -> Stall:
        """Record how late a timer fired, and return whether the process had stalled."""
        is_usual = late_s <= self.allowance_s  # before this timer raises the allowance
        if now - self._last_timer_at > late_s / 10:  # timers that were held up by the same pause count once
            self._lags.append(late_s)
        decay = 0.5 ** ((now - self._last_timer_at) / self._half_life_s)
        if _WAITS_PER_REQUEST * late_s > _HARMLESS_DELAY_S:
            self._late_at = now
        self.peak_delay_s = max(self.delay_s, decay * self.peak_delay_s)
        self._last_timer_at = now
        if late_s >= _SLOW_S:
            self.slow_at = now
        if late_s < _STALL_S:
            return Stall.NONE
        self.stalled_at = now
        return Stall.USUAL if is_usual else Stall.UNUSUAL

    def forget_ended_overload(self, now: float) -> None:
        """Drop the peak if all timers of a half-life were on time.

        By decay alone, a start of 40 nodes on one host would delay verdicts for about 25 s.
        """
        if now > self._late_at + self._half_life_s:
            self.peak_delay_s = self.delay_s

    @property
    def _half_life_s(self) -> float:
        return min(_MAX_HALF_LIFE_S, max(_MIN_HALF_LIFE_S, _HALF_LIFE_PER_NODE_S * self.cluster_size))

    @property
    def is_overloaded(self) -> bool:
        """Whether this node gets so little CPU that it allows its peers extra time, and sends less."""
        return self.allowance_s > 0

    @property
    def delay_s(self) -> float:
        """The delay that waiting for a CPU adds to a request. A single late timer does not count."""
        return _WAITS_PER_REQUEST * sorted(self._lags)[-2]

    @property
    def allowance_s(self) -> float:
        """How much longer than usual a live member may take to reply: 0 unless this host is overloaded."""
        return min(MAX_ALLOWANCE_S, self._backlog_s)

    @property
    def probe_wait_s(self) -> float:
        """How long the probe of a suspect may wait for the congestion window: 0 without an overload."""
        return min(_MAX_PROBE_WAIT_S, self._backlog_s / 2)

    @property
    def _backlog_s(self) -> float:
        """An estimate of the time that this host needs for the probes of one suspect.

        A suspect is probed by the whole cluster, which may share this host, so the time grows with the
        cluster's size. But only so many nodes fit on a host. Without that limit, the slight lag from joining
        1,000 members would delay this node's verdicts by the full 25 s.
        """
        excess_s = max(0.0, self.peak_delay_s - _HARMLESS_DELAY_S)
        return excess_s * min(self.cluster_size, _MAX_NODES_PER_HOST) / 2
