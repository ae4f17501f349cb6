"""A worker process of the load tester, which runs each of its clients in a greenlet.

The worker reads one pickled WorkerJob from standard input, and writes its pickled Tally to standard output
periodically and at the end. EOF on standard input stops it early, so a worker never outlives its parent.
"""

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
from gevent import Greenlet, GreenletExit, socket
from gevent.event import Event

from gossip.common.util.standard_ssl import restore_standard_ssl
from gossip.core.wire.address import Address
from gossip.lab.load.clients import MISBEHAVING_CLIENTS, PULLING_CLIENTS, LoadContext
from gossip.lab.load.pool import ClientPool
from gossip.lab.load.stalls import StallMonitor
from gossip.lab.load.summary import GRACE_S, LoadOptions
from gossip.lab.load.tally import ERROR_PAUSE_S, TIMEOUT_REASONS, UNANSWERED, BadReply, Tally, error_reason
from gossip.lab.load.usage import read_run_queue_wait_s, read_usage

_REPORT_EVERY_S = 0.1
_LATE_S = 0.01
_CATCH_UP_S = 0.25  # a pull that is less late than this still starts after the test's duration
_HANGS_S = 1.0  # a shorter wait is never taken for a hang


class WorkerJob(NamedTuple):
    """One worker's part of a load test. `shard` is `(index of this worker, number of workers)`."""

    options: LoadOptions  # `clients` and `pulls` are this worker's share
    target: Address
    shard: tuple[int, int]
    pid: int | None  # of the target, if it is known
    barrier: tuple[int, int] | None = None  # the read and write ends of a pipe that all workers have open

    def await_other_workers(self) -> None:
        """Wait until every worker has called this or has exited, which gives EOF on `barrier`.

        Otherwise one slow reply in a warm-up would delay only its own worker. Two workers could then send
        310 pulls/s each, at different times, and report 620 for a node that can answer only 500.
        """
        if self.barrier is not None:
            os.close(self.barrier[1])
            socket.wait_read(self.barrier[0])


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

    def skip(self, count: int) -> None:
        """Count pulls that are already in progress as taken."""
        self._taken += count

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
    """The clients of one process. Misbehaving clients start on construction, pulling clients later.

    A pulling client has no kind of its own. Each pull gets the next kind of the mix when it starts.

    A closed loop starts all its clients at once. An open loop starts with one, and adds another whenever none
    is left to wait for the next pull. Starting 10,000 idle clients would delay the first pulls by 50 ms.
    """

    _schedule: PullSchedule  # the one that the clients follow now
    _monitor: StallMonitor
    _lag_when_on_time_s: float  # the monitor's total when a pull last started on time

    def __init__(self, job: WorkerJob) -> None:
        self._options = job.options
        self._shard = job.shard
        self._await_other_workers = job.await_other_workers
        self.load = LoadContext(job.target, self._options.timeout_s, Random(), self._options.tls)
        self._stopped = gevent.spawn(socket.wait_read, sys.stdin.fileno())  # finishes at EOF
        self._pid = job.pid
        weights = {kind: weight for kind, weight in self._options.mix.items() if kind in PULLING_CLIENTS}
        # Each worker starts at another kind, in case each makes only a few pulls.
        self._kinds = islice(interleave_kinds(weights), job.shard[0], None)
        clients = list(Counter(self._options.clients).elements())
        self._misbehaving = [
            gevent.spawn(self._misbehave, kind) for kind in clients if kind in MISBEHAVING_CLIENTS
        ]
        self._pool = ClientPool(len(clients) - len(self._misbehaving), self._pull_repeatedly)
        self._pulling: dict[Greenlet, str] = {}  # the kind of each pull in progress, by its client
        self.load.count_clients = lambda: len(self._pulling) * job.shard[1]
        self._waiting = 0  # the clients that wait for their pull to come due
        self._warming: set[Greenlet] = set()  # the clients whose pull the warm-up still waits for
        self._warmed = Event()
        self._may_pull = Event()  # cleared between the warm-up and the test

    def warm_up(self) -> None:
        """Run the clients for `warmup_s` and until their pending pulls have ended, and discard the tally.

        The clients of a closed loop keep pulling, because a restart would send all their requests at once.
        Their pulls in progress, which all began after `warmup_s`, move to the new tally.
        """
        options = self._options
        if options.rate is None:
            self._warm_up_closed_loop()
        else:
            self.run(PullSchedule(monotonic(), None, options.warmup_s, options.rate, self._shard))
            self._await_other_workers()
        self.load.tally = Tally()
        for kind in self._pulling.values():
            self.load.tally.count_start(kind)

    def _warm_up_closed_loop(self) -> None:
        self._start_clients(PullSchedule(monotonic(), pulls=None, duration_s=None, rate=None))
        gevent.sleep(0)  # until every client has started its first pull
        self._stopped.join(self._options.warmup_s)
        self._warming = set(self._pulling)
        if self._warming:
            gevent.wait([self._warmed, self._stopped], _hang_limit_s(self.load.tally), count=1)
        self._pool.kill(self._warming)  # `run` replaces them
        self._warming.clear()
        self._await_other_workers()
        # Read the replies that have already arrived. The test would count them without the node's work.
        self._may_pull.clear()
        gevent.spawn(gevent.idle).join(GRACE_S)

    def _start_clients(self, schedule: PullSchedule) -> None:
        """Make the clients follow `schedule`, and start those that it needs from the beginning."""
        self._schedule = schedule
        schedule.skip(len(self._pulling))
        self._may_pull.set()
        if self._options.rate is None:
            self._pool.fill(self._options.pulls or self._pool.size)
        else:
            self._pool.fill(1)

    def run(self, schedule: PullSchedule) -> None:
        """Run the pulling clients until `schedule` is exhausted or standard input closes.

        After the duration, pending pulls may end by a reply or their timeout, so that a slow pull has the
        same outcome at the end of the test as in the middle. They are abandoned only if the node hangs.
        Without pulling clients, only wait for the duration. Re-raise any unexpected exception of a client.
        """
        options = self._options
        self._monitor = StallMonitor(self.load, self._pid, options.commonest_pull, options.shortest_stall_s)
        monitoring = gevent.spawn(self._monitor.run)
        self._lag_when_on_time_s = 0.0
        self._start_clients(schedule)
        endings = [self._pool.finished, self._stopped]
        if not gevent.wait(endings, schedule.remaining_s(monotonic()), count=1) and self._pool.size:
            while not gevent.wait(endings, GRACE_S, count=1):
                if is_hanging(self._monitor.silent_s, self.load.tally):
                    break
        monitoring.kill()
        self._pool.kill(self._pool.clients)
        for error in (self._pool.error, *(each.exception for each in (monitoring, *self._misbehaving))):
            if error is not None:  # a bug in the load tester, which invalidates the results
                raise error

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

    def _pull_repeatedly(self) -> None:
        """Run one pulling client until the schedule is exhausted."""
        client = gevent.getcurrent()
        is_first = True
        while (due := self._schedule.take_next(monotonic())) is not None:
            if self._options.rate is not None:
                due = self._wait_until_due(due, is_first=is_first)
                if not self._waiting:
                    self._pool.add_spare()
            is_first = False
            is_answered = self._pull(client, next(self._kinds), due)
            if client in self._warming:
                self._warming.remove(client)
                if not self._warming:
                    self._warmed.set()
            if not is_answered:
                gevent.sleep(ERROR_PAUSE_S)
            self._may_pull.wait()

    def _pull(self, client: Greenlet, kind: str, due: float) -> bool:
        """Make one pull, tally its outcome, and return whether it succeeded. Latency counts from `due`."""
        load = self.load  # the end of the warm-up may replace its tally during the pull
        began = monotonic()
        load.tally.count_start(kind, began)
        self._pulling[client] = kind
        try:
            is_retried = PULLING_CLIENTS[kind](load)
        except (OSError, BadReply) as error:
            self._count_failure(kind, error_reason(error), began)
            return False
        except GreenletExit:
            # While the node sheds, a long wait is the client's own pause.
            if is_hanging(monotonic() - max(due, load.tally.last_shed_at), load.tally):
                self._count_failure(kind, UNANSWERED, began)
            raise
        finally:
            ended = monotonic()
            del self._pulling[client]
            load.tally.busy_s += ended - max(began, load.tally.began)
        load.tally.count_answer(kind, ended - due, ended, is_retried=is_retried)
        load.tally.outages.count_answer(began, ended)
        return True

    def _count_failure(self, kind: str, reason: str, began: float) -> None:
        tally = self.load.tally
        now = monotonic()
        tally.count_error(kind, reason, now)
        if reason in TIMEOUT_REASONS:
            tally.outages.count_timeout(now)
        else:
            tally.outages.count_failure(max(began, tally.began), now)

    def _wait_until_due(self, due: float, *, is_first: bool) -> float:
        """Sleep until a pull is due, and return the time from which its latency counts.

        A start up to `_LATE_S` late is not charged to the target, because system timers fire up to a
        millisecond late. A later start counts from `due`. It is the generator's delay if a client was free
        or yet to be started, or if the worker's own lag explains most of the backlog.
        """
        late_s = monotonic() - due
        was_free = late_s < 0
        if was_free:
            self._waiting += 1
            try:
                gevent.sleep(-late_s)
            finally:
                self._waiting -= 1
            late_s = monotonic() - due
        lag_s = self._monitor.lag_s(due + late_s)
        if late_s <= _LATE_S:
            self._lag_when_on_time_s = lag_s
            return due + max(0.0, late_s)
        had_spare = was_free or is_first or not self._pool.is_full
        if had_spare or lag_s - self._lag_when_on_time_s > late_s / 2:
            self.load.tally.generator_late += 1
        else:
            self.load.tally.clients_busy += 1
        return due


def is_hanging(waited_s: float, tally: Tally) -> bool:
    """Return whether a wait is so much longer than that of the answered pulls that no reply will come.

    An interrupt always leaves some pulls of a slow target pending, and those are merely unfinished.
    """
    return waited_s > _hang_limit_s(tally)


def _hang_limit_s(tally: Tally) -> float:
    slowest_us = max((latency.max for latency in tally.latency_us.values()), default=0)
    return max(_HANGS_S, 2 * slowest_us / 1_000_000)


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
    if not options.warmup_s:
        job.await_other_workers()
    worker = Worker(job)
    gevent.sleep(0)  # the misbehaving clients start before any pull is due
    if options.warmup_s:
        worker.warm_up()
    schedule = PullSchedule(monotonic(), options.pulls, options.duration_s, options.rate, job.shard)
    reporter = _Reporter(worker.load.tally, schedule, job)
    reporting = gevent.spawn(reporter.report_periodically)
    worker.run(schedule)
    reporting.kill()
    reporter.report()
