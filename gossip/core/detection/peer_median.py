"""A median of recent measurements of peers, which a single member cannot control.

A member decides how slowly it replies, and also how often it is measured: closing a stream triggers a probe.
So only the latest measurement of each peer counts. One host can run many members, so the median is taken
first within each host and then across hosts. A tie goes to the lower value.
"""

from collections.abc import Collection
from typing import NamedTuple

from gossip.core.bounded_dict import put_bounded
from gossip.core.wire.address import Address

_MAX_SAMPLES = 10  # hosts, and peers on each host
_RECENT_S, _MIN_SAMPLES = 5.0, 3  # a median uses the samples of this period, but at least this many


class _Sample(NamedTuple):
    at: float
    value: float


class PeerMedian:
    """The median of the latest measurements, with one vote per host. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._hosts: dict[str, dict[Address, _Sample]] = {}  # hosts and peers, the most recent last

    def add(self, peer: Address, value: float, now: float) -> None:
        """Record a measurement, which replaces the peer's previous one."""
        peers = self._hosts.get(peer.network, {})
        put_bounded(peers, peer, _Sample(now, value), _MAX_SAMPLES)
        put_bounded(self._hosts, peer.network, peers, _MAX_SAMPLES)

    def get(self, now: float) -> float:
        """Return the median, or 0 if nothing has been measured."""
        hosts = [_recent_median(peers.values(), now) for peers in self._hosts.values()]
        return _recent_median(hosts, now).value if hosts else 0.0


def _recent_median(samples: Collection[_Sample], now: float) -> _Sample:
    """Return the median of the recent `samples`, which are in order of time, dated like the last one."""
    if len(samples) == 1:
        return next(iter(samples))
    recent = sum(sample.at > now - _RECENT_S for sample in samples)
    latest = [*samples][-max(_MIN_SAMPLES, recent) :]
    values = sorted(sample.value for sample in latest)
    return _Sample(latest[-1].at, values[(len(values) - 1) // 2])
