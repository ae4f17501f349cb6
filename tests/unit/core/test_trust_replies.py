"""Whose reply it is: only the peer's own description, from this cluster, admits it or proves it alive."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.messages import ASK
from tests.support.core.harness import (
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    make_settings,
    nth_address,
    requests_by_peer,
)


def node_with(*members, **sections):
    world = NodeHarness(streams={"dialled": 0}, **sections)
    world.admit(*members)
    return world


def probe(world, member):
    """Make the node probe a member, by ending a stream with it."""
    out = world.node.handle_stream_end(world.open_inbound(member)[0], world.now)
    assert requests_by_peer(out)[member].payload.startswith(ASK)


def test_a_reply_from_another_cluster_admits_nobody():
    world = node_with()
    out = world.connect_and_reply(A, b"#cluster other", world.record(A), world.record(B))
    assert (out.finished.against, world.accepted_records()) == ("cluster_mismatch", {})
    assert events_of_type(out, ev.CandidateDiscovered) == []


def test_a_candidate_that_sends_mostly_rubbish_is_refused_despite_its_own_entry():
    world = node_with()
    out = world.connect_and_reply(A, world.entry(A), b"rubbish", b"more rubbish")
    assert (out.finished.against, world.accepted_records()) == ("rejected_lines", {})


def test_a_full_table_does_not_refuse_its_own_members():
    world = node_with(A, gossip={"max_members": 1})
    newer = world.record(A, 5, age_s=0)
    assert world.connect_and_reply(A, newer).finished.against is None
    assert world.accepted_records() == {A: newer}


def test_the_reply_to_connect_admits_nobody_who_was_blocked_meanwhile():
    world = node_with()
    world.node.connect(A, world.now)
    world.node.block(A, world.now)
    out = world.reply(A, world.record(A), world.record(B))
    assert (world.blacklisted(), world.accepted_records()) == ({A: "blocked"}, {})
    assert events_of_type(out, ev.CandidateDiscovered) == []


@pytest.mark.parametrize(("first", "against"), [(A, None), (B, "no_own_entry")])
def test_a_table_that_only_relays_a_native_members_entry_is_not_from_that_member(first, against):
    world = node_with(A)
    probe(world, A)
    entries = sorted((world.record(A).entry, world.entry(B)), key=lambda entry: entry.address != first)
    assert world.reply(A, *entries).finished.against == against


def test_a_long_table_brings_max_new_lines_entries_and_the_peers_own():
    world = node_with(pull={"max_new_lines": 2})
    others = [world.entry(nth_address(number)) for number in range(5)]
    out = world.connect_and_reply(A, *others, world.entry(A))
    assert list(world.accepted_records()) == [A]
    assert len(events_of_type(out, ev.CandidateDiscovered)) == 2


@pytest.mark.parametrize(
    ("trust", "is_lost", "needs_table"),
    [("verify", False, True), ("hearsay", False, False), ("hearsay", True, True)],
)
def test_an_unexplained_key_needs_the_peers_table_unless_hearsay_may_have_replaced_it(
    trust, is_lost, needs_table
):
    world = node_with(A, gossip={"trust": trust})
    if is_lost:
        world.lose(A, TIMED_OUT)
        assert A in requests_by_peer(world.wake_after(2))
    else:
        probe(world, A)
    restarted = world.record(A, life=1)
    follow_up = requests_by_peer(world.reply(A, restarted)).get(A)
    assert (follow_up is not None and follow_up.needs_table) is needs_table
    assert (world.accepted_records().get(A) == restarted) is not needs_table


def test_every_line_of_a_batch_is_reported_also_beside_a_forgery():
    world = node_with(A, B, C, *map(nth_address, range(3)))
    world.lose(nth_address(0))
    lines = (
        world.record(B, 5, age_s=0),
        world.record(C, 6, age_s=0),
        world.record(nth_address(0), age_s=0, leaving=True),
        world.record(nth_address(1), age_s=0, leaving=True),
        world.forged_record(nth_address(2)),
    )
    out = world.connect_and_reply(A, world.record(A), *lines)
    kinds = [ev.StateChanged, ev.StateChanged, ev.MemberBlacklisted, ev.MemberBlacklisted, ev.StrikeGiven]
    assert [type(event) for event in events_of_type(out, *kinds)] == kinds


def test_a_member_that_replies_with_its_leave_record_introduces_nobody():
    world = node_with(A)
    probe(world, A)
    out = world.reply(A, world.record(A, age_s=0, leaving=True), world.record(B))
    assert (out.finished.against, world.blacklisted()) == ("left", {A: "left"})
    assert events_of_type(out, ev.CandidateDiscovered) == []


@pytest.mark.parametrize("outcome", ["admitted", "table_full", "left"])
@pytest.mark.parametrize(("life", "is_believed"), [(0, True), (1, False)])
def test_a_peer_is_believed_again_only_if_the_subject_confirmed_the_reported_key(outcome, life, is_believed):
    world = node_with(B, gossip={"max_members": 1 if outcome == "table_full" else 9})
    relay = world.open_outbound(B)
    assert A in requests_by_peer(world.receive(relay, world.record(A)))
    out = world.reply(A, world.record(A, life=life, leaving=outcome == "left"))
    if A in requests_by_peer(out):  # another key makes the node fetch the whole table
        world.reply(A, world.record(A, life=life, leaving=outcome == "left"))
    world.node.apply_settings(make_settings(streams={"dialled": 0}), world.now)
    world.connect_and_reply(A, world.record(A, life=life))
    out = world.receive(relay, world.record(A, age_s=0, life=2))
    assert bool(events_of_type(out, ev.HintIgnored)) is not is_believed


def test_a_report_of_a_new_key_is_a_hint_for_a_member_and_a_discovery_for_any_other_node():
    world = node_with(A, B)
    out = world.receive(world.open_outbound(B), world.record(A, life=1), world.record(C))
    assert [type(event) for event in out.events] == [ev.HintReceived, ev.CandidateDiscovered]


def test_reports_of_other_clusters_stop_at_max_members():
    world = node_with(gossip={"max_members": 2})
    replies = [world.connect_and_reply(peer, b"#cluster other") for peer in (A, B, C)]
    assert [len(events_of_type(out, ev.ClusterMismatch)) for out in replies] == [1, 1, 0]
