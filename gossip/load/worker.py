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
from gossip.load.clients import CLIENT_KINDS, MISBEHAVING_CLIENTS, PULLING_CLIENTS, LoadContext
from gossip.load.report import LoadOptions
from gossip.load.tally import ERROR_PAUSE_S, BadReply, Tally, error_reason
from gossip.load.usage import read_run_queue_wait_s, read_usage

# One of these processes: its clients, each in a greenlet that does again and again what its kind does.
# It reads a Job from standard input, and stops when that ends. It writes its Tally now and then.

_REPORT_EVERY_S = 0.1
_LATE_S = 0.01
_HANGS_S = 1.0  # an open pull that has waited for so long at the end counts as an error


class WorkerJob(NamedTuple):
    """What one process has to do. `part` is which one of how many processes it is."""

    options: LoadOptions  # with the clients and the pulls of this process
    target: Address
    shard: tuple[int, int]
    pid: int | None  # of the target, if it is known


class PullSchedule:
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
        shard: tuple[int, int] = (0, 1),
    ) -> None:
        place, parts = shard
        self._pulls = inf if pulls is None else pulls
        self._ends = inf if duration_s is None else now + duration_s
        self._every_s = None if rate is None else parts / rate
        self._first = now + (0.0 if rate is None else place / rate)
        self._taken = 0

    def take_next(self, now: float) -> float | None:
        """Take the next pull, and return when it is due, which may be in the past; None if there is none."""
        due = now if self._every_s is None else self._first + self._taken * self._every_s
        if self._taken >= self._pulls or due >= self._ends:
            return None
        self._taken += 1
        return due

    def count_missed(self, now: float) -> int:
        """Return how many pulls were due before now, or before the end, and were never taken."""
        if self._every_s is None:
            return 0
        due = int((min(now, self._ends) - self._first) / self._every_s) + 1
        return max(0, int(min(due, self._pulls)) - self._taken)


class Worker:
    """The clients of this process. Those that misbehave begin at once."""

    def __init__(self, job: WorkerJob) -> None:
        self._options, self._pid = job.options, job.pid
        self.load = LoadContext(job.target, self._options.timeout_s, Random(), self._options.credentials)
        self._stopped = gevent.spawn(socket.wait_read, sys.stdin.fileno())  # which ends then
        gevent.spawn(self.load.enforce_timeouts)
        self._misbehaving = self._start(MISBEHAVING_CLIENTS, PullSchedule(0.0, None, None, None))

    def run(self, pace: PullSchedule) -> None:
        pullers = self._start(PULLING_CLIENTS, pace)
        done = gevent.spawn(gevent.joinall, pullers, raise_error=True)
        if not pullers:
            done = gevent.spawn(self._stopped.join, self._options.duration_s)
        gevent.wait([done, self._stopped], count=1)
        gevent.killall(pullers)
        for client in (done, *self._misbehaving):
            if client.exception is not None:  # a bug of ours, which makes the figures worthless
                raise client.exception
        if not self._stopped.ready():
            self.load.tally.missed = pace.count_missed(monotonic())

    def _start(self, kinds: Iterable[str], pace: PullSchedule) -> list[Greenlet]:
        clients = self._options.clients
        return [gevent.spawn(self._repeat, kind, pace) for kind in kinds for _ in range(clients.get(kind, 0))]

    def _repeat(self, kind: str, pace: PullSchedule) -> None:
        act, is_timed = CLIENT_KINDS[kind], kind in PULLING_CLIENTS
        while (due := pace.take_next(monotonic())) is not None:
            if is_timed and self._options.rate is not None:
                due = self._wait_until_due(due)
            tally = self.load.tally
            tally.connections[kind] += 1
            try:
                act(self.load)
            except (OSError, BadReply) as error:
                tally.errors[kind, error_reason(error)] += 1
                gevent.sleep(ERROR_PAUSE_S)
            except GreenletExit:
                if is_timed and monotonic() > due + _HANGS_S:
                    tally.errors[kind, "unanswered"] += 1
                raise
            else:
                if is_timed:
                    tally.latency_us[kind].record(int(1_000_000 * (monotonic() - due)))

    def _wait_until_due(self, due: float) -> float:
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

    def sample_target_usage(self) -> None:
        """Note what the target has used until now, in the same moment as what was done to it."""
        now, tally = read_usage(self._pid), self.load.tally
        if now is not None:
            tally.usage = (now if tally.usage is None else tally.usage[0], now)


def _report_periodically(worker: Worker) -> None:
    """Write the tally now and then, and note for how long nobody was answered."""
    tally, pulls, answered_at = worker.load.tally, 0, monotonic()
    while True:
        worker.sample_target_usage()
        now = monotonic()
        if tally.pulls > pulls or not worker.load.open_pulls:
            pulls, answered_at = tally.pulls, now
        tally.longest_stall_s = max(tally.longest_stall_s, now - answered_at)
        _write_tally(tally)
        gevent.sleep(_REPORT_EVERY_S)


def _write_tally(tally: Tally) -> None:
    try:
        pickle.dump(tally, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    except BrokenPipeError:  # `load` was killed
        sys.exit(1)


def run_worker() -> None:
    job: WorkerJob = pickle.load(sys.stdin.buffer)
    options = job.options
    gc.disable()  # nothing here refers to itself, and a collection would hold up all clients
    worker = Worker(job)
    if options.warmup_s:
        worker.run(PullSchedule(monotonic(), None, options.warmup_s, options.rate, job.shard))
        worker.load.tally = Tally()
    teller = gevent.spawn(_report_periodically, worker)
    began, cpu_s, wait_s = monotonic(), process_time(), read_run_queue_wait_s(os.getpid())
    worker.sample_target_usage()
    worker.run(PullSchedule(began, options.pulls, options.duration_s, options.rate, job.shard))
    worker.sample_target_usage()
    teller.kill()
    tally = worker.load.tally
    tally.elapsed_s = monotonic() - began
    tally.cpu_s, tally.wait_s = process_time() - cpu_s, read_run_queue_wait_s(os.getpid()) - wait_s
    _write_tally(tally)
