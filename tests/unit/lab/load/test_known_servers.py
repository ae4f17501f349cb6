"""The rate and the verdict for servers whose behaviour is known, in simulated time."""

from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from gossip.lab.load import stalls
from gossip.lab.load.clients import LoadContext
from gossip.lab.load.options import parse_options
from gossip.lab.load.ramp import run_ramp
from gossip.lab.load.report import format_summary
from gossip.lab.load.summary import Baseline, LoadSummary
from gossip.lab.load.worker import PullSchedule
from gossip.lab.sim.clock import Scheduler

# A server is a function from the time of a request to the wait for its reply.


def tail(slow_s, every, usual_s=0.02):
    numbers = count(1)
    return lambda _: usual_s if next(numbers) % every else slow_s


def slowing(slow_s, after):
    numbers = count()
    return lambda _: 0.02 if next(numbers) < after else slow_s


def pausing(pause_s):
    """Answer nothing for a fifth of the time."""
    return lambda now: 0.005 + max(0.0, pause_s - (now + 2 * pause_s) % (5 * pause_s))


def queue(capacity, then=lambda _: 0.0):
    free_at = 0.0

    def wait_s(now):
        nonlocal free_at
        free_at = max(free_at, now) + 1 / capacity
        return free_at - now + then(now)

    return wait_s


@pytest.fixture
def simulate(monkeypatch):
    """Return a function that runs the real schedule, tally and stall monitor against a server."""

    def run(server, options):
        clock = Scheduler()
        load = LoadContext(options.target, options.timeout_s, Random())
        tally = load.tally
        schedule = PullSchedule(0.0, options.pulls, options.duration_s, options.rate)
        canaries = SimpleNamespace(
            spawn=lambda send: clock.call_at(clock.now + server(clock.now), send), kill=lambda **_: None
        )
        monkeypatch.setattr(LoadContext, "exchange", lambda *_: b"")
        monkeypatch.setattr(stalls, "monotonic", lambda: clock.now)
        monkeypatch.setattr(stalls, "Group", lambda: canaries)
        monitor = stalls.StallMonitor(load, None, "honest", options.shortest_stall_s)
        ended = []

        def client():
            while (due := schedule.take_next(clock.now)) is not None:
                yield due
                tally.count_start("honest", clock.now)
                yield clock.now + server(clock.now)
                tally.count_answer("honest", clock.now - due, clock.now)
                tally.elapsed_s = clock.now

        def sleep(seconds):
            clock.run_until(clock.now + seconds)
            if len(ended) == options.total_clients:
                raise EOFError

        for _ in range(options.total_clients):
            clock.spawn(client(), ended.append)
        monkeypatch.setattr(stalls, "gevent", SimpleNamespace(sleep=sleep))
        with pytest.raises(EOFError):
            monitor.run()
        tally.missed = schedule.count_due(clock.now) - tally.connections.total()
        return LoadSummary("x", options, [tally], None, False, Baseline(0.005))

    return run


def parse(args):
    return parse_options(["127.0.0.1:5001", *args.split()])


@pytest.mark.parametrize("limit", ["", "rate>20", "p10<10s", "max>1ms"])
def test_pulls_that_never_started_fail_the_test_whichever_limit_it_has(limit, simulate):
    options = parse("--rate 200 --clients 4 --duration-s 7" + (limit and f" --expect {limit}"))
    result = simulate(queue(40), options)
    assert result.exit_status == 1
    assert format_summary(result)[0].startswith("FAILED: 1,11")
    assert simulate(queue(400), options).exit_status == 0


@pytest.mark.parametrize(("limit", "status"), [("failed<90%", 0), ("failed<70%", 3), ("mean<2s", 3)])
def test_only_a_limit_on_failures_allows_pulls_that_never_started(limit, status, simulate):
    args = f"--rate 200 --clients 4 --duration-s 7 --timeout-s 1 --expect failed<99% --expect {limit}"
    assert simulate(queue(40), parse(args)).exit_status == status


@pytest.mark.parametrize("clients", [1, 8])
@pytest.mark.parametrize("pause_s", [0.05, 0.2, 0.4, 1.0])
def test_a_closed_loop_judges_frequent_pauses_as_an_open_loop_does(pause_s, clients, simulate):
    """For evenly arriving pulls, p95 is three quarters of a pause, and the mean a tenth."""
    wanted = {f"p95<{0.5 * pause_s:g}s": 3, f"p95<{pause_s + 0.01:g}s": 0, "p75<10ms": 0, "mean<7ms": 3}
    for loop in (f"--clients {clients}", "--rate 100"):
        found = {
            limit: simulate(pausing(pause_s), parse(f"{loop} --duration-s 5 --expect {limit}")).exit_status
            for limit in wanted
        }
        assert found == wanted


@pytest.mark.parametrize("clients", [1, 2])
def test_a_slow_tail_is_no_pause_although_it_holds_every_client(clients, simulate):
    rng = Random(1)
    options = parse(f"--clients {clients} --duration-s 30 --expect p90<150ms --expect p95<40ms")
    assert simulate(lambda _: 0.45 if rng.random() < 0.02 else 0.01, options).exit_status == 0


def test_canaries_do_not_slow_down_a_healthy_server(simulate):
    assert simulate(queue(33), parse("--clients 1 --duration-s 5 --expect max<35ms")).exit_status == 0


@pytest.mark.parametrize(
    ("make_server", "args", "rate"),
    [
        (lambda: tail(0.9, 50), "--rate 100 --duration-s 3", 100),
        (lambda: tail(4.0, 50), "--rate 100 --pulls 300", 100),
        (lambda: tail(4.0, 550), "--clients 10 --pulls 600", 500),
        (lambda: tail(2.0, 1), "--rate 100 --duration-s 3", 100),
        (lambda: tail(0.1, 1), "--clients 50 --duration-s 4", 500),
        (lambda: queue(80), "--rate 100 --duration-s 3", 80),
        (lambda: queue(80, tail(0.9, 50)), "--rate 100 --duration-s 3", 80),
        (lambda: queue(500), "--clients 1000 --pulls 1000", 500),
        (lambda: lambda now: 0.01 if now < 2 else 5 - now, "--rate 100 --duration-s 3", 57),
        (lambda: slowing(8.0, after=600), "--pulls 1000", 119),
    ],
    ids=[
        "tail",
        "long tail",
        "one reply",
        "far",
        "closed",
        "queue",
        "queue and tail",
        "burst",
        "stall",
        "slow",
    ],
)
def test_the_rate_is_that_at_which_the_server_answered(make_server, args, rate, simulate):
    assert simulate(make_server(), parse(args)).pulls_per_s == pytest.approx(rate, rel=0.03)


@pytest.mark.parametrize(("slow_s", "every"), [(0.02, 1), (0.9, 50), (4.0, 50), (0.9, 10)])
def test_a_ramp_finds_the_capacity_of_a_server_with_a_slow_tail(slow_s, every, simulate):
    ramp = run_ramp(parse("--ramp --rate 60"), lambda step: simulate(queue(200, tail(slow_s, every)), step))
    assert ramp.exit_status == 0
    assert ramp.max_sustained_rate == pytest.approx(200, rel=0.11)
