"""The figures in the summary of a load test."""

from dataclasses import replace

import pytest

from gossip.lab.load.options import parse_options
from gossip.lab.load.report import format_summary, summary_to_json
from gossip.lab.load.summary import LoadSummary
from gossip.lab.load.tally import Tally


def test_an_open_loop_reports_no_more_than_the_rate_that_was_due():
    options = parse_options(["--spawn", "--rate", "1", "--duration-s", "2s", "--expect", "rate>1.5"])
    tally = Tally(elapsed_s=1.001)  # the pulls were due after 0 and 1 s
    for _ in range(2):
        tally.latency_us["honest"].record(1000)
    summary = LoadSummary("x", options, [tally], None, False)
    assert (summary.pulls_per_s, summary.exit_status) == (1.0, 3)


def summary_of(*args, latency_s=0.001, interrupted=False, error="", **counts):
    """Return the summary of a 2 s test with 100 answered pulls, and perhaps one that failed."""
    tally = Tally(elapsed_s=2.0)
    for _ in range(100):
        tally.count_start("honest")
        tally.count_answer("honest", latency_s)
    if error:
        tally.count_start("honest")
        tally.count_error("honest", error)
    tally = replace(tally, **counts)
    tally.connections["honest"] += tally.unfinished
    return LoadSummary("x", parse_options(["--spawn", *args]), [tally], None, interrupted)


@pytest.mark.parametrize(
    "flaw", [{"interrupted": True}, {"unfinished": 1}, {"missed": 1}, {"error": "unanswered"}], ids=str
)
def test_an_incomplete_test_meets_no_limit(flaw):
    limits = ("--expect", "max<1s", "--expect", "failed<5%")
    assert summary_of(*limits, error="reset").exit_status == 0
    summary = summary_of(*limits, **flaw)
    assert summary.exit_status == 3
    assert format_summary(summary)[0] == "expected max<1s: NO, it was 0.001s in an incomplete test"
    report = summary_to_json(summary)
    assert not report["is_complete"] and not any(each["is_met"] for each in report["expected"])


def test_the_report_states_each_outcome_and_the_concurrency():
    summary = summary_of(
        error="overloaded", retried=4, unfinished=2, missed=3, busy_s=5.0, peak_concurrency=7
    )
    lines = format_summary(summary)
    assert "pulls        due 106, succeeded 96, retried 4, failed 1, unfinished 5" in lines
    assert "concurrency  mean 2.5, at most 7 pulls in progress at once" in lines
    assert any(line.startswith("The node was overloaded") for line in lines)
    assert summary_to_json(summary)["concurrency"] == {"mean": 2.5, "max": 7}
