"""A stall of the node fails the thresholds that evenly arriving pulls would have missed, and no others."""

import pytest

from gossip.lab.load.report import format_summary
from gossip.lab.load.tally import Tally
from tests.unit.lab.load.test_notes import summary, worker


def stalled(*stalls_s, **fields):
    """Return the tally of a 20 s test whose answered pulls all took a millisecond."""
    longest = {"longest_stall_s": max(stalls_s), "longest_gap_s": max(stalls_s)}
    return worker(elapsed_s=20.0, stalls_s=[*stalls_s], **longest, **fields)


@pytest.mark.parametrize(
    ("stalls_s", "missed", "met"),
    [
        ([14], "p99<500ms p50<1s max<5s mean<1s failed<1% failed<10", "rate>1 p99>1us p99<15s failed<30%"),
        ([2], "p99<500ms p100<1s mean<50ms", "p50<5ms failed<1% failed<=0"),
        ([0.8], "max<500ms", "p99<1s max<1s mean<1s p90<500ms"),
        ([0.8] * 10, "p90<500ms", "p99<1s"),
    ],
)
def test_which_thresholds_a_stall_fails(stalls_s, missed, met):
    wanted = dict.fromkeys(missed.split(), 3) | dict.fromkeys(met.split(), 0)
    assert {
        each: summary(stalled(*stalls_s), args=("--expect", each)).exit_status for each in wanted
    } == wanted


def test_the_verdict_names_the_stall():
    (verdict,) = summary(stalled(14), args=("--expect", "failed<1%")).verdicts
    assert verdict.format() == (
        "expected failed<1%: NO, it was 0%, but the node stalled for 14.0 of 20.0 s, "
        "so 20% of evenly arriving pulls count as failed"
    )


def test_an_open_loop_hides_a_stall_only_if_it_runs_out_of_clients():
    args = ("--rate", "5", "--expect", "failed<1%")
    assert summary(stalled(14), args=args).exit_status == 0
    assert summary(stalled(14, clients_busy=60), args=args).exit_status == 3


def test_the_status_stays_without_a_threshold_or_without_a_stall_of_the_node():
    args = ("--expect", "p99<500ms")
    assert summary(stalled(14)).exit_status == 0
    assert summary(worker(longest_pause_s=14.0, longest_gap_s=14.0), args=args).exit_status == 0
    assert summary(stalled(14), worker(longest_gap_s=0.02), args=args).exit_status == 0


def shedding(late, *args):
    """Return a 10 s test of 1,000 pulls, of which `late` were shed, and answered 3 s after the end."""
    tally = Tally(elapsed_s=13.0, shed=late)
    for number in range(1000):
        tally.count_start("honest", number / 100)
    for _ in range(1000 - late):
        tally.count_answer("honest", 0.001, 10.0)
    for _ in range(late):
        tally.count_answer("honest", 4.0, 13.0, is_retried=True)
    return summary(tally, args=("--duration-s", "10", *args))


def test_the_last_pauses_do_not_count_as_the_nodes_time():
    closed = shedding(200)
    assert (closed.pulls_per_s, closed.exit_status) == (80, 0)


@pytest.mark.parametrize("limit", [(), ("--expect", "failed<1%")])
def test_a_node_that_sheds_and_falls_behind_the_rate_fails_without_a_failed_pull(limit):
    behind = shedding(200, "--rate", "100", *limit)
    assert (behind.failed, behind.exit_status) == (0, 1)
    assert format_summary(behind)[0] == "FAILED: the node did not keep up with --rate"
    assert shedding(10, "--rate", "100", *limit).exit_status == 0
