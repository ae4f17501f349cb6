"""Liars that nobody told how to lie: they break no promise, and would find out if one could be broken."""

from __future__ import annotations

from random import Random

import pytest

from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.effects import Output
from gossip.core.events import MemberBlacklisted, QueryReceived, UserEventReceived
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.record import sign_record
from gossip.sim import invariants
from gossip.sim.invariants import InvariantViolation
from gossip.sim.roster import start_cluster
from gossip.sim.world import World
from tools import search
from tools.search_cluster import STEP_HANDLERS, Liar, LineCorpus, SearchStep
from tools.search_invariants import SearchInvariants, count_objects

ONE, OTHER = Address("10.0.0.1", 5001), Address("10.0.0.2", 5001)


@pytest.mark.parametrize("seed", [1, 2])
def test_liars_that_search_find_no_lie_that_is_believed(seed: int) -> None:
    found = search.find_violation(seed, search.generate_steps(seed))
    assert found is None, found.text


def test_a_node_that_believes_old_signs_of_life_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IndirectProbes, "_matches", lambda *_: True)
    found = search.find_violation(23, search.generate_steps(23))
    assert found is not None and "after its death" in found.violation
    assert found == search.find_violation(23, search.generate_steps(23))  # a seed always gives the same run
    numbers = ",".join(str(step.number) for step in found.steps)
    assert found.text.endswith(f"python -m tools.search --seed 23 --seeds 1 --steps {numbers}")
    assert search.main(["--seed", "23", "--steps", numbers]) == 1


def test_only_the_steps_that_matter_are_left(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = tuple(SearchStep(number, float(number), "crash", number) for number in range(40))

    def broken(seed: int, played: tuple[SearchStep, ...]) -> search.Counterexample | None:
        return search.Counterexample(seed, "it", played) if {steps[3], steps[31]} <= {*played} else None

    monkeypatch.setattr(search, "find_violation", broken)
    assert search.shrink(search.Counterexample(1, "it", steps)).steps == (steps[3], steps[31])


def judged() -> tuple[World, SearchInvariants]:
    """Return four nodes at rest, and who judges them. The last one is a liar."""
    world = World(1)
    judge = SearchInvariants(world, {Address("10.0.0.4", 5001)})
    start_cluster(world, Settings(), 4)
    world.run_until(40.0)
    return world, judge


@pytest.mark.parametrize(
    "event",
    [
        UserEventReceived(OTHER, "deploy", ""),
        QueryReceived(OTHER, "load", ""),
        MemberBlacklisted(OTHER, "refused", 1.0),
    ],
)
def test_what_nobody_said_or_did_breaks_a_promise(
    event: UserEventReceived | QueryReceived | MemberBlacklisted,
) -> None:
    world, _ = judged()
    with pytest.raises(InvariantViolation, match=r"10\.0\.0\.1:5001 (heard|calls) "):
        world.apply_output(world.nodes[ONE], Output(events=[event]))


def test_a_message_may_be_heard_once() -> None:
    world, judge = judged()
    judge.sent.add((OTHER, "deploy", ""))
    out = Output(events=[UserEventReceived(OTHER, "deploy", "")])
    world.apply_output(world.nodes[ONE], out)
    with pytest.raises(InvariantViolation, match="twice"):
        world.apply_output(world.nodes[ONE], out)


def test_a_dead_member_that_stays_listed_and_a_word_that_nobody_said_break_promises() -> None:
    world, judge = judged()
    world.run_until(70.0)
    judge.check_periodically()
    judge.check_final_state()
    judge.down[OTHER] = 5.0
    with pytest.raises(InvariantViolation, match=r"lists .* 65 s after its death"):
        judge.check_periodically()
    secret, table = bytes(32), world.nodes[ONE].node.table
    word = sign_record(
        OTHER,
        world.nodes[OTHER].node.local_record.incarnation_ms,
        0,
        "another name",
        {},
        "",
        secret,
        world.signatures,
    )
    table.put(word.entry, word, "")
    with pytest.raises(InvariantViolation, match="which nobody said"):
        judge.check_final_state()


def test_calls_events_and_memory_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, what in (("CALLS_MAX", "calls in a minute"), ("EVENTS_MAX", "events in a minute")):
        monkeypatch.setattr(invariants, limit, 3)
        world, judge = judged()
        world.run_until(100.0)
        with pytest.raises(InvariantViolation, match=what):
            judge.check_periodically()
        monkeypatch.undo()
    monkeypatch.setattr(invariants, "HELD_MAX", 10)
    with pytest.raises(InvariantViolation, match="in its memory"):
        judge.check_final_state()
    assert count_objects([[1001, 1002], {1003: 1004}]) == 7


def test_a_liar_says_what_it_heard_and_signs_with_its_own_key_only() -> None:
    world = World(1)
    heard, secret = LineCorpus(), bytes(32)
    own = start_cluster(world, Settings(), 4)[0].node.local_record
    heard.add(own.line + b"\n" + own.entry.line + b"\n#alive 10.0.0.2:5001 7 8 x\n")
    liar, rng = Liar(heard, OTHER, secret, world.signatures), Random(1)
    talk = liar.generate_lies(ONE, rng)
    said = b"".join([*(next(talk) for _ in range(50)), *(liar.make_lie(rng) for _ in range(500))]).split(
        b"\n"
    )
    assert own.line in said
    assert any(line.startswith(b"#suspect ") for line in said)
    keys = {line.split(b" ")[-2] for line in said if line.startswith(b"#word ") and line.count(b" ") == 8}
    assert len(keys) > 1


def test_each_kind_of_step_says_what_happens() -> None:
    assert all(step.__doc__ and step.__doc__[0].islower() for step in STEP_HANDLERS.values())
