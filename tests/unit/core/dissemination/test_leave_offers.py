"""Who is offered a leave record, and when the offers end."""

import pytest

from gossip.core.effects import OfferOutcome, SendLeave
from gossip.core.wire.messages import ALIVE, encode_relayed_probe
from tests.support.core.harness import OWN, A, B, C, NodeHarness, nth_address, sent_lines

MEMBERS = [nth_address(number) for number in range(100, 160)]


@pytest.fixture
def world():
    return NodeHarness(streams={"dialled": 0})


def list_recipients(out):
    return [each.peer for each in out.effects if isinstance(each, SendLeave)]


def stop(world):
    return list_recipients(world.node.handle_stop(world.now))


def report(world, outcome, *peers):
    outputs = [world.node.handle_offer_outcome(peer, outcome, world.now) for peer in peers]
    return [peer for out in outputs for peer in list_recipients(out)]


def is_pending(world):
    return world.node.leave_offers.is_pending(world.mono)


def test_a_single_stop_takes_three_offers(world):
    world.admit(*MEMBERS)
    first, second, third = stop(world)
    assert report(world, OfferOutcome.ACCEPTED, first, second) == []
    assert report(world, OfferOutcome.LATE, first) == report(world, OfferOutcome.FAILED, first) == []
    assert is_pending(world)
    assert report(world, OfferOutcome.ACCEPTED, third) == []
    assert not is_pending(world)


def test_neither_neighbours_nor_legacy_peers_cause_an_offer(world):
    world.admit(A, B)
    world.admit_legacy(C)
    world.open_outbound(A)
    world.open_inbound(B)
    assert stop(world) == []
    assert not is_pending(world)


def test_neighbours_stand_in_for_a_silent_member(world):
    silent, *neighbours = MEMBERS[:5]
    world.admit(silent, *neighbours)
    for peer in neighbours:
        world.open_outbound(peer)
    first, *others = stop(world)
    assert first == silent
    others += report(world, OfferOutcome.LATE, silent)
    report(world, OfferOutcome.ACCEPTED, *others)
    assert not is_pending(world)


def test_a_late_ack_counts_and_surplus_offers_may_finish_until_they_are_late(world):
    world.admit(*MEMBERS)
    distant = stop(world)
    surplus = report(world, OfferOutcome.LATE, *distant)
    assert len(surplus) == 3
    report(world, OfferOutcome.ACCEPTED, *distant)
    assert is_pending(world)
    assert report(world, OfferOutcome.LATE, *surplus) == []
    assert not is_pending(world)


def test_when_all_members_stop_each_is_tried_once_and_sixteen_at_a_time(world):
    world.admit(*MEMBERS)
    waves = [stop(world)]
    while is_pending(world):
        waves.append(report(world, OfferOutcome.FAILED, *waves[-1]))
    assert [len(wave) for wave in waves] == [3, 6, 12, 16, 16, 7, 0]
    assert {peer for wave in waves for peer in wave} == {*MEMBERS}


def test_the_offers_end_after_a_second(world):
    world.admit(*MEMBERS)
    first, *_ = stop(world)
    world.mono += 1
    assert report(world, OfferOutcome.FAILED, first) == []
    assert not is_pending(world)


def test_the_record_is_followed_by_a_probe_that_accuses_nobody(world):
    world.admit(A)
    (offer,) = world.node.handle_stop(world.now).effects
    assert offer.lines.splitlines() == [world.node.local_record.line, encode_relayed_probe(A, ())]


def test_a_recipient_acks_although_it_had_the_record_already(world):
    world.admit(A, B)
    leave = world.record(A, age_s=0, leaving=True)
    world.receive(world.open_outbound(B), leave)
    stream, _ = world.open_inbound(A)
    (answer,) = sent_lines(world.receive(stream, leave, encode_relayed_probe(OWN, ())))[stream]
    assert answer.startswith(ALIVE)
    assert world.blacklisted() == {A: "left"}
