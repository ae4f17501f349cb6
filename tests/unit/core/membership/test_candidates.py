"""Candidates: their back-off, and the limits on their number."""

from gossip.core import events as ev
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.states import MemberState
from tests.support.core.harness import A, B, C, NodeHarness, nth_address, requested_peers


def report(subject, source, due, record=None):
    return PendingProbe(subject, source, ProbeReason.CANDIDATE, due, None, record)


def test_a_rejected_candidate_is_queued_again_after_back_off_or_with_a_newer_record():
    world = NodeHarness(mono=0.0, attention={"candidate_retry_s": 10.0})
    membership = world.node.membership
    record = world.record(A)
    claims = [report(A, B, 0.0, record)]
    assert membership.handle_probe_failure(A, "refused", world.now, claims) == [
        ev.CandidateRefused(A, "refused")
    ]
    assert membership.handle_probe_failure(A, "refused", world.now, claims) == []
    assert not membership.queue_probe(report(A, B, 9.9))
    assert not membership.queue_probe(report(A, B, 9.9, record))
    assert membership.queue_probe(report(A, B, 9.9, world.record(A, age_s=0)))
    assert membership.queue_probe(report(A, C, 10.0))
    assert membership.queue_probe(PendingProbe(A, None, ProbeReason.INBOUND, 0.0))


def test_beyond_the_limit_the_oldest_rejected_candidate_is_forgotten():
    world = NodeHarness(attention={"queue_max": 10})
    membership = world.node.membership
    for number in range(50):
        membership.handle_probe_failure(nth_address(number), "refused", world.now)
    assert len(membership.candidates) == 10
    assert not membership.queue_probe(report(nth_address(49), A, world.mono))
    assert membership.queue_probe(report(nth_address(0), A, world.mono))


def test_a_flood_within_one_round_does_not_fill_the_memory():
    world = NodeHarness(attention={"queue_max": 10, "max_open_pulls": 4})
    for number in range(200):
        world.open_inbound(nth_address(number))
    assert len(world.node.membership.candidates) <= 21


def test_a_candidate_does_not_expire_while_it_is_probed():
    world = NodeHarness()
    assert requested_peers(world.open_inbound(A)[1].effects) == [A]
    world.tick()
    assert world.node.membership.state_of(A) is MemberState.CANDIDATE
