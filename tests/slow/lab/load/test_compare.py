"""`load --against` distinguishes real changes from noise."""

import json
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from gevent.event import Event

from gossip.lab.load import command, compare
from gossip.lab.load.clients import CLIENT_KINDS
from gossip.lab.load.compare import ROUNDS, MetricComparison, checkout_version
from gossip.lab.load.measure import run_load
from gossip.lab.load.options import parse_options
from gossip.lab.load.summary import LoadSummary
from gossip.lab.load.tally import Tally
from gossip.lab.load.target import TargetError
from tests.support.processes import DEADLINE_S, ROOT, copy_program


def difference(rng: Random, change: float) -> MetricComparison:
    """Simulate measurements on a host whose speed drifts by a third, with 2 % of noise on top."""
    pace = [rng.uniform(1.0, 1.33) for _ in range(ROUNDS)]
    baseline, current = ([each * rng.gauss(1.0, 0.02) for each in pace] for _ in range(2))
    return MetricComparison(baseline, [each * (1 + change) for each in current])


def test_a_ten_percent_change_is_significant_and_noise_is_not() -> None:
    rng = Random(7)
    assert sum(difference(rng, 0.1).is_significant for _ in range(100)) > 90
    assert sum(difference(rng, 0.0).is_significant for _ in range(100)) <= 3
    assert abs(difference(rng, 0.1).relative_change - 0.1) < 0.05


def test_a_slower_listener_is_detected_by_its_cpu_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_program(tmp_path)
    listener = tmp_path / "gossip/server/net" / "listener.py"
    before, accepted, after = listener.read_text().partition("            self._accepted += 1\n")
    assert accepted
    listener.write_text(
        f"{before}{accepted}            sum(range(4000))  # about 40 µs, of about 90\n{after}"
    )
    monkeypatch.setattr(compare, "ROUNDS", 1)
    monkeypatch.setattr(compare, "_WARMUP_S", 0.0)
    monkeypatch.setattr(compare, "_REPEATS", 4)
    # A number of pulls instead of a duration, after which a busy host would leave some unanswered.
    monkeypatch.setattr(
        compare, "run_load", lambda turn, *more: run_load(replace(turn, pulls=50, duration_s=None), *more)
    )
    few = ["--clients", "50", "--members", "5", "--processes", "1", "--timeout-s", str(DEADLINE_S)]
    options = parse_options(
        ["--against", str(tmp_path), *few, "--mix", ",".join(f"{kind}=1" for kind in CLIENT_KINDS)]
    )
    done: list[int] = []
    found, failures, _, _ = compare.compare_versions(options, options.against, Event(), done.append)
    assert done == [1]
    assert compare.format_failures("before", failures) == []
    failures.baseline["ask", "reset"] += 2
    assert compare.format_failures("before", failures) == ["Pulls failed in before: ask reset 2"]
    assert found["cpu_us_per_pull"].relative_change < -0.1


def test_a_comparison_shows_quartiles_and_the_difference() -> None:
    found = {"pulls_per_s": MetricComparison([1000.0, 1010.0, 990.0] * 6, [2000.0] * 18)}
    assert [" ".join(line.split()) for line in compare.format_comparison("before", found)] == [
        "before here difference in 18 rounds",
        "pulls/s 1,000 (990 to 1,010) 2,000 (2,000 to 2,000) +100.0%, more than noise",
    ]


def test_another_version_is_a_directory_or_a_commit(tmp_path: Path) -> None:
    with checkout_version(str(ROOT)) as program:
        assert program == ROOT / "gossipd.py"
    for neither in (str(tmp_path), "--output=x"):
        with pytest.raises(TargetError, match="expected a directory with gossipd"):
            checkout_version(neither).__enter__()


@pytest.mark.parametrize("cause", ["killed by signal 9", "refused"])
def test_a_comparison_that_fails_reports_its_finished_rounds(monkeypatch, capsys, cause):
    lost = iter([[], [], [-9]])

    def run_round(options, *_):
        summary = LoadSummary("x", options, [Tally()], None, False, lost_workers=next(lost))
        if summary.lost_workers and cause == "refused":
            raise TargetError(cause)
        return [(summary, 1.0)] * 2

    monkeypatch.setattr(compare, "_run_round", run_round)
    monkeypatch.setattr(command, "catch_stop_signals", lambda _: [])
    assert command.main(["--against", str(ROOT), "--clients", "1", "--json"]) == 1
    report = json.loads(capsys.readouterr().out)
    assert report["rounds"] == 2 and cause in report["notes"][0]


@pytest.mark.parametrize(
    ("missed", "is_interrupted", "status"), [(0, False, 0), (9, False, 1), (0, True, 130)]
)
def test_a_comparison_passes_by_the_rule_of_a_single_test(missed, is_interrupted, status, monkeypatch):
    def run_round(options, _programs, interrupted):
        if is_interrupted:
            interrupted.set()
        return [(LoadSummary("x", options, [Tally(elapsed_s=1.0, missed=missed)], None, False), 1.0)] * 2

    monkeypatch.setattr(compare, "_run_round", run_round)
    assert command.main(["--against", str(ROOT), "--clients", "2", "--rate", "9"]) == status
