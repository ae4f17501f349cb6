"""Refutation: what a node does when a peer holds a newer entry for it than its own."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from tests.support.core.harness import OWN, A, B, NodeHarness, events_of_type


def test_a_forged_own_entry_is_refuted_at_most_once_a_round() -> None:
    world = NodeHarness(node={"state": 3})
    (a,) = world.admit_legacy(A)
    forged = Entry(OWN, int(world.now.wall) + 20, 9)
    out = world.connect_and_reply(A, a, forged)
    assert out.events[1:] == [ev.OwnEntryRefuted(A, forged.timestamp, 9, forged.timestamp + 1)]
    assert world.node.local_record.entry == Entry(OWN, forged.timestamp + 1, 3)
    assert world.node.table.legacy.render().startswith(world.node.local_record.entry.line)
    again = Entry(OWN, forged.timestamp + 5, 9)
    world.connect_and_reply(A, a, again)
    assert world.node.local_record.entry == Entry(OWN, forged.timestamp + 1, 3)
    world.tick()
    world.reply(A, a, again)
    assert world.node.local_record.entry.supersedes(again)


def test_a_liar_cannot_drive_the_own_timestamp_out_of_the_skew_that_others_allow() -> None:
    world = NodeHarness(node={"state": 3})
    (a,) = world.admit_legacy(A)
    own = world.node.local_record.entry
    world.connect_and_reply(A, a, Entry(OWN, int(world.now.wall) + 60, 9))
    assert world.node.local_record.entry == own
    for _ in range(40):
        world.tick()
        world.connect_and_reply(A, a, Entry(OWN, int(world.now.wall) + 29, 9))
        assert world.node.local_record.entry.timestamp <= world.now.wall + 30


def test_refutations_are_limited_to_three_per_peer() -> None:
    world = NodeHarness(node={"state": 3}, attention={"distrust_s": 600.0})
    words = world.admit_legacy(A, B)

    def refutations(peer: Address, record: Entry, times: int) -> int:
        count = 0
        for _ in range(times):
            world.tick()
            claim = world.node.local_record.entry._replace(
                timestamp=world.node.local_record.entry.timestamp + 1
            )
            out = world.connect_and_reply(peer, record, claim)
            count += any(isinstance(event, ev.OwnEntryRefuted) for event in out.events)
        return count

    assert refutations(A, words[0], 6) == 3
    assert refutations(B, words[1], 6) == 3
    world.mono += 600.0
    world.tick()
    assert refutations(A, words[0], 1) == 1


def test_a_tie_with_a_greater_state_is_refuted_too() -> None:
    world = NodeHarness(node={"state": 3})
    (a,) = world.admit_legacy(A)
    tie = world.node.local_record.entry._replace(state=4)
    world.connect_and_reply(A, a, tie)
    assert world.node.local_record.entry.supersedes(tie)


@pytest.mark.parametrize("changes", [1, 20])
def test_a_state_that_was_set_while_the_clock_was_ahead_is_believed_once_it_is_right(changes: int) -> None:
    world, neighbour = NodeHarness(), NodeHarness(own=A)
    neighbour.connect_and_reply(OWN, world.node.local_record)
    world.wall_ahead = 3600.0
    for state in range(changes):
        world.node.set_state(9 - state % 2, world.now)
    ahead = world.node.local_record
    neighbour.connect_and_reply(OWN, ahead.entry, ahead)
    assert neighbour.accepted_records() == {OWN: ahead}
    world.wall_ahead = 0.0
    out = world.tick()
    own = world.node.local_record
    assert len(events_of_type(out, ev.ClockJumped)) == 1
    assert (own.state, own.entry.timestamp) == (ahead.state, int(world.now.wall))
    neighbour.connect_and_reply(OWN, own.entry, own)
    assert neighbour.accepted_records() == {OWN: own}
    assert not events_of_type(world.tick(), ev.ClockJumped)


def test_a_burst_of_states_is_not_taken_for_a_jump_of_the_clock() -> None:
    world = NodeHarness()
    for number in range(500):
        world.node.set_state(8 + number % 2, world.now)
    last = world.node.local_record
    assert not events_of_type(world.tick(1.0), ev.ClockJumped)
    assert world.node.local_record == last


def test_only_a_native_peer_is_blamed_for_a_false_entry_about_this_node() -> None:
    """A legacy peer may only have passed it on."""
    world = NodeHarness(node={"state": 3}, attention={"distrust_s": 600.0})
    (a,), (b,) = world.admit(A), world.admit_legacy(B)
    forged = Entry(OWN, int(world.now.wall) + 20, 9)
    for peer, said in ((A, a), (B, b)):
        world.tick()
        world.connect_and_reply(
            peer, said, forged._replace(timestamp=world.node.local_record.entry.timestamp + 1)
        )

    def liars() -> set[Address]:
        return {view.entry.address for view in world.node.views.members(world.now) if view.contradicts}

    assert liars() == {A}
    world.mono += 601
    assert liars() == set()
