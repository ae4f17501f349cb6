"""A worker process of the load tester, which runs each of its clients in a greenlet.

The worker reads one pickled WorkerJob from standard input, and writes its pickled Tally to standard output
periodically and at the end. EOF on standard input stops it early, so a worker never outlives its parent.
"""

from __future__ import annotations

import gc
import os
import pickle
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice
from math import ceil, inf
from random import Random
from time import monotonic, process_time
from typing import NamedTuple

import gevent
from gevent import GreenletExit, socket

from gossip.common.util.standard_ssl import restore_standard_ssl
from gossip.core.wire.address import Address
from gossip.lab.load.clients import MISBEHAVING_CLIENTS, PULLING_CLIENTS, LoadContext
from gossip.lab.load.stalls import StallMonitor
from gossip.lab.load.summary import LoadOptions
from gossip.lab.load.tally import ERROR_PAUSE_S, UNANSWERED, BadReply, Tally, error_reason
from gossip.lab.load.usage import read_run_queue_wait_s, read_usage

_REPORT_EVERY_S = 0.1
_LATE_S = 0.01
_CATCH_UP_S = 0.25  # a pull that is less late than this still starts after the test's duration
_HANGS_S = 1.0  # an abandoned pull that has waited less than this is never an error
_GRACE_S = 1.0  # how long pulls may finish after the test's duration


class WorkerJob(NamedTuple):
    """One worker's part of a load test. `shard` is `(index of this worker, number of workers)`."""

    options: LoadOptions  # `clients` and `pulls` are this worker's share
    target: Address
    shard: tuple[int, int]
    pid: int | None  # of the target, if it is known


class PullSchedule:
    """Hands out pulls to a worker's clients, until `pulls` are taken or `duration_s` is over.

    Without a `rate` (closed loop), the next pull is due at once. With a `rate` (open loop), pulls are due at
    fixed times, and latency counts from the due time rather than from the actual start. Otherwise a stalled
    target would hide the pulls that should have started meanwhile (coordinated omission).

    `shard` is `(index, count)` of this worker. The workers' schedules interleave to give `rate` in total.
    """

    def __init__(
        self,
        now: float,
        pulls: int | None,
        duration_s: float | None,
        rate: float | None,
        shard: tuple[int, int] = (0, 1),
    ) -> None:
        index, count = shard
        self._pulls = inf if pulls is None else pulls
        self._ends = inf if duration_s is None else now + duration_s
        self._every_s = None if rate is None else count / rate
        self._first = now + (0.0 if rate is None else index / rate)
        self._taken = 0

    def remaining_s(self, now: float) -> float | None:
        """Return the time until the test is over, or None if only the number of pulls limits it."""
        return None if self._ends == inf else max(0.0, self._ends - now)

    def take_next(self, now: float) -> float | None:
        """Claim the next pull and return its due time, which may have passed; None if the test is over."""
        due = now if self._every_s is None else self._first + self._taken * self._every_s
        is_too_late = now >= self._ends and now - due >= _CATCH_UP_S
        if self._taken >= self._pulls or due >= self._ends or is_too_late:
            return None
        self._taken += 1
        return due

    def count_due(self, now: float) -> int:
        """Return how many pulls have come due, taken or not. In a closed loop, all of them were taken."""
        if self._every_s is None:
            return self._taken
        due = ceil(round((min(now, self._ends) - self._first) / self._every_s, 6))
        return max(0, int(min(due, self._pulls)))


def interleave_kinds(weights: Mapping[str, int]) -> Iterator[str]:
    """Yield kinds endlessly, so that every stretch has their shares (smooth weighted round robin)."""
    total = sum(weights.values())
    credits = dict.fromkeys(weights, 0)
    while True:
        for kind, weight in weights.items():
            credits[kind] += weight
        chosen = max(credits, key=credits.__getitem__)
        credits[chosen] -= total
        yield chosen


class Worker:
    """The clients of one process. Misbehaving clients start on construction, pulling clients in `run`.

    A pulling client has no kind of its own. Each pull gets the next kind of the mix when it starts.
    """

    def __init__(self, job: WorkerJob) -> None:
        self._options = job.options
        self.load = LoadContext(job.target, self._options.timeout_s, Random(), self._options.tls)
        self._stopped = gevent.spawn(socket.wait_read, sys.stdin.fileno())  # finishes at EOF
        self._pid = job.pid
        weights = {kind: weight for kind, weight in self._options.mix.items() if kind in PULLING_CLIENTS}
        # Each worker starts at another kind, in case each makes only a few pulls.
        self._kinds = islice(interleave_kinds(weights), job.shard[0], None)
        self._clients = list(Counter(self._options.clients).elements())
        self._misbehaving = [
            gevent.spawn(self._misbehave, kind) for kind in self._clients if kind in MISBEHAVING_CLIENTS
        ]
        self._lag_when_on_time_s = 0.0  # the monitor's total when a pull last started on time

    def run(self, schedule: PullSchedule) -> None:
        """Run the pulling clients until `schedule` is exhausted or standard input closes.

        After the duration, pending pulls get `_GRACE_S` to finish, and are then abandoned. Without pulling
        clients, only wait for the duration. Re-raise any unexpected exception of a client.
        """
        monitor = StallMonitor(self.load, self._pid)
        monitoring = gevent.spawn(monitor.run)
        self._lag_when_on_time_s = 0.0
        pullers = [
            gevent.spawn(self._pull_repeatedly, schedule, monitor)
            for kind in self._clients
            if kind in PULLING_CLIENTS
        ]
        done = gevent.spawn(gevent.joinall, pullers, raise_error=True)
        if not pullers:
            done = gevent.spawn(self._stopped.join, schedule.remaining_s(monotonic()))
        if not gevent.wait([done, self._stopped], schedule.remaining_s(monotonic()), count=1):
            gevent.wait([done, self._stopped], _GRACE_S, count=1)
        monitoring.kill()
        gevent.killall(pullers)
        for client in (done, monitoring, *self._misbehaving):
            if client.exception is not None:  # a bug in the load tester, which invalidates the results
                raise client.exception

    def _misbehave(self, kind: str) -> None:
        """Run one misbehaving client for as long as the process lives."""
        while True:
            tally = self.load.tally
            tally.connections[kind] += 1
            try:
                MISBEHAVING_CLIENTS[kind](self.load)
            except OSError as error:
                tally.errors[kind, error_reason(error)] += 1
                gevent.sleep(ERROR_PAUSE_S)

    def _pull_repeatedly(self, schedule: PullSchedule, monitor: StallMonitor) -> None:
        """Run one pulling client until `schedule` is exhausted."""
        is_first = True
        while (due := schedule.take_next(monotonic())) is not None:
            if self._options.rate is not None:
                due = self._wait_until_due(due, monitor, is_first=is_first)
            is_first = False
            if not self._pull(next(self._kinds), due):
                gevent.sleep(ERROR_PAUSE_S)

    def _pull(self, kind: str, due: float) -> bool:
        """Make one pull, tally its outcome, and return whether it succeeded. Latency counts from `due`."""
        tally = self.load.tally
        tally.count_start(kind)
        began = monotonic()
        try:
            PULLING_CLIENTS[kind](self.load)
        except (OSError, BadReply) as error:
            tally.count_error(kind, error_reason(error), monotonic())
            return False
        except GreenletExit:
            if is_hanging(monotonic() - due, tally):
                tally.count_error(kind, UNANSWERED, monotonic())
            raise
        finally:
            ended = monotonic()
            tally.busy_s += ended - began
        tally.count_answer(kind, ended - due, ended)
        return True

    def _wait_until_due(self, due: float, monitor: StallMonitor, *, is_first: bool) -> float:
        """Sleep until a pull is due, and return the time from which its latency counts.

        A start up to `_LATE_S` late is not charged to the target, because system timers fire up to a
        millisecond late. A later start counts from `due`. It is the generator's delay if the client was free,
        as it is before its first pull, or if the worker's own lag explains most of the backlog.
        """
        late_s = monotonic() - due
        was_free = late_s < 0
        if was_free:
            gevent.sleep(-late_s)
            late_s = monotonic() - due
        lag_s = monitor.lag_s(due + late_s)
        if late_s <= _LATE_S:
            self._lag_when_on_time_s = lag_s
            return due + max(0.0, late_s)
        if was_free or is_first or lag_s - self._lag_when_on_time_s > late_s / 2:
            self.load.tally.generator_late += 1
        else:
            self.load.tally.clients_busy += 1
        return due


def is_hanging(waited_s: float, tally: Tally) -> bool:
    """Return whether an abandoned pull has waited so much longer than the answered ones that it has failed.

    A slow or overloaded target always leaves some pulls pending, and those are merely unfinished.
    """
    slowest_us = max((latency.max for latency in tally.latency_us.values()), default=0)
    return waited_s > max(_HANGS_S, 2 * slowest_us / 1_000_000)


class _Reporter:
    """Completes a worker's tally with the time and resources used since construction, and writes it.

    Every written tally can serve as the final one, in case the worker is killed. Past seconds are left out
    once written, so that a report does not grow with the length of the test.
    """

    def __init__(self, tally: Tally, schedule: PullSchedule, job: WorkerJob) -> None:
        self._tally = tally
        self._schedule = schedule
        self._job = job
        tally.began = monotonic()
        self._cpu_s = process_time()
        self._wait_s = read_run_queue_wait_s(os.getpid())
        self._first_usage = read_usage(job.pid)

    def report(self) -> None:
        """Update the tally and write it."""
        tally = self._tally
        now = monotonic()
        if any(kind in PULLING_CLIENTS for kind in self._job.options.clients):
            started = sum(tally.connections[kind] for kind in PULLING_CLIENTS)
            tally.missed = max(0, self._schedule.count_due(now) - started)
        tally.elapsed_s = now - tally.began
        tally.cpu_s = process_time() - self._cpu_s
        tally.wait_s = read_run_queue_wait_s(os.getpid()) - self._wait_s
        if self._first_usage is not None and (usage := read_usage(self._job.pid)) is not None:
            tally.usage = (self._first_usage, usage)
        _write_tally(tally)
        for number in [number for number in tally.seconds if number < int(tally.elapsed_s)]:
            del tally.seconds[number]

    def report_periodically(self) -> None:
        """Report at short intervals until killed."""
        while True:
            self.report()
            gevent.sleep(_REPORT_EVERY_S)


def _write_tally(tally: Tally) -> None:
    """Send the tally to the parent process. Exit if the parent has died."""
    try:
        pickle.dump(tally, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    except BrokenPipeError:  # `load` was killed
        sys.exit(1)


def run_worker() -> None:
    """Run a worker process: read the job, warm up, run the load, and write the final tally."""
    restore_standard_ssl()
    job: WorkerJob = pickle.load(sys.stdin.buffer)
    options = job.options
    gc.disable()  # the clients create no reference cycles, and a collection would stall them all
    worker = Worker(job)
    if options.warmup_s:
        worker.run(
            PullSchedule(
                monotonic(), pulls=None, duration_s=options.warmup_s, rate=options.rate, shard=job.shard
            )
        )
        worker.load.tally = Tally()
    schedule = PullSchedule(monotonic(), options.pulls, options.duration_s, options.rate, job.shard)
    reporter = _Reporter(worker.load.tally, schedule, job)
    reporting = gevent.spawn(reporter.report_periodically)
    worker.run(schedule)
    reporting.kill()
    reporter.report()
