"""The simulator's checkers catch broken nodes, and its meters count what happened."""

import inspect
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal

import pytest
from msgspec.structs import replace

from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.merge import Merged, RecordMerger
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record, sign_record
from gossip.lab.sim import workers
from gossip.lab.sim.command import main
from gossip.lab.sim.invariants import GroundTruth
from gossip.lab.sim.results import (
    RunResult,
    RunSummary,
    format_summary,
    predict_pull_rounds,
    summarize_values,
    summary_to_json,
)
from gossip.lab.sim.scenario import ClockJump, Links, Newcomers, Partition, Scenario, Stop
from gossip.lab.sim.simulation import run_scenario
from tests.support.attacks import sign_entry
from tests.support.core.harness import secret_of
from tools.search import command as search

FORGING = Scenario(nodes=12, liars=0.3, attack="forge", rounds=12, news=2, seed=5)


def trusting(trust: Literal["verify", "hearsay"]) -> Settings:
    return replace(Settings(), gossip=replace(Settings().gossip, trust=trust))


def believe_hearsay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Break the core, so that it merges second-hand entries in `verify` mode too."""

    def merge(self: RecordMerger, record: Record, source: Address, merged: Merged, now: Instant) -> None:
        if (member := self._table.get(record.address)) is not None:
            merged.events += self._update_member(member, record.entry, record, source, now)

    monkeypatch.setattr(RecordMerger, "merge_relayed_record", merge)


def test_a_node_that_believes_liars_is_caught(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_scenario(FORGING).violation is None
    believe_hearsay(monkeypatch)
    monkeypatch.setattr(workers, "ProcessPoolExecutor", lambda jobs, *_: ThreadPoolExecutor(jobs))
    argv = ["--nodes", "12", "--liars", "0.3", "--attack", "forge", "--seed", "5", "--trials=9", "--json"]
    assert main(argv) == 1
    out, error = capsys.readouterr()
    assert "never announced by" in out
    again = "--nodes 12 --liars 0.3 --attack forge --seed 5"
    assert error == f"to repeat it: python gossipd.py sim {again}\n"
    assert main(again.split()) == 1
    assert "VIOLATION with seed 5" in capsys.readouterr().out


def test_a_false_entry_without_an_event_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def merge(self: RecordMerger, record: Record, *_: object) -> None:
        if (member := self._table.get(record.address)) is not None:
            self._table.update(member, record.entry, record)

    monkeypatch.setattr(RecordMerger, "merge_relayed_record", merge)
    assert "never announced by" in (run_scenario(FORGING).violation or "")


def test_a_decreasing_incarnation_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def sign_with_fixed_incarnation(*args: Any, **kwargs: Any) -> Record:
        arguments = inspect.signature(sign_record).bind(*args, **kwargs).arguments
        return sign_record(**{**arguments, "incarnation_ms": 1_600_000_000_000})

    monkeypatch.setattr("gossip.core.membership.local_node.sign_record", sign_with_fixed_incarnation)
    found = run_scenario(replace(FORGING, liars=0.0)).violation or ""
    assert "announced incarnation 1600000000000 after 1600000000000" in found


def test_two_pulls_in_a_round_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RequestScheduler, "begin_round", lambda self: None)
    monkeypatch.setattr(RequestScheduler, "tick", lambda self, now: None)
    assert "made two pulls in round 0" in (run_scenario(replace(FORGING, liars=0.0)).violation or "")


def test_nodes_that_never_readmit_members_fail_to_converge(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Membership, "queue_due_retries", lambda self, now, busy: None)
    monkeypatch.setattr(Membership, "revive", lambda *_: [])  # a line that TCP repeats may lead to an ack
    cut = Partition(count=3, for_rounds=20)
    scenario = Scenario(nodes=6, rounds=25, news=0, faults=(cut,), converge_rounds=10)
    found = run_scenario(scenario)
    assert "no agreement 10 rounds after the last fault" in (found.violation or "")
    monkeypatch.undo()
    # both halves readmit each other
    assert run_scenario(replace(scenario, converge_rounds=0)).violation is None


def test_ground_truth_covers_announced_entries_and_aliases() -> None:
    one, liar, nobody = Address("10.0.0.1", 1), Address("10.0.0.2", 1), Address("10.0.0.3", 1)
    truth = GroundTruth({liar})
    truth.add_record(sign_entry(Entry(one, 5, 1), secret_of(one)))
    truth.add_record(sign_entry(Entry(liar, 5, 1), secret_of(liar)))
    assert not truth.is_false(Entry(one, 5, 1))
    assert truth.is_false(Entry(one, 5, 2))
    assert not truth.is_false(Entry(liar, 9, 9))
    assert truth.is_false(Entry(nobody, 5, 1))
    truth.add_aliases([nobody])
    assert not truth.is_false(Entry(nobody, 5, 1))


def test_hearsay_among_liars_is_poisoned_and_verify_is_not() -> None:
    poisoned = run_scenario(replace(FORGING, settings=trusting("hearsay")))
    assert poisoned.violation is None
    assert max(poisoned.poisoned) > 0.2
    shown = format_summary(RunSummary((poisoned,)), replace(FORGING, settings=trusting("hearsay")))[-2:]
    assert shown[0].startswith("The liars were believed: up to ")
    assert shown[1].startswith('gossip.trust = "verify" prevents that.')
    assert max(run_scenario(FORGING).poisoned) == 0


def test_liars_are_honest_until_all_know_them() -> None:
    found = run_scenario(replace(FORGING, settings=trusting("hearsay"), warm_up_rounds=5))
    assert found.poisoned[:5] == (0.0,) * 5


def test_detection_is_timed_per_observer_and_overall() -> None:
    found = run_scenario(Scenario(nodes=15, news=0, rounds=40, faults=(Stop(count=2),)))
    assert found.violation is None
    assert (len(found.deaths), len(found.deaths_all), found.missed) == (26, 2, 0)
    assert max(found.deaths) == max(found.deaths_all)
    assert found.wrong == 0


def test_heavy_loss_causes_false_positives_and_a_partition_does_not() -> None:
    lossy = Scenario(nodes=8, news=0, rounds=15, links=Links(loss=0.9))
    assert run_scenario(lossy).wrong > 0
    parted = replace(lossy, links=Links(), faults=(Partition(count=3, for_rounds=10),))
    assert run_scenario(parted).wrong == 0


def test_newcomers_and_clocks_set_back_break_nothing() -> None:
    faults = (ClockJump(count=3, jump_s=-600), Newcomers(at_round=1, count=3, every_rounds=1))
    found = run_scenario(
        Scenario(nodes=12, rounds=15, faults=(*faults, Stop(at_round=8, count=6, for_rounds=2)))
    )
    assert found.violation is None
    assert found.unknown == 0


def test_quantiles_use_the_nearest_rank() -> None:
    spread = summarize_values(range(1, 101))
    assert spread is not None
    assert (spread.count, spread.mean, spread.p50, spread.p99, spread.max) == (100, 50.5, 50, 99, 100)
    assert summarize_values([]) is None
    assert predict_pull_rounds(1000) == pytest.approx(9.696, abs=0.001)


def test_a_summary_counts_all_runs() -> None:
    runs: tuple[RunResult, ...] = tuple(
        run_scenario(Scenario(nodes=8, rounds=5, news=2, seed=seed)) for seed in (1, 2)
    )
    summary_json = summary_to_json(RunSummary(runs))
    assert summary_json["trials"] == 2
    assert summary_json["seeds"] == [1, 2]
    assert summary_json["news_rounds"] == summary_to_json(RunSummary(runs[::-1]))["news_rounds"]
    assert summary_json["pulls_per_node_round"] == round(
        sum(each.connections for each in runs) / 2 / 8 / 5, 6
    )


@pytest.mark.parametrize("seed", [6, 7, 9, 80, 182])  # quick ones that have every kind of fault between them
def test_random_clusters_satisfy_the_invariants(seed: int) -> None:
    assert run_scenario(search.generate_scenario(seed)).violation is None


def test_a_failed_random_cluster_prints_its_repeat_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    believe_hearsay(monkeypatch)
    monkeypatch.setattr(workers, "ProcessPoolExecutor", lambda jobs, *_: ThreadPoolExecutor(jobs))
    scenarios = ((seed, search.generate_scenario(seed)) for seed in range(1, 60, 2))
    seed = next(seed for seed, drawn in scenarios if drawn.attack == "forge" and drawn.liars)
    again = f"--clusters --seed {seed} --seeds 1"
    assert search.main([*again.split(), "--jobs", "1"]) == 1
    assert f"to repeat it: python -m tools.search {again}\n" in capsys.readouterr().err
