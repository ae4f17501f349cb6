"""Explain a gap in the log: notice that the whole process has not run for a while."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from gevent import get_hub

from gossip.core.events import Event
from gossip.server.log.daemon_events import ProcessPaused

_TICK_S: Final = 1.0
_LONG_PAUSE_S: Final = 5.0
# Unlike the monotonic clock, Linux's boot time also advances while the host is suspended.
_read_uptime: Final = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class PauseWatch:
    """Emits one ProcessPaused for each long gap between two ticks of a timer, until `close`."""

    def __init__(self, emit: Callable[[Event], None], clock: Callable[[], float] = _read_uptime) -> None:
        self._emit = emit
        self._clock = clock
        self._ticked_at = clock()
        self._timer = get_hub().loop.timer(_TICK_S, _TICK_S, ref=False)
        self._timer.start(self.tick)

    def tick(self) -> None:
        """Measure the time since the previous call. This runs in the hub."""
        now = self._clock()
        gap_s = now - self._ticked_at
        self._ticked_at = now
        if gap_s >= _LONG_PAUSE_S:
            self._emit(ProcessPaused(round(gap_s, 1)))

    def close(self) -> None:
        self._timer.stop()
        self._timer.close()
