"""A verdict counts every pull that was due, and weighs stalls and outages by time."""

from collections import Counter

import pytest

from gossip.lab.load.outages import OutageMeter
from tests.unit.lab.load.test_notes import summary, worker
from tests.unit.lab.load.test_summary import stalled

TIMED = ("--duration-s", "9")
OPEN_LOOP = ("--rate", "100")


def assert_verdicts(*workers, missed="", met="", args=()):
    wanted = dict.fromkeys(missed.split(), False) | dict.fromkeys(met.split(), True)
    result = summary(*workers, args=(*args, *(f"--expect={each}" for each in wanted)))
    assert {each.expectation.text: each.is_met for each in result.verdicts} == wanted


def verdict_on(limit, *workers):
    (verdict,) = summary(*workers, args=(*TIMED, "--expect", limit)).verdicts
    return verdict


def failing(reason, count, kind="honest", pulls=970, **fields):
    return worker(pulls=pulls, errors=Counter({(kind, reason): count}), **fields)


def gone(for_s, failures, pulls, **fields):
    """Return the tally of a 9 s test whose node refused every pull for `for_s`."""
    outages = OutageMeter()
    for number in range(failures):
        at = for_s * number / (failures - 1)
        outages.count_failure(at, at)
    return failing("refused", failures, pulls=pulls, elapsed_s=9.0, outages=outages, **fields)


@pytest.mark.parametrize("args", [(), OPEN_LOOP], ids=["closed", "open"])
@pytest.mark.parametrize(
    "tally",
    [
        failing("timeout", 30),
        failing("quiet", 30, "pull"),
        failing("unanswered", 30, "ask"),
        worker(pulls=970, unfinished=10, missed=20),
    ],
    ids=["timeout", "half a reply", "unanswered", "unfinished"],
)
def test_a_pull_without_a_reply_is_a_failure_and_slower_than_any_limit(tally, args):
    assert_verdicts(
        tally,
        missed="p97.1<1s p99<1s p99<1000s max<1s p100<1s mean<60ms failed<3% failed<30",
        met="p50<2ms p97<2ms mean<62ms failed<=3% failed<=30 rate>50 p99>1us",
        args=("--timeout-s", "2", *args),
    )


def test_a_healthy_node_is_judged_by_the_printed_figures():
    assert_verdicts(worker(), met="p99<=1ms max<=1000us mean<=0.001s failed<=0 failed<=0%", missed="p1<1ms")


def test_one_lost_packet_misses_only_the_limits_that_allow_no_exception():
    tally = failing("timeout", 1, pulls=9999)
    assert_verdicts(tally, met="p99.9<2ms mean<3ms failed<0.1% failed<2", missed="max<1s failed<1")


def test_an_unanswered_pull_counts_as_no_faster_than_the_answered_ones():
    """The answered pulls waited 3 s for a client, which is longer than the timeout."""
    assert_verdicts(worker(3.0, missed=400), missed="mean<2s", met="mean<=3s", args=("--timeout-s", "1"))


def test_scattered_failures_count_as_printed_and_have_no_latency():
    assert_verdicts(failing("reset", 7, pulls=93), met="failed<=7% failed<=7 max<2ms", missed="failed<7%")


def test_the_errors_of_misbehaving_clients_do_not_count():
    assert_verdicts(failing("timeout", 500, "slow"), met="max<2ms failed<1")


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize(("failures", "pulls"), [(20, 1980), (1500, 500)], ids=["few clients", "many"])
def test_an_outage_counts_by_its_time_however_fast_the_clients_failed(failures, pulls, workers):
    tallies = [gone(3.0, failures, pulls)] * workers
    assert_verdicts(*tallies, missed="failed<25% failed<33%", met="failed<34% p99<2ms max<2ms", args=TIMED)


@pytest.mark.parametrize(("failures", "pulls"), [(20, 1980), (1500, 500)], ids=["few clients", "many"])
def test_a_limit_on_the_count_takes_the_real_failures_of_an_outage(failures, pulls):
    tally = gone(3.0, failures, pulls)
    assert_verdicts(tally, missed=f"failed<{failures}", met=f"failed<={failures}", args=TIMED)


def test_a_node_that_dies_cannot_pass_by_using_up_the_pulls_quickly():
    args = ("--pulls", "2000")
    assert_verdicts(gone(0.9, 1500, 500), missed="failed<75%", met="failed<=75%", args=args)
    assert_verdicts(gone(3.0, 20, 1980), missed="failed<33%", met="failed<34%", args=args)


def test_failures_outside_an_outage_add_to_it():
    tally = gone(3.0, 20, 900)
    tally.errors["honest", "truncated"] = 100
    assert_verdicts(tally, missed="failed<40%", met="failed<=40%", args=TIMED)


def test_a_node_that_never_answered_failed_every_pull():
    assert_verdicts(gone(8.9, 500, 0), missed="failed<100% p50<1000s")


def test_an_open_loop_hides_an_outage_only_if_it_runs_out_of_clients():
    assert_verdicts(gone(3.0, 100, 800), met="failed<12%", args=OPEN_LOOP)
    assert_verdicts(
        gone(3.0, 100, 800, clients_busy=200), missed="failed<33%", met="failed<34%", args=OPEN_LOOP
    )


def test_a_stall_until_the_end_would_have_left_its_pulls_unfinished():
    """The node hangs after 13 of 19 s, and the test waits one more second."""
    tally = stalled(7, is_stalled=True, unfinished=1)
    args = ("--duration-s", "19")
    assert_verdicts(tally, missed="failed<31% p70<100s mean<3s", met="failed<32% p68<2ms", args=args)
    assert_verdicts(stalled(7), met="failed<1% p70<100s", args=args)


def test_a_stall_that_began_with_the_end_of_the_test_hides_no_pull():
    tally = stalled(1, is_stalled=True, unfinished=1)
    assert_verdicts(tally, met="failed<1% p99<2ms", args=("--duration-s", "19"))


@pytest.mark.parametrize(
    ("limit", "tally", "ending"),
    [
        ("p99<1s", failing("timeout", 30), "NO, it was 0.001s, but 30 of 1,000 pulls timed out"),
        (
            "failed<1",
            worker(pulls=98, unfinished=2),
            "NO, it was 0, but 2 of 100 pulls were unfinished, so 2 of evenly arriving pulls count as failed",
        ),
        (
            "failed<50%",
            gone(3.0, 1500, 500),
            "yes, it was 75%, but every pull failed for 3.0 of 9.0 s, "
            "so 33.3% of evenly arriving pulls count as failed",
        ),
    ],
)
def test_a_verdict_that_differs_from_the_printed_figure_says_why(limit, tally, ending):
    verdict = verdict_on(limit, tally)
    assert verdict.format() == f"expected {limit}: {ending}"
    assert verdict.to_json()["reason"] == ending.partition(", but ")[2]


def test_a_verdict_that_agrees_with_the_printed_figure_has_no_reason():
    verdict = verdict_on("p50<1s", failing("timeout", 30))
    assert verdict.to_json() == {"limit": "p50<1s", "found": 0.001, "is_met": True, "reason": None}


def test_a_rarer_kind_that_hangs_voids_the_test_only_if_it_blocks_every_client_at_the_end():
    args = (*TIMED, "--mix", "honest=19,ask=1", "--clients", "4")
    limits = "failed<1% p95<1s"
    assert_verdicts(failing("timeout", 4, "ask", elapsed_s=12.0), missed=limits, args=args)
    assert_verdicts(failing("timeout", 3, "ask", elapsed_s=12.0), met=limits, args=args)
    assert_verdicts(failing("timeout", 8, "ask", elapsed_s=9.0), met=limits, args=args)
