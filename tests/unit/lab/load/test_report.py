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


def summary_of(*args, latency_s=0.001, error="", **counts):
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
    return LoadSummary("x", parse_options(["--spawn", *args]), [tally], None, False)


@pytest.mark.parametrize("flaw", [{"interrupted": True}, {"lost_workers": [-9]}], ids=str)
def test_a_test_that_was_cut_short_meets_no_limit(flaw):
    whole = summary_of("--expect", "max<1s", "--expect", "failed<5%", error="reset")
    assert whole.exit_status == 0
    summary = replace(whole, **flaw)
    assert format_summary(summary)[0] == "expected max<1s: NO, it was 0.001s in an incomplete test"
    report = summary_to_json(summary)
    assert not report["is_complete"] and not any(each["is_met"] for each in report["expected"])


@pytest.mark.parametrize("flaw", [{"unfinished": 1}, {"missed": 1}, {"error": "unanswered"}], ids=str)
def test_a_pending_pull_leaves_the_test_incomplete_and_the_figures_unchanged(flaw):
    summary = summary_of("--expect", "p90<1s", "--expect", "failed<5%", **flaw)
    report = summary_to_json(summary)
    assert (summary.exit_status, report["is_complete"], report["latency_ms"]["max"]) == (0, False, 1.0)
    assert report["failed"] == ("error" in flaw)


def test_the_report_says_which_requests_it_measured():
    assert any("whole legacy table" in line for line in format_summary(summary_of()))
    native = "\n".join(format_summary(summary_of("--mix", "pull=1,slow=1")))
    assert "requests     pull compares digests" in native and "legacy" not in native


def test_the_report_names_the_settings_that_spawn_changed():
    summary = summary_of("--clients", "10000", "--set", "node.shutdown_s=2")
    changed = {"gossip.interval_s": 3600, "listener.backlog": 20_000, "listener.max_callers": 20_000}
    assert summary_to_json(summary)["spawn_settings"] == changed
    line = "250 members, gossip.interval_s=3600, listener.backlog=20000, listener.max_callers=20000"
    assert f"spawned      {line}" in format_summary(summary)
    running = replace(summary, options=parse_options(["127.0.0.1:5001"]))
    assert summary_to_json(running)["spawn_settings"] == {}
    assert not any(line.startswith("spawned") for line in format_summary(running))


def test_the_report_states_each_outcome_and_the_concurrency():
    summary = summary_of(
        error="overloaded", shed=9, retried=4, unfinished=2, missed=3, busy_s=5.0, peak_concurrency=7
    )
    lines = format_summary(summary)
    assert "pulls        due 106, succeeded 96, retried 4, failed 1, unfinished 5" in lines
    assert "concurrency  mean 2.5, at most 7 pulls in progress at once" in lines
    assert any(line.startswith("The node was overloaded") for line in lines)
    assert summary_to_json(summary)["concurrency"] == {"mean": 2.5, "max": 7}
