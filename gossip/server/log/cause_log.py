"""Log the changing cause of a lasting failure, without a line for every attempt."""

from collections.abc import Callable
from time import monotonic
from typing import Any

import gevent

from gossip.core.cause_limit import CauseLimit
from gossip.core.events import Event


class CauseLog[Failure: Event]:
    """Passes a failure to `emit`, which must not block, if it differs from the one passed before.

    A change that exceeds the `CauseLimit` is delayed, so the log always ends with the latest cause.
    """

    def __init__(self, emit: Callable[[Failure], None]) -> None:
        self._emit = emit
        self._limit = CauseLimit()
        self._logged: Failure | None = None
        self._timer: Any = None

    def report(self, failure: Failure) -> None:
        """Handle the latest failed attempt."""
        self._cancel_timer()
        if failure == self._logged:
            return
        now = monotonic()
        if self._limit.try_report(now):
            self._logged = failure
            self._emit(failure)
        else:
            self._timer = gevent.get_hub().loop.timer(self._limit.next_at - now, ref=False)
            self._timer.start(self.report, failure)

    def clear(self) -> None:
        """End the problem, so that the next failure is logged at once."""
        self._cancel_timer()
        self._limit = CauseLimit()
        self._logged = None

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.stop()
            self._timer.close()
            self._timer = None
