"""Tell a stall of the node from a stall of the load generator.

Both look alike to a client: no reply is processed. A monitor therefore ticks in the worker's event loop, and
queues behind the clients that are ready to run. A late tick shows that the worker itself was stopped or
behind, and only punctual ticks count as the node's silence. After a short silence, the monitor also makes one
uncounted pull, the canary, because pending pulls may hang for reasons of their own, such as a lost SYN.
"""

from __future__ import annotations

from copy import copy
from time import monotonic
from typing import Final

import gevent
from gevent import Greenlet

from gossip.lab.load.clients import PULLING_CLIENTS, LoadContext
from gossip.lab.load.tally import TIMEOUT_REASONS, BadReply, NodeActivity, Tally, error_reason
from gossip.lab.load.usage import ProcessUsage, read_usage

STALL_MIN_S: Final = 0.5  # a shorter silence of the node is not reported
_CANARY_AFTER_S: Final = STALL_MIN_S / 2
_TICK_S: Final = 0.02
_JITTER_S: Final = 0.03  # a tick may be this late on a healthy host


class StallMonitor:
    """Records the stalls of one worker and of its target in `load.tally`.

    `pid` is the target's, if known. `kind` is the kind of pull that the canary makes.
    """

    def __init__(self, load: LoadContext, pid: int | None, kind: str) -> None:
        self._kind = kind
        self._load = load
        self._pid = pid
        self._ticked_at = monotonic()
        self._lag_s = 0.0
        self._responses = 0
        self._responded_at = self._ticked_at
        self._silent_s = 0.0
        self._was_pending = False
        self._canary: Greenlet | None = None
        self._before: tuple[float, ProcessUsage | None] = (
            0.0,
            None,
        )  # the time and usage at the canary's start

    def lag_s(self, now: float) -> float:
        """Return for how long the worker has been behind in total, including a tick that is overdue now."""
        late_s = now - self._ticked_at - _TICK_S
        return self._lag_s + (late_s if late_s > _JITTER_S else 0.0)

    def run(self) -> None:
        """Tick until killed."""
        try:
            while True:
                gevent.sleep(_TICK_S)
                gevent.sleep(0)  # a timer alone would overtake the clients that are ready to run
                self._tick(monotonic())
        finally:
            self._tick(monotonic())  # the test may end before the tick after a stall
            self._stop_canary()

    def _tick(self, now: float) -> None:
        """Account for the time since the last tick."""
        tally = self._load.tally
        late_s = self.lag_s(now) - self._lag_s
        waited_s = 0.0 if late_s else now - self._ticked_at
        self._ticked_at = now
        self._lag_s += late_s
        tally.longest_pause_s = max(tally.longest_pause_s, late_s)
        tally.longest_gap_s = max(tally.longest_gap_s, now - self._responded_at)
        responses = _count_responses(tally)
        if responses > self._responses or (self._canary is not None and self._canary.value is True):
            self._responses = responses
            self._responded_at = now
            self._silent_s = 0.0
            self._stop_canary()
        elif self._was_pending and tally.unfinished:
            self._extend_silence(now, waited_s)
        self._was_pending = tally.unfinished > 0
        tally.is_stalled = self._silent_s > STALL_MIN_S

    def _extend_silence(self, now: float, waited_s: float) -> None:
        """Count `waited_s` as the node's silence, and keep a canary in progress once that is long."""
        tally = self._load.tally
        was_stalled = self._silent_s > STALL_MIN_S
        self._silent_s += waited_s
        if was_stalled:
            tally.stalls_s[-1] = self._silent_s
        elif self._silent_s > STALL_MIN_S:
            tally.stalls_s.append(self._silent_s)
        if self._silent_s < _CANARY_AFTER_S:
            return
        if self._canary is None:
            self._before = now, read_usage(self._pid)
        if self._canary is None or self._canary.ready():
            self._canary = gevent.spawn(self._is_responding)
        if self._silent_s > max(STALL_MIN_S, tally.longest_stall_s):
            tally.longest_stall_s = self._silent_s
            began, before = self._before
            tally.stall_activity = _classify(before, read_usage(self._pid), now - began)

    def _is_responding(self) -> bool:
        """Make the canary's pull, and return whether it ended in any other way than a timeout."""
        uncounted = copy(self._load)
        uncounted.tally = Tally()
        try:
            uncounted.exchange(uncounted.request_of(self._kind))
        except (OSError, BadReply) as error:
            return error_reason(error) not in TIMEOUT_REASONS
        return True

    def _stop_canary(self) -> None:
        if self._canary is not None:
            self._canary.kill(block=False)
            self._canary = None


def _count_responses(tally: Tally) -> int:
    """Return how many pulls have ended in any other way than a timeout."""
    errors = tally.errors.items()
    return tally.pulls + sum(
        n for (kind, reason), n in errors if kind in PULLING_CLIENTS and reason not in TIMEOUT_REASONS
    )


def _classify(before: ProcessUsage | None, after: ProcessUsage | None, elapsed_s: float) -> NodeActivity:
    """Return what a process mostly did between two samples that are `elapsed_s` apart."""
    if before is None or after is None:
        return "unknown"
    running_s = after.cpu_s - before.cpu_s
    waiting_s = after.wait_s - before.wait_s
    if running_s + waiting_s < elapsed_s / 2:
        return "asleep"
    return "running" if running_s >= waiting_s else "waiting"
