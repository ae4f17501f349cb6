"""Which records change the table: keys, signatures, clocks and the limits on admission."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import encode_suspect
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    SKEW_S,
    A,
    B,
    C,
    D,
    NodeHarness,
    closed_streams,
    events_of_type,
    nth_address,
    requested_peers,
    sent_lines,
)


def with_relay(**sections):
    """Return a node with the members A, B and C, its stream to the relay B, and its stream to C."""
    world = NodeHarness(streams={"dialled": 0}, **sections)
    world.admit(A, B, C)
    return world, world.open_outbound(B), world.open_outbound(C)


def strikes(out):
    return [(event.peer, event.reason) for event in events_of_type(out, ev.StrikeGiven)]


def with_wrong_signature(world, record):
    signature = world.record(record.address, life=99).line.rpartition(b" ")[2]
    return record.line.rpartition(b" ")[0] + b" " + signature


# Relayed records.


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("leaving", [False, True])
@pytest.mark.parametrize("path", ["stream", "reply"])
def test_a_forged_record_changes_nothing_goes_nowhere_and_earns_a_strike(is_lost, leaving, path):
    world, relay, onward = with_relay()
    if is_lost:
        world.lose(A)
    before = (world.accepted_records(), world.blacklisted())
    forged = with_wrong_signature(world, world.record(A, 9, age_s=0, leaving=leaving))
    if path == "stream":
        out = world.receive(relay, forged)
    else:
        out = world.connect_and_reply(B, before[0][B], forged)
    assert (world.accepted_records(), world.blacklisted()) == before
    assert strikes(out) == [(B, "forged_word")]
    assert sent_lines(out)[onward] == [b"#audit 10.0.1.2:5001"]
    assert requested_peers(out.effects) == []


@pytest.mark.parametrize("is_lost", [False, True])
def test_only_a_newer_leave_record_with_the_trusted_key_removes_a_member(is_lost):
    world, relay, onward = with_relay()
    older = world.record(A, age_s=51, leaving=True)
    if is_lost:
        world.lose(A)
    before = world.blacklisted()
    for record in (world.record(A, age_s=0, leaving=True, life=1), older):
        out = world.receive(relay, record)
        assert (world.blacklisted(), sent_lines(out), requested_peers(out.effects)) == (before, {}, [])
    leave = world.record(A, age_s=0, leaving=True)
    assert sent_lines(world.receive(relay, leave)) == {onward: [leave.line]}
    assert world.blacklisted() == {A: "left"}
    assert world.node.views.tombstone(A, world.now).entry == leave.entry


def test_a_record_with_another_key_does_not_replace_the_key_of_a_lost_member():
    world, relay, onward = with_relay()
    world.lose(A)
    out = world.receive(relay, world.record(A, age_s=0, life=1))
    assert (requested_peers(out.effects), sent_lines(out).get(onward)) == ([A], None)
    world.open_inbound(A, life=1)
    assert A in world.blacklisted()


@pytest.mark.parametrize(("ahead_s", "is_accepted"), [(SKEW_S, True), (SKEW_S + 0.001, False)])
@pytest.mark.parametrize("path", ["relayed", "first-hand"])
def test_a_candidates_record_may_be_ahead_by_the_clock_skew(ahead_s, is_accepted, path):
    world = NodeHarness()
    world.admit(B)
    record = world.record(A, 5, age_s=-ahead_s)
    if path == "relayed":
        world.receive(world.open_outbound(B), record)
        assert (A in world.node._requests) is is_accepted
    else:
        world.connect_and_reply(A, record)
        assert (A in world.accepted_records()) is is_accepted


def test_a_member_that_restarts_with_a_fast_clock_and_a_new_key_is_probed_and_updated():
    world, relay, _ = with_relay()
    record = world.record(A, 5, age_s=-3600, life=1)
    world.receive(relay, record)
    assert world.accepted_records()[A] != record
    world.reply(A, record)
    assert world.accepted_records()[A] == record


def test_a_record_with_another_key_does_not_hide_the_real_one_in_the_same_batch():
    world, relay, _ = with_relay()
    real = world.record(A, 5, age_s=10)
    world.receive(relay, world.record(A, 4, age_s=20), real, world.record(A, 9, age_s=0, life=1))
    assert world.accepted_records()[A] == real


def test_the_newest_record_of_a_batch_wins_in_any_order():
    world, relay, _ = with_relay()
    newest = world.record(A, 5, age_s=10)
    world.receive(relay, newest, world.record(A, 4, age_s=20))
    assert world.accepted_records()[A] == newest


def test_nothing_that_follows_a_forgery_in_a_reply_counts():
    world, _, _ = with_relay()
    before = world.accepted_records()
    lines = (world.forged_record(A), world.record(C, 5, age_s=0), encode_suspect(C))
    out = world.connect_and_reply(B, world.record(B), *lines)
    assert world.accepted_records() == before
    assert events_of_type(out, ev.SuspicionReceived) == []


def test_a_forged_record_of_an_unknown_node_earns_a_strike_and_no_probe():
    world, relay, _ = with_relay()
    out = world.receive(relay, world.forged_record(D))
    assert (strikes(out), requested_peers(out.effects)) == ([(B, "forged_word")], [])


def test_the_third_forgery_bans_the_relay():
    world, relay, _ = with_relay()
    for count in (1, 2, 3):
        assert B not in world.blacklisted()
        out = world.receive(relay, world.forged_record(A))
        assert closed_streams(out) == [relay]
        assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(B, "forged_word", count)]
        relay, _ = world.open_inbound(B)
    assert world.blacklisted() == {B: "misbehaving"}


@pytest.mark.parametrize("path", ["stream", "reply"])
def test_a_remote_peer_cannot_point_this_node_at_its_own_loopback(path):
    world, relay, _ = with_relay()
    record = world.record(Address("127.0.0.1", 5002))
    if path == "stream":
        out = world.receive(relay, record)
    else:
        out = world.connect_and_reply(B, world.record(B), record)
    assert events_of_type(out, ev.CandidateDiscovered) == []


def test_the_key_of_a_lost_member_stays_trusted_on_inbound_streams():
    world, _, _ = with_relay()
    world.lose(A)
    world.receive(world.open_inbound(B)[0], world.record(A, age_s=0, leaving=True))
    assert world.blacklisted() == {A: "left"}


# Records of this node.


def test_a_record_from_before_a_restart_is_superseded_although_the_clock_went_back():
    world = NodeHarness()
    before = world.node.local_record
    restarted = NodeHarness(mono=world.mono - 10, saved=world.node.snapshot(world.now)).node.local_record
    assert restarted.key == before.key
    assert restarted.supersedes(before)


def test_a_forged_record_of_this_node_does_not_move_its_incarnation():
    world, relay, _ = with_relay()
    own = world.node.local_record
    world.receive(relay, own.line.replace(b"%d" % own.incarnation_ms, b"%d" % (own.incarnation_ms + 9000)))
    assert world.node.local_record == own


@pytest.mark.parametrize(("ahead_s", "is_refuted"), [(SKEW_S // 2 - 2, True), (SKEW_S // 2, False)])
def test_a_false_entry_of_this_node_is_refuted_only_within_half_the_clock_skew(ahead_s, is_refuted):
    world, _, _ = with_relay()
    key = world.node.local_record.key
    out = world.connect_and_reply(B, world.record(B), Entry(OWN, int(world.now.wall) + ahead_s, 9))
    assert bool(events_of_type(out, ev.OwnEntryRefuted)) is is_refuted
    assert world.node.local_record.key == key


@pytest.mark.parametrize(("back_s", "keeps_key"), [(29.999, True), (30, False)])
def test_this_node_changes_its_key_once_its_incarnation_is_ahead_by_over_half_the_skew(back_s, keeps_key):
    world = NodeHarness()
    key = world.node.local_record.key
    world.wall_ahead = -back_s
    world.node.set_state(1, world.now)
    assert (world.node.local_record.key == key) is keeps_key


# First-hand records.


def test_a_candidates_own_record_needs_a_valid_signature_and_is_reported_once():
    world = NodeHarness()
    for reports in ([ev.RecordRejected(A, "the signature is invalid")], []):
        out = world.connect_and_reply(A, world.forged_record(A))
        assert events_of_type(out, ev.RecordRejected) == reports
        assert world.accepted_records() == {}
    world.admit(A)
    assert events_of_type(world.connect_and_reply(A, world.forged_record(A)), ev.RecordRejected)
    assert world.accepted_records() == {A: world.record(A)}


def test_a_members_older_record_counts_first_hand_only_under_a_new_key():
    world, _, _ = with_relay()
    assert events_of_type(world.connect_and_reply(A, world.record(A, 5, age_s=60)), ev.KeyChanged) == []
    assert world.accepted_records()[A] == world.record(A)
    restarted = world.record(A, 5, age_s=60, life=1)
    assert events_of_type(world.connect_and_reply(A, restarted), ev.KeyChanged) == [ev.KeyChanged(A)]
    assert world.accepted_records()[A] == restarted
    newer = world.record(A, 6, age_s=0, life=1)
    assert events_of_type(world.connect_and_reply(A, newer), ev.KeyChanged) == []


@pytest.mark.parametrize(("life", "reaches_outbound"), [(0, True), (1, False)])
def test_a_changed_key_is_introduced_only_to_the_peers_that_dialled_this_node(life, reaches_outbound):
    world, relay, _ = with_relay()
    inbound, _ = world.open_inbound(C)
    world.mono += 1
    record = world.record(A, 5, age_s=0, life=life)
    sent = sent_lines(world.connect_and_reply(A, record))
    assert sent[inbound] == [record.line]
    assert (relay in sent) is reaches_outbound


def test_the_former_key_of_a_member_changes_nothing():
    world, relay, _ = with_relay()
    restarted = world.record(A, life=1)
    world.connect_and_reply(A, restarted)
    world.receive(relay, world.record(A, 9, age_s=0))
    world.receive(relay, world.record(A, age_s=-1, leaving=True))
    assert world.accepted_records()[A] == restarted


# Admission.


@pytest.mark.parametrize(
    ("gossip", "candidate", "reason"),
    [
        ({"max_members": 2}, C, "table_full"),
        ({"max_members_per_ip": 1}, Address(A.host, 5002), "too_many_on_ip"),
        ({"allow": ("10.0.1.0/24",)}, OUTSIDER, "not_allowed"),
    ],
)
def test_a_candidate_beyond_a_limit_is_refused_with_the_reason(gossip, candidate, reason):
    world = NodeHarness(gossip=gossip)
    world.admit(A, B)
    out = world.connect_and_reply(candidate, world.record(candidate))
    assert list(world.accepted_records()) == [A, B]
    assert out.finished.against == reason
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(candidate, reason)]


def test_a_candidate_that_is_leaving_is_not_admitted():
    world = NodeHarness()
    out = world.connect_and_reply(A, world.record(A, leaving=True))
    assert (out.finished.against, world.accepted_records()) == ("left", {})


def test_a_refused_candidates_reply_introduces_nobody():
    world, relay, _ = with_relay(gossip={"max_members": 3})
    assert requested_peers(world.receive(relay, world.record(D)).effects) == [D]
    out = world.reply(D, world.record(D), world.record(A, 5, age_s=0), world.record(nth_address(0)))
    assert events_of_type(out, ev.CandidateDiscovered, ev.StateChanged) == []


@pytest.mark.parametrize(("relayed", "discovered"), [(5, 5), (6, 5), (20, 5)])
def test_one_reply_brings_two_records_for_each_of_max_new_lines(relayed, discovered):
    """The first two messages are exempt: they may be the cluster header and the peer's own record."""
    world = NodeHarness(pull={"max_new_lines": 2})
    records = [world.record(nth_address(number)) for number in range(relayed)]
    out = world.connect_and_reply(A, world.record(A), *records)
    assert A in world.accepted_records()
    assert len(events_of_type(out, ev.CandidateDiscovered)) == discovered


@pytest.mark.parametrize("age_s", [50, 60])
def test_a_first_hand_record_that_is_not_newer_is_not_passed_on(age_s):
    world, _, _ = with_relay()
    record = world.record(A, age_s=age_s)
    world.mono += 1
    assert sent_lines(world.connect_and_reply(A, record)) == {}
