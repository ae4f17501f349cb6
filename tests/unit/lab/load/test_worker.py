"""The schedule of a worker's pulls, and the outcome that each pull gets."""

import io
import os
import pickle
import sys
import time
from collections import Counter
from itertools import count, islice
from time import monotonic
from types import SimpleNamespace

import gevent
import pytest
from gevent import socket
from gevent.event import AsyncResult, Event
from gevent.lock import Semaphore

from gossip.lab.load import worker
from gossip.lab.load.clients import PULLING_CLIENTS, LoadContext
from gossip.lab.load.options import parse_options
from gossip.lab.load.tally import BadReply, Tally
from gossip.lab.load.worker import PullSchedule, Worker, WorkerJob, interleave_kinds, is_hanging
from tests.support.polling import wait_until

block = time.sleep  # stops the whole event loop


def test_a_backlog_does_not_start_after_the_duration_but_was_due():
    schedule = PullSchedule(100.0, pulls=None, duration_s=2.0, rate=1000.0)
    assert all(schedule.take_next(101.9) is not None for _ in range(300))
    assert schedule.take_next(102.0) is None
    assert schedule.count_due(102.5) == 2000


@pytest.mark.parametrize("now", [100.0, 102.01])
def test_a_schedule_that_was_nearly_kept_misses_nothing(now):
    schedule = PullSchedule(100.0, pulls=None, duration_s=2.0, rate=10.0)
    assert all(schedule.take_next(100.0) is not None for _ in range(19))
    assert len(list(iter(lambda: schedule.take_next(now), None))) == 1
    assert schedule.count_due(102.5) == 20


@pytest.mark.parametrize(
    ("slowest_s", "waited_s", "expected"),
    [(None, 0.5, False), (None, 1.1, True), (0.2, 1.1, True), (1.5, 1.6, False), (1.5, 3.1, True)],
)
def test_an_abandoned_pull_fails_if_it_waited_much_longer_than_the_others(slowest_s, waited_s, expected):
    tally = Tally()
    if slowest_s is not None:
        tally.count_start("ask")
        tally.count_answer("ask", slowest_s)
    assert is_hanging(waited_s, tally) == expected


def test_the_counts_add_up_during_a_run_and_after_an_interrupt(monkeypatch):
    numbers = count(1)

    def pull(load):
        tally = load.tally
        assert tally.connections.total() == tally.pulls + tally.errors.total() + tally.unfinished
        number = next(numbers)
        if number % 10 == 0:
            Event().wait()
        if number % 10 == 5:
            raise BadReply("truncated")

    monkeypatch.setitem(PULLING_CLIENTS, "honest", pull)
    monkeypatch.setattr(worker, "_HANGS_S", float("inf"))
    options = parse_options(["127.0.0.1:5001", "--clients", "3"])
    reading, writing = os.pipe()
    with open(reading) as stdin, open(writing, "w") as parent:
        monkeypatch.setattr(sys, "stdin", stdin)
        running = Worker(WorkerJob(options, options.target, (0, 1), None))
        tally = running.load.tally
        run = gevent.spawn(running.run, PullSchedule(monotonic(), pulls=100, duration_s=None, rate=None))
        wait_until(lambda: tally.unfinished == 3 or run.ready(), "three hanging pulls")
        parent.close()
        run.get()
    assert (tally.connections.total(), tally.pulls, tally.errors.total(), tally.unfinished) == (30, 24, 3, 3)
    assert tally.peak_concurrency == 3


@pytest.mark.parametrize(
    "weights", [{"honest": 50, "ask": 25, "pull": 25}, {"honest": 1, "ask": 90, "pull": 9}]
)
def test_every_stretch_of_pulls_has_the_shares_of_the_mix(weights):
    kinds = list(islice(interleave_kinds(weights), 300))
    for length in (4, 10, 100):
        for start in range(200):
            found = Counter(kinds[start : start + length])
            assert all(abs(found[kind] - length * weight / 100) < 2 for kind, weight in weights.items())


@pytest.fixture
def run_worker(monkeypatch):
    """Return a function that runs a worker in this process, and returns its tally."""
    reading, writing = os.pipe()
    monkeypatch.setattr(LoadContext, "exchange", lambda *_: b"")  # a canary's pull

    def run(*args, shard=(0, 1)):
        options = parse_options(["127.0.0.1:5001", *args])
        running = Worker(WorkerJob(options, options.target, shard, None))
        if options.warmup_s:
            running.warm_up()
        running.run(PullSchedule(monotonic(), options.pulls, options.duration_s, options.rate))
        return running.load.tally

    with open(reading) as stdin, open(writing, "w") as parent:
        monkeypatch.setattr(sys, "stdin", stdin)
        yield run
        parent.close()
        gevent.idle()  # the workers stop watching standard input


@pytest.mark.parametrize("args", [("--rate", "1000"), (), ("--clients", "3")], ids=str)
def test_a_short_test_sends_every_kind_in_its_share(args, run_worker, monkeypatch):
    for kind in PULLING_CLIENTS:
        monkeypatch.setitem(PULLING_CLIENTS, kind, lambda _: gevent.sleep(0))
    mix = ("--mix", "honest=8,ask=1,pull=1", *args)
    assert run_worker(*mix, "--pulls", "20").connections == {"honest": 16, "ask": 2, "pull": 2}
    one_each = [run_worker(*mix, "--pulls", "1", shard=(index, 10)).connections for index in range(10)]
    assert sum(one_each, Counter()) == {"honest": 8, "ask": 1, "pull": 1}


def test_a_backlog_after_a_pause_of_the_worker_is_not_the_nodes(run_worker, monkeypatch):
    pauses_s = iter([0.0, 0.4])
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: block(next(pauses_s, 0.0)))
    tally = run_worker("--clients", "2", "--rate", "100", "--pulls", "30")
    assert tally.generator_late >= 25
    assert tally.longest_pause_s > 0.3


def test_an_open_loop_starts_at_most_one_spare_client_per_pull(run_worker, monkeypatch):
    started = []
    run_client = Worker._pull_repeatedly
    monkeypatch.setattr(Worker, "_pull_repeatedly", lambda self: (started.append(1), run_client(self)))
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: None)
    tally = run_worker("--clients", "10000", "--rate", "1000", "--pulls", "5")
    assert tally.pulls == 5 and len(started) <= 6


@pytest.mark.parametrize("clients", [5, 50])
def test_an_open_loop_adds_clients_up_to_its_limit(clients, run_worker, monkeypatch):
    all_busy = Event()

    def pull(load):
        if load.tally.unfinished == min(clients, 20):
            all_busy.set()
        all_busy.wait()

    monkeypatch.setitem(PULLING_CLIENTS, "honest", pull)
    tally = run_worker("--clients", str(clients), "--rate", "1000", "--pulls", "20")
    assert (tally.pulls, tally.peak_concurrency) == (20, min(clients, 20))


def test_a_late_pull_does_not_lack_a_client_while_more_may_start(run_worker, monkeypatch):
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: block(0.003))
    tally = run_worker("--clients", "100", "--rate", "100000", "--pulls", "8")
    assert tally.generator_late > tally.clients_busy == 0


def test_the_clients_of_a_closed_loop_start_in_the_warm_up_and_keep_pulling(run_worker, monkeypatch):
    tallies_at_start = {}

    def pull(load):
        tallies_at_start.setdefault(gevent.getcurrent(), load.tally)
        gevent.sleep(0)

    monkeypatch.setitem(PULLING_CLIENTS, "honest", pull)
    monkeypatch.setattr(worker, "_HANGS_S", 600.0)
    tally = run_worker("--clients", "50", "--warmup-s", "0.001", "--pulls", "200")
    assert len(tallies_at_start) == 50 and not any(each is tally for each in tallies_at_start.values())
    assert (tally.connections.total(), tally.pulls, tally.unfinished) == (200, 200, 0)


@pytest.mark.parametrize(
    ("args", "pulls_meanwhile"),
    [("", 0), ("--rate 1000", 0), ("--rate 1000 --warmup-s 0.001", 0), ("--warmup-s 0.001", 100)],
)
def test_the_measurement_begins_only_when_the_other_workers_are_ready(args, pulls_meanwhile, monkeypatch):
    """Workers that are measured at different times would add up to a rate that the node never got."""
    pulls = []
    reports = []
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: pulls.append(gevent.sleep(0.0001)))
    monkeypatch.setattr(LoadContext, "exchange", lambda *_: b"")
    monkeypatch.setattr(worker, "_write_tally", reports.append)
    monkeypatch.setattr(worker, "_HANGS_S", 600.0)
    monkeypatch.setattr(worker, "gc", SimpleNamespace(disable=lambda: None))
    # The two halves of the barrier are separate pipes here, so that the test sees this worker arrive.
    has_arrived, arrive = os.pipe()
    have_others_arrived, others_arrive = os.pipe()
    stdin, parent = os.pipe()
    options = parse_options(["127.0.0.1:5001", "--clients", "2", "--pulls", "5", *args.split()])
    job = WorkerJob(options, options.target, (0, 2), None, (have_others_arrived, arrive))
    monkeypatch.setattr(
        sys, "stdin", SimpleNamespace(buffer=io.BytesIO(pickle.dumps(job)), fileno=lambda: stdin)
    )
    with open(has_arrived), open(have_others_arrived), open(stdin):
        with open(parent, "w"):
            with open(others_arrive, "w"):
                running = gevent.spawn(worker.run_worker)
                socket.wait_read(has_arrived, timeout=60)
                wanted = len(pulls) + pulls_meanwhile
                wait_until(lambda: len(pulls) >= wanted, "a closed loop to keep up its load")
                gevent.idle()
                has_begun_early = bool(reports)
            running.get()
        gevent.idle()  # the worker stops watching standard input
    assert not has_begun_early
    assert (reports[-1].connections.total(), reports[-1].pulls) == (5, 5)


def test_a_pull_that_hangs_in_the_warm_up_neither_counts_nor_blocks_its_client(run_worker, monkeypatch):
    waits = iter([Event().wait])
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: next(waits, gevent.sleep)())
    monkeypatch.setattr(worker, "_HANGS_S", 0.0)
    tally = run_worker("--clients", "1", "--warmup-s", "0.001", "--pulls", "3")
    assert (tally.pulls, tally.errors.total(), tally.unfinished) == (3, 0, 0)


@pytest.mark.parametrize(("error", "failures"), [(ConnectionRefusedError, 20), (TimeoutError, 0)])
def test_a_run_of_failures_is_an_outage_unless_they_are_timeouts(error, failures, run_worker, monkeypatch):
    numbers = count()

    def pull(_):
        if next(numbers) in range(5, 25):
            raise error

    monkeypatch.setitem(PULLING_CLIENTS, "honest", pull)
    assert run_worker("--clients", "1", "--pulls", "30").outages.total.failures == failures


def test_a_reply_that_arrived_in_the_warm_up_does_not_count(run_worker, monkeypatch):
    counted_without_work = []

    def pull(load):
        tally = load.tally
        gevent.sleep(0)  # the reply is there, but other clients come first
        counted_without_work.append(load.tally is not tally)

    monkeypatch.setitem(PULLING_CLIENTS, "honest", pull)
    monkeypatch.setattr(worker, "_HANGS_S", 600.0)
    monkeypatch.setattr(worker, "GRACE_S", 600.0)
    assert run_worker("--clients", "50", "--warmup-s", "0.001", "--pulls", "50").pulls == 50
    assert not any(counted_without_work)


def test_the_canary_makes_the_commonest_pull_even_if_another_blocks_every_client(run_worker, monkeypatch):
    sent = AsyncResult()
    monkeypatch.setattr(LoadContext, "request_of", lambda _, kind: kind.encode())
    monkeypatch.setattr(LoadContext, "exchange", lambda _, request: sent.ready() or sent.set(request))
    monkeypatch.setitem(PULLING_CLIENTS, "pull", lambda _: None)
    monkeypatch.setitem(PULLING_CLIENTS, "ask", lambda _: sent.wait())
    run_worker("--mix", "pull=9,ask=1", "--clients", "2", "--pulls", "20")
    assert sent.get() == b"pull"


def test_a_slow_pull_at_the_end_is_answered_while_the_node_responds(run_worker, monkeypatch):
    canaries = Semaphore(0)
    monkeypatch.setattr(LoadContext, "exchange", lambda *_: canaries.release())
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: canaries.acquire())
    monkeypatch.setattr(worker, "GRACE_S", 0.001)
    monkeypatch.setattr(worker, "_CATCH_UP_S", 600.0)
    tally = run_worker("--clients", "1", "--rate", "1", "--duration-s", "0.1")
    assert tally.pulls == tally.connections.total() == 1


def test_the_pulls_of_a_node_that_hangs_are_abandoned(run_worker, monkeypatch):
    monkeypatch.setattr(LoadContext, "exchange", lambda *_: Event().wait())
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda _: Event().wait())
    monkeypatch.setattr(worker, "GRACE_S", 0.001)
    monkeypatch.setattr(worker, "_HANGS_S", 0.0)
    monkeypatch.setattr(worker, "_CATCH_UP_S", 600.0)
    tally = run_worker("--clients", "1", "--rate", "1", "--duration-s", "0.1")
    assert tally.errors == {("honest", "unanswered"): 1}


def test_a_pull_that_needed_a_repeat_counts_as_retried(run_worker, monkeypatch):
    numbers = count()
    monkeypatch.setitem(PULLING_CLIENTS, "honest", lambda load: next(numbers) < 3)
    tally = run_worker("--clients", "1", "--pulls", "10")
    assert (tally.pulls, tally.retried, tally.errors.total()) == (10, 3, 0)
