"""`load --ramp` finds the highest sustained rate, and reports failures as a single load test does."""

from dataclasses import replace

import pytest

from gossip.lab.load.options import parse_options
from gossip.lab.load.ramp import format_ramp, run_ramp
from gossip.lab.load.summary import LoadSummary
from gossip.lab.load.tally import Tally
from gossip.lab.load.target import TargetError
from gossip.version import __version__


def node(limit=1000.0, *, slow_above=1000.0, failing_above=1e9, dies_above=1e9, interrupted=False):
    """Simulate a node that answers up to `limit` pulls per second, in 1 ms until it gets slow."""

    def run(options):
        if options.rate > dies_above:
            raise TargetError("x doesn't answer (refused)")
        tally = Tally(elapsed_s=options.duration_s)
        for _ in range(int(min(options.rate, limit) * options.duration_s)):
            tally.latency_us["honest"].record(1000 if options.rate <= slow_above else 1_020_000)
        if options.rate > failing_above:
            tally.errors["honest", "truncated"] += 1
        return LoadSummary("x", options, [tally], None, interrupted)

    return run


def ramp_of(target, *limits):
    expected = [f"--expect={limit}" for limit in limits]
    return run_ramp(parse_options(["--spawn", "--ramp", "--duration-s", "500ms", *expected]), target)


def test_the_rate_rises_until_the_node_no_longer_keeps_up():
    ramp = ramp_of(node())
    assert [step.rate for step in ramp.steps] == sorted(step.rate for step in ramp.steps)
    assert 900 < ramp.max_sustained_rate < 1060
    assert ramp.exit_status == 0
    lines = format_ramp(ramp)
    assert lines[-1] == f"The node keeps up with {ramp.max_sustained_rate:,.0f} pulls/s."
    assert lines[0].endswith("p99 ms, on a logarithmic scale")
    slowest, ticks, labels = lines[len(ramp.steps) :][:3]
    assert labels.split() == ["1", "10", "100", "1,000", "10,000"]
    assert (len(lines[1]), len(slowest)) == (labels.index("1") + 1, labels.index("1,000") + 2)
    assert [ticks[labels.index(label)] for label in labels.split()] == ["+"] * 5
    assert "e+" not in "".join(lines)


def test_an_interrupted_step_is_discarded_and_meets_no_limit():
    assert ramp_of(node(interrupted=True)).steps == []
    assert ramp_of(node(interrupted=True)).exit_status == 130
    assert ramp_of(node(interrupted=True), "p99<1s").exit_status == 3


def test_a_ramp_that_is_interrupted_after_good_steps_meets_no_limit():
    ramp = ramp_of(lambda options: node(interrupted=options.rate > 200)(options), "p99<1s")
    assert (ramp.max_sustained_rate, ramp.exit_status) == (150, 3)
    assert format_ramp(ramp)[0].endswith("in an incomplete test")


def test_an_incomplete_step_is_not_sustained_but_does_not_fail_the_ramp():
    def run(options):
        summary = node()(options)
        summary.worker_tallies[0].unfinished = int(options.rate > 300)
        return summary

    ramp = ramp_of(run, "failed<1")
    assert 250 < ramp.max_sustained_rate <= 300
    assert ramp.exit_status == 0


def test_a_step_whose_timeouts_reach_the_percentile_is_not_sustained():
    def run(options):
        summary = node()(options)
        summary.worker_tallies[0].errors["honest", "timeout"] = 5 * (options.rate > 300)
        return summary

    assert ramp_of(run, "failed<10%", "p90<1s").max_sustained_rate > 900
    assert 250 < ramp_of(run, "failed<10%", "p99<1s").max_sustained_rate <= 300


def test_the_report_says_what_was_measured():
    ramp = ramp_of(node(), "p99<1s")
    report = ramp.to_json()
    assert (report["version"], report["target"], report["steps"][0]["p95"]) == (__version__, "x", 1.0)
    first_step = {"is_ramp": True, "rate": 100, "pulls": None, "duration_s": 0.5, "expected": ["p99<1s"]}
    assert first_step.items() <= report["options"].items()
    assert any("whole legacy table" in line for line in format_ramp(ramp))


def test_failed_pulls_are_named_and_fail_the_ramp():
    ramp = ramp_of(node(failing_above=300))
    assert ramp.exit_status == 1
    assert 250 < ramp.max_sustained_rate <= 300
    assert format_ramp(ramp)[-2].startswith("errors: honest truncated ")
    assert ramp.to_json()["steps"][-1]["errors"] == {"honest": {"truncated": 1}}


def test_a_target_without_any_valid_reply_has_no_latency():
    lines = format_ramp(ramp_of(node(0, failing_above=0)))
    assert lines[1].split() == ["100", "0", "1", "-", "-"]
    assert lines[-1] == "Pulls failed at 100 pulls/s."


def test_the_steps_survive_the_death_of_the_target():
    ramp = ramp_of(node(dies_above=200), "failed<50%")
    assert [step.rate for step in ramp.steps] == [100, 150]
    assert (ramp.exit_status, ramp.to_json()["error"]) == (1, "x doesn't answer (refused)")
    with pytest.raises(TargetError):
        ramp_of(node(dies_above=0))


@pytest.mark.parametrize(
    ("target", "limits", "status"),
    [
        (node(), ["rate>800"], 0),
        (node(), ["rate>1500"], 3),
        (node(slow_above=400), ["p99<20ms", "rate>300"], 0),
        (node(slow_above=400), ["p99<20ms", "rate>500"], 3),
        (node(), ["p99<1us"], 3),
        (node(failing_above=300), ["failed<5%"], 0),
        (node(failing_above=300), ["failed<1"], 3),
    ],
)
def test_limits_decide_the_exit_status(target, limits, status):
    ramp = ramp_of(target, *limits)
    assert ramp.exit_status == status
    assert any(": NO," in line for line in format_ramp(ramp)) == (status == 3)


def test_a_distant_node_keeps_up_although_its_last_reply_ends_each_step_late():
    def distant(options):
        tally = Tally(elapsed_s=options.duration_s + 0.2)
        for _ in range(int(min(options.rate, 1000) * options.duration_s)):
            tally.latency_us["honest"].record(200_000)
        return LoadSummary("x", options, [tally], None, False)

    assert 900 < ramp_of(distant).max_sustained_rate < 1060


@pytest.mark.parametrize(
    ("flaw", "note"),
    [
        ({"longest_pause_s": 0.4}, "The load generator itself stalled for 0.4 s."),
        ({"clients_busy": 20, "busy_s": 0.011}, "so this rate needs more --clients"),
    ],
)
def test_a_ramp_does_not_blame_the_node_for_a_limit_of_the_clients(flaw, note):
    def run(options):
        summary = node(20)(options)
        return replace(summary, worker_tallies=[replace(summary.worker_tallies[0], **flaw)])

    ramp = ramp_of(run)
    *_, cause, conclusion = format_ramp(ramp)
    assert cause.startswith("At 100 pulls/s: ") and note in cause
    assert conclusion == "The clients could not reach 100 pulls/s; the node may be faster."
    assert ramp.to_json()["notes"] == [cause]


def test_a_killed_worker_ends_the_ramp_without_blaming_the_node():
    ramp = ramp_of(lambda options: replace(node()(options), lost_workers=[-9] if options.rate > 200 else []))
    assert ([step.rate for step in ramp.steps], ramp.exit_status) == ([100, 150, 225], 1)
    *_, note, conclusion = format_ramp(ramp)
    assert "killed by signal 9" in note and "at least 150 pulls/s" in conclusion


@pytest.mark.parametrize("sign", ["overloaded", "repeated", "backlog"])
def test_overload_ends_a_ramp_but_fails_it_only_in_the_first_step(sign):
    def overloaded_above(capacity):
        def run(options):
            summary = node(capacity)(options)
            (tally,) = summary.worker_tallies
            excess = max(0, int(options.rate - capacity))
            if sign == "backlog":
                tally.missed = excess
            elif sign == "repeated":
                tally.shed = excess
            else:
                tally.errors["honest", sign] = excess
            return summary

        return run

    ramp = ramp_of(overloaded_above(500))
    assert ramp.exit_status == 0
    assert format_ramp(ramp)[-1] == f"The node keeps up with {ramp.max_sustained_rate:,.0f} pulls/s."
    assert ramp_of(overloaded_above(20), "p1<1s").exit_status != 0
    assert ramp_of(overloaded_above(20)).exit_status == 1


def test_a_step_with_a_shed_handshake_is_not_sustained_although_its_repeat_succeeds():
    def run(options):
        summary = node(5000)(options)
        summary.worker_tallies[0].shed = int(options.rate > 500)
        return summary

    assert 400 < ramp_of(run).max_sustained_rate <= 500
