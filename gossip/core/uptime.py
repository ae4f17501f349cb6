"""Place a member's uptime on this node's clock, without trusting either wall clock.

A first-hand reply reports the member's uptime, which it read after the request began. So whenever its uptime
is X seconds greater, at least X seconds have passed here since that beginning. TESLA bounds a sender's clock
in the same way. Every error, such as a slow reply or drift, makes a reading look older than it is.
"""

from typing import NamedTuple

from gossip.core.wire.messages import Uptime

_MAX_DRIFT = 200e-6  # between two monotonic clocks; ordinary crystals stay within 100 ppm each


class UptimeBound(NamedTuple):
    """A member's uptime was `reading` no earlier than this node's monotonic time `at`."""

    reading: Uptime
    at: float

    @property
    def started_at(self) -> float:
        """The earliest local time at which the member's process can have started, ignoring drift."""
        return self.at - self.reading.ms / 1000

    def earliest_time(self, reading: Uptime) -> float | None:
        """Return the earliest local time at which the member had this uptime; None for another process."""
        if reading.run != self.reading.run:
            return None
        elapsed_s = (reading.ms - self.reading.ms) / 1000
        return self.at + elapsed_s - _MAX_DRIFT * abs(elapsed_s)


def tighten_bound(bound: UptimeBound | None, reading: Uptime, began: float, now: float) -> UptimeBound:
    """Return the bound after a first-hand `reading`, in the reply to a request that started at `began`.

    A slow reply does not spoil an earlier bound. But if that bound puts the reading in the future, this
    node's clock must have paused, as during a suspend, and the bound is void.
    """
    earliest = bound.earliest_time(reading) if bound is not None else None
    return UptimeBound(reading, began if earliest is None or earliest > now else max(began, earliest))
