"""When a stream sends heartbeats, and when it counts as silent, for both the daemon and the simulator."""

from math import ceil
from typing import NamedTuple

from gossip.core.settings import StreamSettings

_HEARTBEAT_INTERVAL_S = 1.0
_HEARTBEATS_PER_TIMEOUT = 2.5  # at least; a slightly late heartbeat must not end a stream
_QUIET_FRACTION = 0.6  # of `streams.silent_s`


class SilenceRule(NamedTuple):
    """A node's heartbeat interval, and after how many ticks a silent stream is reported and closed.

    Ticks count from the last one that found data, inclusive: that data may have arrived a tick earlier.
    """

    tick_s: float
    quiet_ticks: int
    closing_ticks: int


def derive_silence_rule(settings: StreamSettings) -> SilenceRule:
    """Convert `streams.silent_s` into ticks."""
    tick_s = min(_HEARTBEAT_INTERVAL_S, settings.silent_s / _HEARTBEATS_PER_TIMEOUT)
    return SilenceRule(
        tick_s,
        quiet_ticks=round(_QUIET_FRACTION * settings.silent_s / tick_s + 0.5),
        closing_ticks=ceil(settings.silent_s / tick_s) + 1,
    )
