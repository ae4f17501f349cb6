"""Liars that nobody told how to lie: they break no promise, and would find out if one could be broken."""

from __future__ import annotations

from random import Random

import pytest

from gossip.core.detection.indirect_probe import SignsOfLife
from gossip.core.effects import Output
from gossip.core.events import MemberBlacklisted, QuestionHeard, UserEventHeard
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.record import say
from gossip.sim import invariants
from gossip.sim.invariants import Violation
from gossip.sim.roster import cluster
from gossip.sim.world import World
from tools import search
from tools.search_cluster import KINDS, Heard, Liar, Step
from tools.search_invariants import Promises, size_of

ONE, OTHER = Address("10.0.0.1", 5001), Address("10.0.0.2", 5001)


@pytest.mark.parametrize("seed", [1, 2])
def test_liars_that_search_find_no_lie_that_is_believed(seed: int) -> None:
    found = search.broken(seed, search.plan(seed))
    assert found is None, found.text


def test_a_node_that_believes_old_signs_of_life_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SignsOfLife, "_answers", lambda *_: True)
    found = search.broken(23, search.plan(23))
    assert found is not None and "after its death" in found.promise
    assert found == search.broken(23, search.plan(23))  # a seed always gives the same run
    numbers = ",".join(str(step.number) for step in found.steps)
    assert found.text.endswith(f"python -m tools.search --seed 23 --seeds 1 --steps {numbers}")
    assert search.main(["--seed", "23", "--steps", numbers]) == 1


def test_only_the_steps_that_matter_are_left(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = tuple(Step(number, float(number), "crash", number) for number in range(40))

    def broken(seed: int, played: tuple[Step, ...]) -> search.Found | None:
        return search.Found(seed, "it", played) if {steps[3], steps[31]} <= {*played} else None

    monkeypatch.setattr(search, "broken", broken)
    assert search.shortest(search.Found(1, "it", steps)).steps == (steps[3], steps[31])


def judged() -> tuple[World, Promises]:
    """Return four nodes at rest, and who judges them. The last one is a liar."""
    world = World(1)
    judge = Promises(world, {Address("10.0.0.4", 5001)})
    cluster(world, Settings(), 4)
    world.run_until(40.0)
    return world, judge


@pytest.mark.parametrize(
    "event",
    [
        UserEventHeard(OTHER, "deploy", ""),
        QuestionHeard(OTHER, "load", ""),
        MemberBlacklisted(OTHER, "refused", 1.0),
    ],
)
def test_what_nobody_said_or_did_breaks_a_promise(
    event: UserEventHeard | QuestionHeard | MemberBlacklisted,
) -> None:
    world, _ = judged()
    with pytest.raises(Violation, match=r"10\.0\.0\.1:5001 (heard|calls) "):
        world.carry_out(world.actors[ONE], Output(events=[event]))


def test_a_message_may_be_heard_once() -> None:
    world, judge = judged()
    judge.sent.add((OTHER, "deploy", ""))
    out = Output(events=[UserEventHeard(OTHER, "deploy", "")])
    world.carry_out(world.actors[ONE], out)
    with pytest.raises(Violation, match="twice"):
        world.carry_out(world.actors[ONE], out)


def test_a_dead_member_that_stays_listed_and_a_word_that_nobody_said_break_promises() -> None:
    world, judge = judged()
    world.run_until(70.0)
    judge.look()
    judge.finish()
    judge.down[OTHER] = 5.0
    with pytest.raises(Violation, match=r"lists .* 65 s after its death"):
        judge.look()
    secret, table = bytes(32), world.actors[ONE].node.table
    word = say(
        OTHER, world.actors[OTHER].node.own.time_ms, 0, "another name", {}, "", secret, world.signatures
    )
    table.put(word.entry, word, "")
    with pytest.raises(Violation, match="which nobody said"):
        judge.finish()


def test_calls_events_and_memory_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, what in (("CALLS_MAX", "calls in a minute"), ("EVENTS_MAX", "events in a minute")):
        monkeypatch.setattr(invariants, limit, 3)
        world, judge = judged()
        world.run_until(100.0)
        with pytest.raises(Violation, match=what):
            judge.look()
        monkeypatch.undo()
    monkeypatch.setattr(invariants, "HELD_MAX", 10)
    with pytest.raises(Violation, match="in its memory"):
        judge.finish()
    assert size_of([[1001, 1002], {1003: 1004}]) == 7


def test_a_liar_says_what_it_heard_and_signs_with_its_own_key_only() -> None:
    world = World(1)
    heard, secret = Heard(), bytes(32)
    own = cluster(world, Settings(), 4)[0].node.own
    heard.add(own.line + b"\n" + own.entry.line + b"\n#alive 10.0.0.2:5001 7 8 x\n")
    liar, rng = Liar(heard, OTHER, secret, world.signatures), Random(1)
    talk = liar.talk(ONE, rng)
    said = b"".join([*(next(talk) for _ in range(50)), *(liar.lie(rng) for _ in range(500))]).split(b"\n")
    assert own.line in said
    assert any(line.startswith(b"#suspect ") for line in said)
    keys = {line.split(b" ")[-2] for line in said if line.startswith(b"#word ") and line.count(b" ") == 8}
    assert len(keys) > 1


def test_each_kind_of_step_says_what_happens() -> None:
    assert all(step.__doc__ and step.__doc__[0].islower() for step in KINDS.values())
