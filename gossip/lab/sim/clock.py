"""Virtual time: the simulator's event queue, and the imperfect clocks of the nodes."""

import heapq
from collections.abc import Callable, Generator
from itertools import count

from gossip.core.effects import Instant

EPOCH = 1_700_000_000.0  # Unix seconds at virtual time 0


class Scheduler:
    """Runs callbacks in order of virtual time, in seconds. Ties run in the order they were scheduled."""

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()

    def call_at(self, when: float, callback: Callable[[], None]) -> int:
        """Schedule a callback for the virtual time `when`, or now if that is past. Return a unique id."""
        number = next(self._order)
        heapq.heappush(self._heap, (max(when, self.now), number, callback))
        return number

    def spawn[T](self, steps: Generator[float, None, T], done: Callable[[T], None]) -> None:
        """Run a coroutine, which yields each virtual time to resume at, and pass its result to `done`."""
        try:
            until = next(steps)
        except StopIteration as ended:
            done(ended.value)
        else:
            self.call_at(until, lambda: self.spawn(steps, done))

    def run_until(self, when: float) -> None:
        """Run all callbacks that are due up to and including `when`, then set `now` to `when`."""
        heap = self._heap
        while heap and heap[0][0] <= when:
            self.now, _, call = heapq.heappop(heap)
            call()
        self.now = when


class NodeClock:
    """A node's two clocks. Both run fast by the fraction `drift`; the wall clock is also `offset_s` off."""

    def __init__(self, offset_s: float = 0.0, drift: float = 0.0) -> None:
        self.offset_s = offset_s
        self._rate = 1.0 + drift
        self._mono = 0.0

    def read(self, now: float, mono: float = 0.0) -> Instant:
        """Return both clock readings at the virtual time `now`. The monotonic reading is at least `mono`.

        A timer passes its deadline as `mono`. Otherwise a rounding error could make the timer appear to fire
        early, and the node would set it again for ever.
        """
        self._mono = max(self._mono, now * self._rate, mono)
        return Instant(EPOCH + self.offset_s + now * self._rate, self._mono)

    def to_virtual_time(self, mono: float) -> float:
        """Return the virtual time at which the monotonic clock shows `mono`."""
        return mono / self._rate
