"""Leaving: a member that says so is off the table at once, and nobody else can say it in its name."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.wire.record import read_word
from tests.support.core.harness import A, B, C, D, World, calls, closed, nth, of_kind, pulls, sent


def test_a_node_that_stops_says_so_on_all_streams_and_to_all_callers() -> None:
    world = World()
    world.admit(A, B)
    streams = {world.dialled(A), world.called(B)[0]}
    out = world.node.handle_stop(world.now)
    word = world.node.own
    assert word.is_leaving
    assert sent(out) == {stream: [word.line] for stream in streams}
    assert word.line in world.node.table.render()


def test_a_member_that_leaves_is_gone_at_once_and_all_hear_of_it_without_a_call() -> None:
    world = World()
    world.admit(A, B, C)
    source, other = world.dialled(A), world.dialled(B)
    word = world.word(C, age_s=0, leaving=True)
    out = world.news(source, word)
    assert C not in world.believed()
    assert world.blacklisted() == {C: "left"}
    assert (sent(out), pulls(out.effects)) == ({other: [word.line]}, [])
    assert sent(world.news(other, word)) == {}


@pytest.mark.parametrize("asked", ["by the user", "in a round"])
def test_a_member_that_says_in_person_that_it_leaves_has_left(asked: str) -> None:
    world = World()
    world.admit(A)
    word = world.word(A, age_s=0, leaving=True)
    if asked == "in a round":
        assert pulls(world.tick().effects) == [A]
        world.answer(A, word)
    else:
        world.say(A, word)
    assert (world.believed(), world.blacklisted()) == ({}, {A: "left"})


def test_a_stranger_that_is_leaving_does_not_become_a_member() -> None:
    world = World()
    out = world.say(A, world.word(A, leaving=True))
    assert of_kind(out, ev.CandidateRefused) == [ev.CandidateRefused(A, "left")]
    assert world.believed() == {}


def test_nobody_says_it_in_another_ones_name() -> None:
    world = World()
    world.admit(A, B)
    stream = world.dialled(A)
    world.news(stream, world.word(B, age_s=0, leaving=True, life=3))
    assert B in world.believed()
    forged = world.forged(B)
    assert closed(world.news(stream, forged._replace(line=forged.line.replace(b"here", b"leaving")))) == [
        stream
    ]
    assert B in world.believed()


def test_an_earlier_word_that_comes_late_does_not_bring_back_who_left() -> None:
    """The news of a change and of the departure took different ways."""
    world = World()
    world.admit(A, B, C)
    source, other = world.dialled(A), world.dialled(B)
    before = world.word(C, 7, age_s=10)
    world.news(source, world.word(C, age_s=0, leaving=True))
    out = world.news(other, before)
    assert (out.events, pulls(out.effects), sent(out)) == ([], [], {})


def test_a_machine_that_was_mended_while_it_was_away_is_well_again() -> None:
    world, ill = World(), {"gossipd.ill": "1795400821 web fails: no answer"}
    world.admit(A)
    world.say(B, world.word(B, tags=ill))
    stream = world.dialled(A)
    world.news(stream, world.word(B, age_s=0, leaving=True, tags=ill))
    world.mono += 5.0
    back = world.word(B, age_s=0)
    world.news(stream, back)
    assert of_kind(world.answer(B, back), ev.MemberWell) != []


def test_one_that_left_and_comes_back_is_asked_once_and_a_member_again() -> None:
    world = World()
    world.admit(A, B)
    stream = world.dialled(A)
    world.news(stream, world.word(B, age_s=0, leaving=True))
    world.mono += 5.0
    back = world.word(B, age_s=0)
    out = world.news(stream, back)
    assert B in calls(out)
    assert of_kind(out, ev.MemberUnreachable) == []
    out = world.answer(B, back)
    assert of_kind(out, ev.MemberForgiven) != []
    assert world.believed()[B] == back


@pytest.mark.parametrize("is_lost", [False, True], ids=["alive", "dead"])
def test_a_node_that_moved_takes_its_leave_from_where_it_was(is_lost: bool) -> None:
    before = World(own=A)
    moved = World(own=B, mono=200.0, kept=before.node.snapshot(before.now))
    moved.admit(C)
    said = read_word(sent(moved.node.handle_stream(1, C, moved.now))[1][1])
    assert said is not None
    assert (said.address, said.is_leaving, said.key) == (A, True, before.node.own.key)

    other = World(own=C, mono=200.0)
    other.admit(D, nth(1))
    other.say(A, before.node.own)
    source, further = other.dialled(D), other.dialled(nth(1))
    if is_lost:
        other.node.connect(A, other.now)
        other.fail(A)
    assert (A in other.believed()) is not is_lost
    assert sent(other.news(source, said)) == {further: [said.line]}
    assert (A in other.believed(), other.blacklisted()) == (False, {A: "left"})
    assert sent(other.news(further, said)) == {}
