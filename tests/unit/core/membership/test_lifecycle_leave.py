"""Leaving: a member that says so is off the table at once, and nobody else can say it in its name."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.wire.record import parse_record
from tests.support.core.harness import (
    A,
    B,
    C,
    D,
    NodeHarness,
    closed_streams,
    events_of_type,
    nth_address,
    requested_peers,
    requests_by_peer,
    sent_lines,
)


def test_a_node_that_stops_says_so_on_all_streams_and_to_all_callers() -> None:
    world = NodeHarness()
    world.admit(A, B)
    streams = {world.open_outbound(A), world.open_inbound(B)[0]}
    out = world.node.handle_stop(world.now)
    word = world.node.local_record
    assert word.is_leaving
    assert sent_lines(out) == {stream: [word.line] for stream in streams}
    assert word.line in world.node.table.render()


def test_a_member_that_leaves_is_gone_at_once_and_all_hear_of_it_without_a_call() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    source, other = world.open_outbound(A), world.open_outbound(B)
    word = world.record(C, age_s=0, leaving=True)
    out = world.receive(source, word)
    assert C not in world.accepted_records()
    assert world.blacklisted() == {C: "left"}
    assert (sent_lines(out), requested_peers(out.effects)) == ({other: [word.line]}, [])
    assert sent_lines(world.receive(other, word)) == {}


@pytest.mark.parametrize("asked", ["by the user", "in a round"])
def test_a_member_that_says_in_person_that_it_leaves_has_left(asked: str) -> None:
    world = NodeHarness()
    world.admit(A)
    word = world.record(A, age_s=0, leaving=True)
    if asked == "in a round":
        assert requested_peers(world.tick().effects) == [A]
        world.reply(A, word)
    else:
        world.connect_and_reply(A, word)
    assert (world.accepted_records(), world.blacklisted()) == ({}, {A: "left"})


def test_a_stranger_that_is_leaving_does_not_become_a_member() -> None:
    world = NodeHarness()
    out = world.connect_and_reply(A, world.record(A, leaving=True))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(A, "left")]
    assert world.accepted_records() == {}


def test_nobody_says_it_in_another_ones_name() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream = world.open_outbound(A)
    world.receive(stream, world.record(B, age_s=0, leaving=True, life=3))
    assert B in world.accepted_records()
    forged = world.forged_record(B)
    assert closed_streams(
        world.receive(stream, forged._replace(line=forged.line.replace(b"here", b"leaving")))
    ) == [stream]
    assert B in world.accepted_records()


def test_an_earlier_word_that_comes_late_does_not_bring_back_who_left() -> None:
    """The news of a change and of the departure took different ways."""
    world = NodeHarness()
    world.admit(A, B, C)
    source, other = world.open_outbound(A), world.open_outbound(B)
    before = world.record(C, 7, age_s=10)
    world.receive(source, world.record(C, age_s=0, leaving=True))
    out = world.receive(other, before)
    assert (out.events, requested_peers(out.effects), sent_lines(out)) == ([], [], {})


def test_a_machine_that_was_mended_while_it_was_away_is_well_again() -> None:
    world, ill = NodeHarness(), {"gossipd.ill": "1795400821 web fails: no answer"}
    world.admit(A)
    world.connect_and_reply(B, world.record(B, tags=ill))
    stream = world.open_outbound(A)
    world.receive(stream, world.record(B, age_s=0, leaving=True, tags=ill))
    world.mono += 5.0
    back = world.record(B, age_s=0)
    world.receive(stream, back)
    assert events_of_type(world.reply(B, back), ev.MemberHealthy) != []


def test_one_that_left_and_comes_back_is_asked_once_and_a_member_again() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream = world.open_outbound(A)
    world.receive(stream, world.record(B, age_s=0, leaving=True))
    world.mono += 5.0
    back = world.record(B, age_s=0)
    out = world.receive(stream, back)
    assert B in requests_by_peer(out)
    assert events_of_type(out, ev.MemberUnreachable) == []
    out = world.reply(B, back)
    assert events_of_type(out, ev.MemberRejoined) != []
    assert world.accepted_records()[B] == back


@pytest.mark.parametrize("is_lost", [False, True], ids=["alive", "dead"])
def test_a_node_that_moved_takes_its_leave_from_where_it_was(is_lost: bool) -> None:
    before = NodeHarness(own=A)
    moved = NodeHarness(own=B, mono=200.0, saved=before.node.snapshot(before.now))
    moved.admit(C)
    said = parse_record(sent_lines(moved.node.handle_outbound_stream(1, C, moved.now))[1][1])
    assert said is not None
    assert (said.address, said.is_leaving, said.key) == (A, True, before.node.local_record.key)

    other = NodeHarness(own=C, mono=200.0)
    other.admit(D, nth_address(1))
    other.connect_and_reply(A, before.node.local_record)
    source, further = other.open_outbound(D), other.open_outbound(nth_address(1))
    if is_lost:
        other.node.connect(A, other.now)
        other.fail(A)
    assert (A in other.accepted_records()) is not is_lost
    assert sent_lines(other.receive(source, said)) == {further: [said.line]}
    assert (A in other.accepted_records(), other.blacklisted()) == (False, {A: "left"})
    assert sent_lines(other.receive(further, said)) == {}
