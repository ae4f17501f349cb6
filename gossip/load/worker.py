"""TODO: split from gossip/load/measure.py."""

from __future__ import annotations

import gc
import os
import pickle
import sys
from collections.abc import Iterable
from math import inf
from random import Random
from time import monotonic, process_time
from typing import NamedTuple

import gevent
from gevent import Greenlet, GreenletExit, socket

from gossip.core.wire.address import Address
from gossip.load.clients import KINDS, MISBEHAVING, PULLING, Load
from gossip.load.report import Options
from gossip.load.tally import AFTER_ERROR_S, BadTable, Tally, reason_of
from gossip.load.usage import usage_of, waited_s

# One of these processes: its clients, each in a greenlet that does again and again what its kind does.
# It reads a Job from standard input, and stops when that ends. It writes its Tally now and then.

_TELL_EVERY_S = 0.1
_LATE_S = 0.01
_HANGS_S = 1.0  # an open pull that has waited for so long at the end counts as an error


class Job(NamedTuple):
    """What one process has to do. `part` is which one of how many processes it is."""

    options: Options  # with the clients and the pulls of this process
    target: Address
    part: tuple[int, int]
    pid: int | None  # of the target, if it is known


class Pace:
    """Hands out the pulls of one process to its clients, until there were `pulls` or the time is up.

    The next one is due at once in a closed loop, and at fixed times in an open loop. An open loop times a
    pull from when it was due, not from when a client got round to it. Otherwise a target that stalls would
    hide the pulls that should have started in the meantime («coordinated omission»).

    `part` is which one of how many processes this is: they take turns, so that together they keep the rate.
    """

    def __init__(
        self,
        now: float,
        pulls: int | None,
        duration_s: float | None,
        rate: float | None,
        part: tuple[int, int] = (0, 1),
    ) -> None:
        place, parts = part
        self._pulls = inf if pulls is None else pulls
        self._ends = inf if duration_s is None else now + duration_s
        self._every_s = None if rate is None else parts / rate
        self._first = now + (0.0 if rate is None else place / rate)
        self._taken = 0

    def take(self, now: float) -> float | None:
        """Take the next pull, and return when it is due, which may be in the past; None if there is none."""
        due = now if self._every_s is None else self._first + self._taken * self._every_s
        if self._taken >= self._pulls or due >= self._ends:
            return None
        self._taken += 1
        return due

    def missed(self, now: float) -> int:
        """Return how many pulls were due before now, or before the end, and were never taken."""
        if self._every_s is None:
            return 0
        due = int((min(now, self._ends) - self._first) / self._every_s) + 1
        return max(0, int(min(due, self._pulls)) - self._taken)


class Worker:
    """The clients of this process. Those that misbehave begin at once."""

    def __init__(self, job: Job) -> None:
        self._options, self._pid = job.options, job.pid
        self.load = Load(job.target, self._options.timeout_s, Random(), self._options.shown)
        self._stopped = gevent.spawn(socket.wait_read, sys.stdin.fileno())  # which ends then
        gevent.spawn(self.load.reap)
        self._others = self._start(MISBEHAVING, Pace(0.0, None, None, None))

    def run(self, pace: Pace) -> None:
        pullers = self._start(PULLING, pace)
        done = gevent.spawn(gevent.joinall, pullers, raise_error=True)
        if not pullers:
            done = gevent.spawn(self._stopped.join, self._options.duration_s)
        gevent.wait([done, self._stopped], count=1)
        gevent.killall(pullers)
        for client in (done, *self._others):
            if client.exception is not None:  # a bug of ours, which makes the figures worthless
                raise client.exception
        if not self._stopped.ready():
            self.load.tally.missed = pace.missed(monotonic())

    def _start(self, kinds: Iterable[str], pace: Pace) -> list[Greenlet]:
        clients = self._options.clients
        return [gevent.spawn(self._repeat, kind, pace) for kind in kinds for _ in range(clients.get(kind, 0))]

    def _repeat(self, kind: str, pace: Pace) -> None:
        act, is_timed = KINDS[kind], kind in PULLING
        while (due := pace.take(monotonic())) is not None:
            if is_timed and self._options.rate is not None:
                due = self._begin_at(due)
            tally = self.load.tally
            tally.connections[kind] += 1
            try:
                act(self.load)
            except (OSError, BadTable) as error:
                tally.errors[kind, reason_of(error)] += 1
                gevent.sleep(AFTER_ERROR_S)
            except GreenletExit:
                if is_timed and monotonic() > due + _HANGS_S:
                    tally.errors[kind, "unanswered"] += 1
                raise
            else:
                if is_timed:
                    tally.latency_us[kind].record(int(1_000_000 * (monotonic() - due)))

    def _begin_at(self, due: float) -> float:
        """Wait until a pull is due; return since when the target has to answer.

        The system's timers are up to a millisecond late, for which the target can do nothing.
        """
        late_s = monotonic() - due
        if was_free := late_s < 0:
            gevent.sleep(-late_s)
            late_s = monotonic() - due
        if late_s <= _LATE_S:
            return due + max(0.0, late_s)
        self.load.tally.generator_late += was_free
        self.load.tally.clients_busy += not was_free
        return due

    def note_usage(self) -> None:
        """Note what the target has used until now, in the same moment as what was done to it."""
        now, tally = usage_of(self._pid), self.load.tally
        if now is not None:
            tally.usage = (now if tally.usage is None else tally.usage[0], now)


def _tell(worker: Worker) -> None:
    """Write the tally now and then, and note for how long nobody was answered."""
    tally, pulls, answered_at = worker.load.tally, 0, monotonic()
    while True:
        worker.note_usage()
        now = monotonic()
        if tally.pulls > pulls or not worker.load.open:
            pulls, answered_at = tally.pulls, now
        tally.quiet_s = max(tally.quiet_s, now - answered_at)
        _write(tally)
        gevent.sleep(_TELL_EVERY_S)


def _write(tally: Tally) -> None:
    try:
        pickle.dump(tally, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    except BrokenPipeError:  # `load` was killed
        sys.exit(1)


def work() -> None:
    job: Job = pickle.load(sys.stdin.buffer)
    options = job.options
    gc.disable()  # nothing here refers to itself, and a collection would hold up all clients
    worker = Worker(job)
    if options.warmup_s:
        worker.run(Pace(monotonic(), None, options.warmup_s, options.rate, job.part))
        worker.load.tally = Tally()
    teller = gevent.spawn(_tell, worker)
    began, cpu_s, wait_s = monotonic(), process_time(), waited_s(os.getpid())
    worker.note_usage()
    worker.run(Pace(began, options.pulls, options.duration_s, options.rate, job.part))
    worker.note_usage()
    teller.kill()
    tally = worker.load.tally
    tally.elapsed_s = monotonic() - began
    tally.cpu_s, tally.wait_s = process_time() - cpu_s, waited_s(os.getpid()) - wait_s
    _write(tally)
