"""The fuzzing search finds no violation in the real core, and does find violations that are planted."""

import re
from math import inf
from random import Random

import pytest

from gossip.core import merge, snapshot
from gossip.core.detection import indirect_probe, refutation
from gossip.core.detection.failure_detector import AccusationQuota
from gossip.core.detection.indirect_probe import _Challenge
from gossip.core.detection.refutation import Refutations
from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.effects import Output
from gossip.core.events import MemberBlacklisted, QueryReceived, UserEventReceived
from gossip.core.membership.audits import Audits
from gossip.core.membership.lifecycle import Membership
from gossip.core.peers import Certification
from gossip.core.replies import ReplyHandler
from gossip.core.settings import Settings
from gossip.core.snapshot import PersistedMember
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.messages import REFUTE
from gossip.core.wire.record import sign_record
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.world import SimulatedWorld
from tests.support.simulated_nodes import start_cluster
from tools.search import cluster as search_cluster
from tools.search import command as search
from tools.search import invariants as search_invariants
from tools.search.cluster import STEP_HANDLERS, Liar, LineCorpus, SearchStep
from tools.search.invariants import ObservedWorld, SearchInvariants, reachable_objects

ONE, OTHER = Address("10.0.0.1", 5001), Address("10.0.0.2", 5001)
CLUSTER_SEED = 6  # two liars, and nodes that share no stream
STEP_SEEDS = {"withhold": 1, "accuse": 1, "refute": 0}  # the longest attacks


@pytest.fixture
def plain_setup(monkeypatch):
    """For steps whose timing was found in a plain cluster."""
    monkeypatch.setattr(search_cluster, "draw_setup", lambda _: "plain")


@pytest.mark.parametrize("seed", [1, 2, 3])  # 2 has lag and 3 has bindings; `make search` tries more seeds
def test_the_search_finds_no_violation(seed: int) -> None:
    found = search.find_violation(seed, search.generate_steps(seed))
    assert found is None, found.text


def test_a_node_that_accepts_replayed_acks_is_caught(monkeypatch, capsys):
    monkeypatch.setattr(_Challenge, "is_met_by", lambda *_: True)
    found = search.find_violation(2, search.generate_steps(2))
    assert found is not None and "after its death" in found.violation
    numbers = ",".join(str(step.number) for step in found.steps)
    assert found.text.endswith(f"python -m tools.search --seed 2 --seeds 1 --steps {numbers}")
    assert search.main(["--seed", "2", "--steps", numbers]) == 1
    assert found.violation in "".join(capsys.readouterr()), "a seed always gives the same run"


def accept_any_newer_refutation(_, member, line, *__):
    is_newer = line.uptime.ms > member.refutation_signed_at
    member.refutation_signed_at = max(member.refutation_signed_at, line.uptime.ms)
    return "accepted" if is_newer else "ignored"


@pytest.mark.parametrize(
    ("kind", "flaw", "violation"),
    [
        (
            "withhold",
            (Refutations, "judge", accept_any_newer_refutation),
            "refutations of|after its death",
        ),
        ("accuse", (refutation, "_BURST", 1000), "floods a stream"),
        ("accuse", (indirect_probe, "_PROBE_BURST", 1000), "with requests"),
        ("refute", (refutation, "_MIN_ACCEPTED_INTERVAL_S", 0.001), "floods a stream"),
    ],
)
def test_floods_and_withheld_refutations_are_caught(monkeypatch, kind, flaw, violation):
    steps = [SearchStep(1, 10.0, kind, STEP_SEEDS[kind]), SearchStep(2, 45.0, "change", 1)]
    monkeypatch.setattr(*flaw)
    assert re.search(violation, search.find_violation(CLUSTER_SEED, steps).violation)


LEAK_SEED = 874559462
LEAK_STEPS = [  # liars replay the withheld refutations while they are fresh
    SearchStep(1, 5.23, "say", 1682491408),
    SearchStep(4, 5.63, "withhold", 4020945616),
    SearchStep(5, 9.77, "say", 2428834634),
]


def test_forwarding_each_leaked_refutation_once_is_no_flood(monkeypatch, plain_setup):
    assert search.find_violation(LEAK_SEED, LEAK_STEPS) is None
    monkeypatch.setattr(search_invariants, "_REFUTATION_FRESH_S", 0.0)
    found = search.find_violation(LEAK_SEED, LEAK_STEPS)
    assert found is not None and "floods a stream" in found.violation, "the steps must leak enough lines"


def broadcast_refutations_twice(broadcaster, out, *lines, broadcast=Broadcaster.broadcast, **kwargs):
    if lines and lines[0].startswith(REFUTE):
        broadcast(broadcaster, out, *lines, **kwargs)
    return broadcast(broadcaster, out, *lines, **kwargs)


@pytest.mark.parametrize(
    "flaw",
    [
        (refutation, "_MIN_ACCEPTED_INTERVAL_S", 0.0),  # neighbours echo one line until it expires
        (Broadcaster, "broadcast", broadcast_refutations_twice),  # far below the limit for a liar's lines
    ],
)
def test_a_flood_of_leaked_refutations_is_caught(monkeypatch, plain_setup, flaw):
    monkeypatch.setattr(*flaw)
    assert "floods a stream" in search.find_violation(LEAK_SEED, LEAK_STEPS).violation


def test_a_lagging_node_whose_probes_starve_is_caught(monkeypatch):
    steps = [SearchStep(1, 10.0, "lag", 1), SearchStep(2, 40.0, "change", 1)]
    assert search.find_violation(CLUSTER_SEED, steps) is None
    monkeypatch.setattr(
        RequestScheduler, "_window_opens_at", property(lambda own: inf if own._lag.is_overloaded else 0)
    )
    assert "does not list" in search.find_violation(CLUSTER_SEED, steps).violation


@pytest.mark.parametrize(
    ("kind", "step_seed", "flaw", "violation"),
    [
        ("report", 1, (AccusationQuota, "try_accept", lambda *_: True), "with requests"),
        ("attack", 2, (Audits, "schedule", lambda *_, **__: None), "which runs garbage"),
        ("attack", 5, (ReplyHandler, "_relays_forgery", lambda *_: False), "which runs counterfeit"),
    ],
)
def test_floods_of_audits_and_liars_that_stay_members_are_caught(
    monkeypatch, kind, step_seed, flaw, violation
):
    steps = [SearchStep(1, 10.0, kind, step_seed)]
    assert search.find_violation(CLUSTER_SEED, steps) is None
    monkeypatch.setattr(*flaw)
    assert violation in search.find_violation(CLUSTER_SEED, steps).violation


def revive_without_binding(membership, record, *args, revive=Membership.revive):
    membership.tombstones.get(record.address).certification = Certification()
    return revive(membership, record, *args)


@pytest.mark.parametrize(
    ("flaw", "step_seed"),
    [
        ((Binding, "permits", lambda *_: True), 0),
        ((merge, "may_accept_relayed", lambda *_: True), 0),
        ((snapshot, "PersistedMember", lambda binding, **rest: PersistedMember(**rest)), 14),  # a restart
        ((Membership, "revive", revive_without_binding), 4),  # a return by an ack
    ],
)
def test_claims_against_a_pass_are_caught(monkeypatch, flaw, step_seed):
    steps = [SearchStep(1, 10.0, "claim", step_seed)]
    assert search.find_violation(CLUSTER_SEED, steps) is None
    monkeypatch.setattr(*flaw)
    assert "a false claim" in search.find_violation(CLUSTER_SEED, steps).violation


def test_shrinking_keeps_only_the_necessary_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = tuple(SearchStep(number, float(number), "crash", number) for number in range(40))

    def broken(seed: int, played: tuple[SearchStep, ...]) -> search.Counterexample | None:
        return search.Counterexample(seed, "it", played) if {steps[3], steps[31]} <= {*played} else None

    monkeypatch.setattr(search, "find_violation", broken)
    assert search.shrink(search.Counterexample(1, "it", steps)).steps == (steps[3], steps[31])


def make_checked_cluster() -> tuple[SimulatedWorld, SearchInvariants]:
    """Return an idle cluster of four nodes, the last a liar, and its invariant checker."""
    world = ObservedWorld(1)
    checker = SearchInvariants(world, {Address("10.0.0.4", 5001)})
    start_cluster(world, Settings(), 4)
    world.run_until(40.0)
    return world, checker


@pytest.mark.parametrize(
    "event",
    [
        UserEventReceived(OTHER, "deploy", ""),
        QueryReceived(OTHER, "load", ""),
        MemberBlacklisted(OTHER, "refused", 1.0),
    ],
)
def test_forged_messages_and_false_accusations_are_violations(
    event: UserEventReceived | QueryReceived | MemberBlacklisted,
) -> None:
    world, _ = make_checked_cluster()
    with pytest.raises(InvariantViolation, match=r"10\.0\.0\.1:5001 (heard|calls) "):
        world.apply_output(world.nodes[ONE], Output(events=[event]))


def test_a_duplicate_delivery_is_a_violation() -> None:
    world, checker = make_checked_cluster()
    checker.sent.add((OTHER, "deploy", ""))
    out = Output(events=[UserEventReceived(OTHER, "deploy", "")])
    world.apply_output(world.nodes[ONE], out)
    with pytest.raises(InvariantViolation, match="twice"):
        world.apply_output(world.nodes[ONE], out)


def test_an_undetected_death_and_a_forged_record_are_violations() -> None:
    world, checker = make_checked_cluster()
    world.run_until(70.0)
    checker.check_periodically()
    checker.check_final_state()
    checker.down[OTHER] = 5.0
    with pytest.raises(InvariantViolation, match=r"lists .* 65 s after its death"):
        checker.check_periodically()
    secret, table = bytes(32), world.nodes[ONE].node.table
    record = sign_record(
        OTHER,
        world.nodes[OTHER].node.local_record.incarnation_ms,
        0,
        "another name",
        {},
        "",
        secret,
        world.signatures,
    )
    table.update(table.get(record.address), record.entry, record)
    with pytest.raises(InvariantViolation, match="which nobody said"):
        checker.check_final_state()


def test_requests_events_and_memory_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, what in (("REQUESTS_MAX", "calls in a minute"), ("EVENTS_MAX", "events in a minute")):
        monkeypatch.setattr(search_invariants, limit, 3)
        world, checker = make_checked_cluster()
        world.run_until(100.0)
        with pytest.raises(InvariantViolation, match=what):
            checker.check_periodically()
        monkeypatch.undo()
    monkeypatch.setattr(search_invariants, "OBJECTS_MAX", 10)
    with pytest.raises(InvariantViolation, match="in its memory"):
        checker.check_final_state()
    assert len([*reachable_objects([[1001, 1002], {1003: 1004}])]) == 7


def test_a_liar_mutates_the_corpus_and_signs_only_with_its_own_key() -> None:
    world = SimulatedWorld(1)
    corpus, secret = LineCorpus(), bytes(32)
    own = start_cluster(world, Settings(), 4)[0].node.local_record
    corpus.add(own.line + b"\n" + own.entry.line + b"\n#alive 10.0.0.2:5001 7 8 x\n")
    liar, rng = Liar(corpus, OTHER, secret, world.signatures), Random(1)
    lies = liar.generate_lies(ONE, rng)
    lines = b"".join([*(next(lies) for _ in range(50)), *(liar.make_lie(rng) for _ in range(500))]).split(
        b"\n"
    )
    assert own.line in lines
    assert any(line.startswith(b"#suspect ") for line in lines)
    keys = {line.split(b" ")[-2] for line in lines if line.startswith(b"#word ") and line.count(b" ") == 8}
    assert len(keys) > 1


def test_each_kind_of_step_has_a_description() -> None:
    assert all(step.__doc__ for step in STEP_HANDLERS.values())
