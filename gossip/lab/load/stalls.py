"""Tell a stall of the node from a stall of the load generator.

Both look alike to a client: no reply is processed. A monitor therefore ticks in the worker's event loop, and
queues behind the clients that are ready to run. A late tick shows that the worker itself was stopped or
behind, and only punctual ticks count as the node's silence. During a silence, the monitor also makes
uncounted pulls, the canaries, because pending pulls may hang for reasons of their own. A node that is slow
for one pull in fifty answers a canary at once, and a node that pauses does not.
"""

from copy import copy
from time import monotonic
from typing import Final

import gevent
from gevent.pool import Group

from gossip.lab.load.clients import PULLING_CLIENTS, LoadContext
from gossip.lab.load.tally import TIMEOUT_REASONS, BadReply, NodeActivity, Tally, error_reason
from gossip.lab.load.usage import ProcessUsage, read_usage

STALL_MIN_S: Final = 0.5  # a shorter silence of the node gets no note, but may count in a verdict
_TICK_MIN_S: Final = 0.002
_TICK_MAX_S: Final = 0.02
_TICKS_PER_STALL: Final = 10  # a stall reads about one tick too short
_STALL_LATENCIES: Final = 3  # a stall lasts for at least this many mean latencies
_JITTER_S: Final = 0.03  # a tick may be this late on a healthy host


class StallMonitor:
    """Records the stalls of one worker and of its target in `load.tally`.

    `pid` is the target's, if known. `kind` is the kind of pull that the canaries make. `shortest_s` is the
    shortest stall that matters. `silent_s` is the length of the current silence.
    """

    def __init__(self, load: LoadContext, pid: int | None, kind: str, shortest_s: float) -> None:
        self._kind = kind
        self._load = load
        self._pid = pid
        self._shortest_s = shortest_s
        self._tick_s = min(_TICK_MAX_S, max(_TICK_MIN_S, shortest_s / _TICKS_PER_STALL))
        self._ticked_at = self._responded_at = monotonic()
        self._lag_s = 0.0
        self._responses = 0
        self.silent_s = 0.0
        self._was_pending = False
        self._canaries = Group()
        self._canary_responses = 0
        self._last_canary_s = 0.0  # how long the current silence had lasted then; 0 before its first canary
        self._before: tuple[float, ProcessUsage | None] = 0.0, None  # the time and usage at the first canary

    def lag_s(self, now: float) -> float:
        """Return for how long the worker has been behind in total, including a tick that is overdue now."""
        late_s = now - self._ticked_at - self._tick_s
        return self._lag_s + (late_s if late_s > _JITTER_S else 0.0)

    def run(self) -> None:
        """Tick until killed."""
        try:
            while True:
                gevent.sleep(self._tick_s)
                gevent.sleep(0)  # a timer alone would overtake the clients that are ready to run
                self._tick(monotonic())
        finally:
            self._tick(monotonic())  # the test may end before the tick after a stall
            self._canaries.kill(block=False)

    def _tick(self, now: float) -> None:
        """Account for the time since the last tick."""
        tally = self._load.tally
        late_s = self.lag_s(now) - self._lag_s
        waited_s = 0.0 if late_s else now - self._ticked_at
        self._ticked_at = now
        self._lag_s += late_s
        tally.longest_pause_s = max(tally.longest_pause_s, late_s)
        tally.longest_gap_s = max(tally.longest_gap_s, now - self._responded_at)
        responses = _count_responses(tally) + self._canary_responses
        if responses > self._responses:
            self._responses = responses
            self._responded_at = now
            self.silent_s = self._last_canary_s = 0.0
            tally.is_stalled = False
        elif self._was_pending and tally.unfinished:
            self._extend_silence(now, waited_s)
        self._was_pending = tally.unfinished > 0

    def _extend_silence(self, now: float, waited_s: float) -> None:
        """Count `waited_s` as the node's silence. Send canaries from half a stall's length on."""
        tally = self._load.tally
        self.silent_s += waited_s
        # A canary during each ordinary pull would double the load of a single client, and delay its pulls.
        latency = tally.latency_us.get(self._kind)
        usual_s = latency.mean / 1_000_000 if latency else STALL_MIN_S
        stall_s = min(STALL_MIN_S, max(self._shortest_s, _STALL_LATENCIES * usual_s))
        # One canary is not enough, because it can be one of the node's slow pulls itself.
        if self.silent_s >= max(stall_s / 2, 1.4 * self._last_canary_s):
            if not self._last_canary_s:
                self._before = now, read_usage(self._pid)
            self._last_canary_s = self.silent_s
            self._canaries.spawn(self._send_canary)
        if tally.is_stalled:
            tally.stalls_s[-1] = self.silent_s
        elif self.silent_s > stall_s:
            tally.stalls_s.append(self.silent_s)
            tally.is_stalled = True
        if tally.is_stalled and self.silent_s > tally.longest_stall_s:
            tally.longest_stall_s = self.silent_s
            began, before = self._before
            tally.stall_activity = _classify(before, read_usage(self._pid), now - began)

    def _send_canary(self) -> None:
        """Make an uncounted pull. Any other end than a timeout is a response."""
        uncounted = copy(self._load)
        uncounted.tally = Tally()
        try:
            uncounted.exchange(uncounted.request_of(self._kind))
        except (OSError, BadReply) as error:
            if error_reason(error) in TIMEOUT_REASONS:
                return
        self._canary_responses += 1


def _count_responses(tally: Tally) -> int:
    """Return how many handshakes were shed, plus the pulls that ended in any other way than a timeout."""
    errors = tally.errors.items()
    failed = sum(
        n for (kind, reason), n in errors if kind in PULLING_CLIENTS and reason not in TIMEOUT_REASONS
    )
    return tally.pulls + tally.shed + failed


def _classify(before: ProcessUsage | None, after: ProcessUsage | None, elapsed_s: float) -> NodeActivity:
    """Return what a process mostly did between two samples that are `elapsed_s` apart."""
    if before is None or after is None:
        return "unknown"
    running_s = after.cpu_s - before.cpu_s
    waiting_s = after.wait_s - before.wait_s
    if running_s + waiting_s < elapsed_s / 2:
        return "asleep"
    return "running" if running_s >= waiting_s else "waiting"
