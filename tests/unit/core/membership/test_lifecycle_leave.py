"""Leaving: a leave record removes a member at once, and only the member can sign one."""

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


def test_a_stopping_node_sends_its_leave_record_to_streams_and_clients() -> None:
    world = NodeHarness()
    world.admit(A, B)
    streams = {world.open_outbound(A), world.open_inbound(B)[0]}
    out = world.node.handle_stop(world.now)
    record = world.node.local_record
    assert record.is_leaving
    assert sent_lines(out) == {stream: [record.line] for stream in streams}
    assert record.line in world.node.table.legacy.render()


def test_a_leave_record_removes_the_member_and_is_forwarded_without_a_probe() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    source, other = world.open_outbound(A), world.open_outbound(B)
    record = world.record(C, age_s=0, leaving=True)
    out = world.receive(source, record)
    assert C not in world.accepted_records()
    assert world.blacklisted() == {C: "left"}
    assert (sent_lines(out), requested_peers(out.effects)) == ({other: [record.line]}, [])
    assert sent_lines(world.receive(other, record)) == {}


@pytest.mark.parametrize("asked", ["by the user", "in a round"])
def test_a_first_hand_leave_record_removes_the_member(asked: str) -> None:
    world = NodeHarness()
    world.admit(A)
    record = world.record(A, age_s=0, leaving=True)
    if asked == "in a round":
        assert requested_peers(world.tick().effects) == [A]
        world.reply(A, record)
    else:
        world.connect_and_reply(A, record)
    assert (world.accepted_records(), world.blacklisted()) == ({}, {A: "left"})


def test_a_leaving_candidate_is_not_admitted() -> None:
    world = NodeHarness()
    out = world.connect_and_reply(A, world.record(A, leaving=True))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(A, "left")]
    assert world.accepted_records() == {}


def test_a_leave_record_cannot_be_forged() -> None:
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


def test_a_delayed_older_record_does_not_undo_a_leave() -> None:
    """The update and the leave record took different paths."""
    world = NodeHarness()
    world.admit(A, B, C)
    source, other = world.open_outbound(A), world.open_outbound(B)
    before = world.record(C, 7, age_s=10)
    world.receive(source, world.record(C, age_s=0, leaving=True))
    out = world.receive(other, before)
    assert (out.events, requested_peers(out.effects), sent_lines(out)) == ([], [], {})


def test_a_host_that_was_repaired_while_away_is_healthy_again() -> None:
    world, ill = NodeHarness(), {"gossipd.ill": "1795400821 web fails: no answer"}
    world.admit(A)
    world.connect_and_reply(B, world.record(B, tags=ill))
    stream = world.open_outbound(A)
    world.receive(stream, world.record(B, age_s=0, leaving=True, tags=ill))
    world.mono += 5.0
    back = world.record(B, age_s=0)
    world.receive(stream, back)
    assert events_of_type(world.reply(B, back), ev.MemberHealthy) != []


def test_a_node_that_left_rejoins_after_one_probe() -> None:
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
def test_a_node_that_moved_sends_a_leave_record_for_its_former_address(is_lost: bool) -> None:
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
        other.lose(A)
    assert (A in other.accepted_records()) is not is_lost
    assert sent_lines(other.receive(source, said)) == {further: [said.line]}
    assert (A in other.accepted_records(), other.blacklisted()) == (False, {A: "left"})
    assert sent_lines(other.receive(further, said)) == {}
