"""TODO: split from gossip/sim/node.py."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count

from gossip.core.effects import Instant

EPOCH = 1_700_000_000.0  # Unix seconds at virtual time 0


class Scheduler:
    """Calls functions in the order of virtual time, in seconds. Equal times keep the order of the calls."""

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()

    def call_at(self, when: float, callback: Callable[[], None]) -> int:
        """Call a function at a virtual time, or now if that has passed. Return a unique number."""
        number = next(self._order)
        heapq.heappush(self._heap, (max(when, self.now), number, callback))
        return number

    def run_until(self, when: float) -> None:
        heap = self._heap
        while heap and heap[0][0] <= when:
            self.now, _, call = heapq.heappop(heap)
            call()
        self.now = when


class NodeClock:
    """A node's clocks. Both run fast by the share `drift`; the wall clock is also off by `offset_s`."""

    def __init__(self, offset_s: float = 0.0, drift: float = 0.0) -> None:
        self.offset_s = offset_s
        self._rate = 1.0 + drift
        self._mono = 0.0

    def read(self, now: float, mono: float = 0.0) -> Instant:
        """Return what the clocks show at the virtual time `now`. The monotonic one shows at least `mono`.

        A timer passes the time it was set for. Without that, a rounding error could make it fire too early,
        and the node would set it again for ever.
        """
        local = now * self._rate
        self._mono = max(self._mono, local, mono)
        return Instant(EPOCH + self.offset_s + local, self._mono)

    def to_virtual_time(self, mono: float) -> float:
        """Return the virtual time at which the monotonic clock shows `mono`."""
        return mono / self._rate
