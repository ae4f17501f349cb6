"""A note blames the node only on evidence, and names a cause that was observed."""

from collections import Counter
from dataclasses import replace

import pytest

from gossip.lab.load.compare import collect_notes
from gossip.lab.load.notes import find_notes
from gossip.lab.load.options import parse_options
from gossip.lab.load.summary import Baseline, LoadSummary, ServerUsage
from gossip.lab.load.tally import Tally

STALL = {"longest_stall_s": 2.0, "longest_gap_s": 2.0}


def worker(latency_s=0.001, pulls=100, **fields):
    tally = Tally(elapsed_s=2.0, busy_s=pulls * latency_s)
    for _ in range(pulls):
        tally.count_start("honest")
        tally.count_answer("honest", latency_s)
    return replace(tally, **fields)


def summary(*workers, args=(), **fields):
    plain = LoadSummary("x", parse_options(["--spawn", *args]), workers, None, False, Baseline(0.001))
    return replace(plain, **fields)


def test_a_stall_is_reported_in_either_loop_with_what_the_node_did():
    (closed,) = find_notes(summary(worker(**STALL, stall_activity="running"))).values()
    assert closed.startswith("The node stalled for 2.0 s") and "was busy" in closed
    assert closed.endswith("with --rate 25 they do.")
    notes = find_notes(summary(worker(**STALL, clients_busy=50), args=("--rate", "50")))
    assert "--rate" not in notes["node_stalled"]
    assert "waiting for the stalled node" in notes["clients_busy"]


def test_a_stall_needs_one_witness_and_no_worker_that_was_answered():
    assert "node_stalled" in find_notes(summary(worker(**STALL), worker(pulls=1, longest_gap_s=2.0)))
    assert find_notes(summary(worker(**STALL), worker(longest_gap_s=0.02))) == {}


def test_the_round_trips_to_a_distant_node_are_no_stall_and_no_hello_wait():
    assert find_notes(summary(worker(1.9, **STALL), baseline=Baseline(1.9))) == {}


@pytest.mark.parametrize(
    ("tally", "baseline", "causes"),
    [
        (worker(0.201), Baseline(0.2, waits_for_hello=True), ["hello_wait"]),
        (worker(2.0, **STALL), Baseline(None, waits_for_hello=True), ["hello_wait"]),
        (worker(pulls=0, **STALL), Baseline(None, waits_for_hello=True), ["hello_wait"]),
        (worker(0.201), Baseline(0.001), []),  # only the load made the pulls slow
        (worker(0.001), Baseline(0.2, waits_for_hello=True), []),  # only the preflight was slow
    ],
)
def test_the_hello_wait_is_named_only_if_the_idle_node_showed_it(tally, baseline, causes):
    assert list(find_notes(summary(tally, baseline=baseline))) == causes


@pytest.mark.parametrize(
    ("result", "cause", "is_generator"),
    [
        (summary(worker(longest_pause_s=1.0, generator_late=50)), "generator_paused", True),
        (summary(worker(errors=Counter({("honest", "no_local_port"): 3}))), "generator_exhausted", True),
        (summary(worker(1.0), listen_overflows=7), "listen_queue", False),
        (summary(worker(), has_node_exited=True), "node_exited", False),
        (summary(worker(), server=ServerUsage(1, 0.2, 1.5, 1, 0)), "node_starved", False),
    ],
)
def test_each_observed_cause_has_one_note(result, cause, is_generator):
    assert (list(find_notes(result)), result.was_bottleneck) == ([cause], is_generator)


@pytest.mark.parametrize("mix", ["honest=1", "pull=1", "ask=1,slow=1"])
def test_plaintext_against_a_node_that_prefers_tls_is_named_for_every_mix(mix):
    result = summary(worker(0.201), args=("--mix", mix), baseline=Baseline(0.2, waits_for_hello=True))
    (note,) = find_notes(result).values()
    assert "Its members then use TLS" in note


def test_clients_are_too_few_only_if_pulls_did_not_queue_at_the_node():
    too_few = summary(worker(0.2, clients_busy=50))
    assert "a pull takes 200 ms, so this rate needs more --clients" in find_notes(too_few)["clients_busy"]
    queued = summary(worker(0.2, clients_busy=50, busy_s=100.0))
    assert "the node didn't keep up" in find_notes(queued)["clients_busy"]
    assert (too_few.was_bottleneck, queued.was_bottleneck) == (True, False)


def test_a_comparison_lists_each_cause_once_per_version():
    rounds = [[summary(worker()), summary(worker(longest_pause_s=pause_s))] for pause_s in (1.0, 0.0, 2.0)]
    (note,) = collect_notes("before", rounds)
    assert note.startswith("Here, in 2 of 3 rounds: The load generator itself stalled for 2.0 s.")
