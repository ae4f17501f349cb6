"""The trust rule: a node accepts only first-hand or signed data about another node (PROTOCOL.md)."""

import pytest

from gossip.core import events as ev
from gossip.core.effects import Output
from gossip.core.events import RequestPurpose
from gossip.core.peers import Details
from gossip.core.states import Evidence
from gossip.core.wire.address import Address
from gossip.core.wire.messages import SAME, encode_ask, encode_suspect
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from tests.support.core.harness import (
    OUTSIDER,
    REFUSED,
    SKEW_S,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    dialled_peers,
    events_of_type,
    indirect_probe_targets,
    nth_address,
    requested_peers,
    requests_by_peer,
    secret_of,
    sent_lines,
)

BOTH = pytest.mark.parametrize("trust", ["verify", "hearsay"])


def world_of(trust: str, **sections: dict[str, object]) -> NodeHarness:
    return NodeHarness(gossip={"trust": trust, **sections.pop("gossip", {})}, **sections)


# Candidates.


@BOTH
def test_a_candidate_is_probed_without_payload_and_admitted_only_first_hand(trust: str) -> None:
    world = world_of(trust)
    (a,) = world.admit(A)
    out = world.connect_and_reply(A, a, world.record(B, 9))
    assert events_of_type(out, ev.CandidateDiscovered) == [ev.CandidateDiscovered(B, str(A))]
    assert requests_by_peer(out)[B].payload == b""
    assert set(world.accepted_records()) == {A}
    own = world.record(B, 2)
    out = world.reply(B, own)
    assert events_of_type(out, ev.MemberAdded) == [ev.MemberAdded(B, 2, own.entry.timestamp, str(A))]
    assert world.accepted_records()[B] == own


@BOTH
def test_a_relayed_record_never_causes_a_payload_to_an_unverified_address(trust: str) -> None:
    """A legacy peer can crash if a client sends first."""
    world = world_of(trust)
    world.admit(A)
    (b,) = world.admit_legacy(B)
    stream = world.open_outbound(A)
    lies = [world.record(B, 5, age_s=0, secret=b"x" * 32), world.record(C, 5, secret=b"x" * 32)]
    outs = [world.receive(stream, *lies), world.connect_and_reply(A, world.record(A), *lies)]
    outs += [world.receive(world.open_inbound(B, host=B.host)[0], *lies)]
    for _ in range(8):
        world.node.connect(B, world.now)
        outs += [world.reply(B, b), world.tick()]
        for peer in requested_peers(outs[-1].effects):
            outs.append(world.reply(peer, b) if peer == B else world.fail(peer, REFUSED))
    spoken = [call.payload for out in outs for call in requests_by_peer(out).values() if call.peer in (B, C)]
    assert len(spoken) > 3
    assert set(spoken) == {b""}
    assert not [peer for out in outs for peer in dialled_peers(out) if peer in (B, C)]


def test_a_candidate_without_its_own_entry_or_with_mostly_rubbish_is_not_admitted() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    world.connect_and_reply(A, a, world.record(B))
    out = world.reply(B, a, world.record(C))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(B, "no_own_entry")]
    assert requested_peers(out.effects) == []  # and its lines about other nodes are ignored
    world.node.connect(C, world.now)
    out = world.reply(C, b"x", b"y", world.entry(C))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(C, "rejected_lines")]
    assert set(world.accepted_records()) == {A}


@pytest.mark.parametrize("near", [Address("127.0.0.1", 5002), Address("::1", 5002)])
def test_loopback_is_accepted_only_from_a_peer_on_loopback(near: Address) -> None:
    world = NodeHarness()
    nearer = Address("127.0.0.1", 5003)
    for payload in (world.entry(near), world.record(near)):
        assert requested_peers(world.connect_and_reply(A, world.record(A), payload).effects) == []
        assert requested_peers(world.receive(world.open_outbound(A), payload).effects) == []
    assert requested_peers(
        world.connect_and_reply(near, world.record(near), world.record(nearer)).effects
    ) == [nearer]


def test_a_refused_candidate_is_in_back_off_until_it_has_a_newer_incarnation() -> None:
    world = NodeHarness(attention={"candidate_retry_s": 100.0})
    (a,) = world.admit(A)
    payload = world.record(B)
    assert requested_peers(world.connect_and_reply(A, a, payload).effects) == [B]
    assert events_of_type(world.fail(B), ev.CandidateRefused) == [ev.CandidateRefused(B, "refused")]
    world.mono += 50.0
    assert requested_peers(world.connect_and_reply(A, a, payload).effects) == []
    assert requested_peers(world.connect_and_reply(A, a, world.record(B, age_s=0)).effects) == [B]


def test_a_failed_candidate_is_probed_again_once_its_host_connects() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    assert requested_peers(world.connect_and_reply(A, a, world.record(B)).effects) == [B]
    world.fail(B)
    for host, found in ((C.host, []), (B.host, [B])):
        world.mono += 1.9  # sooner than it would be asked anyway
        world.node.reply_to(host, b"", world.now)
        assert (
            requested_peers(world.connect_and_reply(A, a, world.record(B, age_s=0, life=1)).effects) == found
        )


def test_a_node_admits_no_more_than_its_bounds() -> None:
    world = NodeHarness(gossip={"max_members": 3, "max_members_per_ip": 2})
    first, second, third = (Address(A.host, port) for port in (1, 2, 3))
    world.admit(first, second)
    out = world.connect_and_reply(third, world.record(third))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(third, "too_many_on_ip")]
    world.admit(B)
    out = world.connect_and_reply(C, world.record(C))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(C, "table_full")]
    assert set(world.accepted_records()) == {first, second, B}


def test_one_host_with_a_whole_64_of_ipv6_cannot_fill_the_table() -> None:
    world = NodeHarness(gossip={"max_members_per_ip": 2})
    crowd = [Address(f"2001:db8:bad::{host:x}", 5001) for host in range(1, 9)]
    world.admit(*crowd, Address("2001:db8:5::1", 5001))
    assert {*world.accepted_records()} == {*crowd[:2], Address("2001:db8:5::1", 5001)}


# Members.


def test_a_signed_record_is_accepted_from_any_relay() -> None:
    world = NodeHarness()
    a, _ = world.admit(A, B)
    new = world.record(B, 7, age_s=0, name="web-1", tags={"role": "db"})
    out = world.connect_and_reply(A, a, new)
    through = f"signed, through {A}"
    assert events_of_type(out, ev.StateChanged, ev.MemberDescribed) == [
        ev.StateChanged(B, 0, 7, new.entry.timestamp, through, "web-1"),
        ev.MemberDescribed(B, "web-1", {"role": "db"}, through, "", {}),
    ]
    assert requested_peers(out.effects) == []
    assert world.accepted_records()[B] == new


def test_a_record_with_another_key_triggers_a_probe_and_only_the_reply_counts() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    restarted = world.record(B, 7, age_s=0, life=1)
    out = world.connect_and_reply(A, a, restarted)
    assert requests_by_peer(out)[B].payload == encode_ask()
    assert world.accepted_records()[B] == b
    out = world.reply(B, restarted)
    assert events_of_type(out, ev.KeyChanged) == [ev.KeyChanged(B)]
    assert world.accepted_records()[B] == restarted
    old = world.record(B, 3, age_s=-5)  # recorded, under the key of its former life
    assert requested_peers(world.receive(world.open_outbound(A), old).effects) == []  # it was just asked
    assert world.accepted_records()[B] == restarted


def test_a_forged_record_costs_its_relay_a_strike_and_changes_nothing() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    out = world.connect_and_reply(A, a, world.forged_record(B), world.record(C))
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.accepted_records()[B] == b


def test_an_unsigned_entry_of_a_member_that_signs_is_ignored() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    out = world.connect_and_reply(A, a, world.entry(B, 9, age_s=0))
    assert (requested_peers(out.effects), world.accepted_records()) == ([], {A: a, B: b})


def test_a_hint_about_a_legacy_member_triggers_a_probe() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    (b,) = world.admit_legacy(B)
    newer = world.entry(B, 7, age_s=0)
    out = world.connect_and_reply(A, a, newer)
    assert events_of_type(out, ev.HintReceived) == [ev.HintReceived(B, str(A), newer.timestamp, 7)]
    assert requests_by_peer(out)[B].payload == b""
    assert world.accepted_records()[B] == b
    out = world.reply(B, newer)
    assert events_of_type(out, ev.StateChanged) == [ev.StateChanged(B, 0, 7, newer.timestamp, "first-hand")]


@BOTH
def test_a_nodes_own_entry_is_taken_even_with_a_lower_timestamp(trust: str) -> None:
    world = world_of(trust)
    world.admit_legacy(A)
    for age_s, state in ((0, 4), (500, 5), (500, 4), (300, 4)):
        entry = world.entry(A, state, age_s)
        world.connect_and_reply(A, entry)
        assert world.accepted_records()[A] == entry


@BOTH
def test_a_record_from_the_future_updates_a_member_but_admits_no_node(trust: str) -> None:
    world = world_of(trust)
    _, b = world.admit(A, B)
    ahead = {peer: world.record(peer, 9, age_s=-SKEW_S - 1) for peer in (A, B, C)}
    world.connect_and_reply(A, ahead[A], ahead[B])
    world.connect_and_reply(C, ahead[C], ahead[C].entry)
    assert requested_peers(world.receive(world.open_outbound(A), *ahead.values()).effects) == []
    assert world.accepted_records() == {A: ahead[A], B: ahead[B] if trust == "verify" else b}


def test_a_member_that_turns_legacy_gets_no_payload() -> None:
    world = NodeHarness()
    world.admit(A)
    entry = world.entry(A, 3, age_s=0)
    world.connect_and_reply(A, entry)
    assert world.accepted_records() == {A: entry}
    assert requests_by_peer(world.tick())[A].payload == b""


@pytest.mark.parametrize("fate", ["refused", "reset", "dead", "left"])
def test_a_node_that_replaces_a_native_peer_gets_no_payload(fate: str) -> None:
    """It may be a legacy peer, which would crash."""
    world = NodeHarness()
    world.admit(A, B)
    if fate in ("refused", "reset"):
        world.node.handle_stream_end(world.open_outbound(A), world.now)
        world.fail(A, RequestFailure(fate))
    elif fate == "dead":
        world.lose(A)
    else:
        world.receive(world.open_outbound(B), world.record(A, age_s=0, leaving=True))
    entry, spoken = world.entry(A, age_s=0), []
    for _ in range(20):
        out = world.tick(2.0)
        assert A not in dialled_peers(out)
        for peer, call in requests_by_peer(out).items():
            if peer == A:
                spoken.append(call.payload)
                world.reply(A, entry)
            else:
                world.reply(peer, SAME)
    assert spoken and not any(spoken)
    assert world.accepted_records()[A] == entry


def test_a_member_that_refused_a_connection_is_native_again_after_a_first_hand_record() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    world.fail(A)
    assert requests_by_peer(world.wake_after(2.3))[A].payload == b""
    world.reply(A, a)
    assert requests_by_peer(world.tick())[A].payload.startswith(b"#pull ")


def test_a_truncated_table_does_not_make_a_member_legacy() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    world.node.connect(A, world.now)
    world.node.handle_reply(A, RawReply(a.entry.line + b"\n", ReplyEnd.MAX_BYTES), world.now)
    assert world.accepted_records() == {A: a}


@BOTH
def test_no_report_about_this_node_changes_its_state(trust: str) -> None:
    world = world_of(trust, node={"state": 3})
    (a,) = world.admit(A)
    own = world.node.local_record.entry
    world.connect_and_reply(A, a, own._replace(timestamp=own.timestamp - 1, state=9))
    assert world.node.local_record.entry == own
    out = world.connect_and_reply(A, a, own._replace(timestamp=own.timestamp + 9, state=9))
    assert len(events_of_type(out, ev.OwnEntryRefuted)) == 1
    assert (world.node.local_record.state, world.node.local_record.entry.timestamp) == (3, own.timestamp + 10)


# Tombstones.


def test_a_newer_record_of_a_dead_member_triggers_one_retry_and_is_forwarded() -> None:
    """Others reach it, and this node doesn't: a firewall refuses connections, too."""
    world = NodeHarness()
    world.admit(A, B, C)
    source, other = world.open_outbound(A), world.open_outbound(C)
    world.lose(B)
    assert world.blacklisted() == {B: "refused"}
    world.mono += 1.0
    new = world.record(B, 7, age_s=0)
    out = world.receive(source, new)
    assert (requests_by_peer(out)[B].purpose, sent_lines(out)) == (RequestPurpose.RETRY, {other: [new.line]})
    assert indirect_probe_targets(world.fail(B)) == {source: [B], other: [B]}
    world.mono += 1.0
    assert (
        requested_peers(world.receive(source, world.record(B, 8, age_s=0)).effects) == []
    )  # its back-off holds
    out = world.receive(source, world.ack(B))
    assert [type(event) for event in out.events] == [ev.MemberRejoined]  # it may only have been away
    assert requests_by_peer(out)[B].purpose == RequestPurpose.PROBE
    world.fail(B)
    world.mono += 0.1
    assert events_of_type(world.receive(source, world.ack(B)), ev.MemberUnreachable) == [
        ev.MemberUnreachable(B, A)
    ]
    assert world.accepted_records()[B].state == 8
    assert world.blacklisted() == {}


def test_a_lost_member_rejoins_by_hello_with_its_key() -> None:
    world = NodeHarness()
    world.admit(A, B)
    for peer in B, A:
        world.lose(peer)
    stream, out = world.dial_back(A)
    assert [type(event) for event in events_of_type(out, ev.MemberRejoined)] == [ev.MemberRejoined]
    assert requests_by_peer(out)[A].purpose == RequestPurpose.RETRY
    assert set(world.accepted_records()) == {A}
    assert indirect_probe_targets(world.fail(A, TIMED_OUT)) == {stream: [A]}
    world.mono += 0.1
    world.receive(stream, world.ack(A))
    assert world.node.views.members(world.now)[1].status == "ok"


def test_a_hello_with_another_key_only_causes_a_retry_of_a_lost_member():
    world = NodeHarness()
    world.admit(A, B)
    world.lose(B)
    world.mono += 1.0
    _, out = world.open_inbound(B, life=1)
    assert requests_by_peer(out)[B].purpose == RequestPurpose.RETRY
    world.fail(B)
    assert set(world.accepted_records()) == {A}


def test_a_member_that_left_stays_removed_despite_a_late_connection() -> None:
    world = NodeHarness()
    world.admit(A, B)
    world.receive(world.open_outbound(B), world.record(A, age_s=0, leaving=True))
    world.open_inbound(A)
    world.fail(A)
    (row,) = world.node.views.tombstones(world.now)
    assert row.status == "left"


def test_a_client_that_names_another_ip_is_refused_with_a_reason() -> None:
    world = NodeHarness()
    _, out = world.open_inbound(A, host=B.host)
    assert events_of_type(out, ev.ClientRefused) == [ev.ClientRefused(B.host, "forged_address", A)]
    (record,) = world.node.views.explain(A, world.now).provenance
    assert (record.what, record.source, record.detail) == ("refused as a caller", B.host, "forged_address")


@pytest.mark.parametrize("reason", ["blocked", "misbehaving"])
def test_no_update_revives_a_banned_node(reason: str) -> None:
    world = NodeHarness(blacklist={"strikes_to_blacklist": 1})
    a, b = world.admit(A, B)
    if reason == "blocked":
        world.node.block(B, world.now)
    else:
        world.connect_and_reply(B, b, world.forged_record(A))
    assert world.blacklisted() == {B: reason}
    out = world.receive(world.open_outbound(A), world.record(B, 7, age_s=0))
    assert (requested_peers(out.effects), sent_lines(out)) == ([], {})
    assert requested_peers(world.open_inbound(B)[1].effects) == []
    assert world.accepted_records() == {A: a}


# Hearsay.


def test_with_hearsay_trust_the_newest_entry_wins_from_any_source() -> None:
    world = world_of("hearsay")
    a, _ = world.admit(A, B)
    newer = world.entry(B, 7, age_s=0)
    out = world.connect_and_reply(A, a, newer)
    assert events_of_type(out, ev.StateChanged) == [ev.StateChanged(B, 0, 7, newer.timestamp, str(A))]
    assert world.accepted_records()[B] == newer
    world.connect_and_reply(A, a, world.entry(B, 1, age_s=10))
    assert world.accepted_records()[B] == newer


def test_records_with_different_keys_do_not_replace_each_other_forever() -> None:
    """The older record is not forwarded, so nodes that trust hearsay do not circulate both."""
    world = world_of("hearsay")
    world.admit(A, B, C)
    source, _ = world.open_outbound(A), world.open_outbound(B)
    old, new = world.record(C, 1, age_s=10), world.record(C, 2, age_s=5, life=1)
    assert sent_lines(world.receive(source, new)) != {}
    assert sent_lines(world.receive(source, old)) == {}
    assert world.accepted_records()[C] == new


# Limits on probes.


def test_a_flood_of_legacy_candidates_stays_within_the_round_budget() -> None:
    world = NodeHarness(attention={"joining_rounds": 0})
    (a,) = world.admit(A)
    world.tick()
    asked = requested_peers(
        world.reply(A, a, *(world.entry(nth_address(number)) for number in range(200))).effects
    )
    for _ in range(5):
        assert len(asked) <= 4
        for peer in asked:
            assert requested_peers(world.fail(peer).effects) == []
        out = world.tick(4.0)
        asked = [peer for peer in requested_peers(out.effects) if peer != A]
        if A in requested_peers(out.effects):
            world.reply(A, a)


def test_one_request_settles_all_reports_about_its_subject() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    world.node.connect(C, world.now)
    rumour = world.record(C)
    assert requested_peers(world.connect_and_reply(A, a, rumour).effects) == []
    assert requested_peers(world.connect_and_reply(B, b, rumour).effects) == []
    assert set(requested_peers(world.reply(C, rumour).effects)) <= {C}
    world.reply_to_all()
    assert len(world.node.membership.probe_queue) == 0
    world.tick()  # asks the new members for their uptimes
    world.reply_to_all()
    checks = [
        call for call in requests_by_peer(world.tick(60.0)).values() if call.purpose is RequestPurpose.PROBE
    ]
    assert checks == []


def test_reports_during_a_probe_are_dropped_once_the_candidate_replies() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    rumour = world.record(C)
    assert C in requests_by_peer(world.connect_and_reply(A, a, rumour))
    world.connect_and_reply(B, b, rumour)
    assert world.node.views.stats(0, 0).pending_probes == 1
    world.reply(C, rumour)
    assert world.node.views.stats(0, 0).pending_probes == 0


def test_a_record_with_another_key_during_a_probe_triggers_another_probe() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    world.node.connect(C, world.now)
    world.connect_and_reply(A, a, world.record(C, life=1))
    assert requests_by_peer(world.reply(C, world.record(C)))[C].payload == encode_ask()


@BOTH
def test_the_reply_to_connect_is_merged_even_from_a_non_member(trust: str) -> None:
    world = world_of(trust)  # a host name may lead to a node that advertises another address
    out = world.connect_and_reply(OUTSIDER, world.record(D))
    assert world.accepted_records() == {}
    assert requested_peers(out.effects) == [D]


def test_a_banned_node_does_not_rejoin_by_its_own_record_alone() -> None:
    world = NodeHarness()
    world.admit(A, B)
    for _ in range(3):
        world.connect_and_reply(A, *[b"rubbish"] * 9)
    assert world.blacklisted() == {A: "misbehaving"}
    assert requests_by_peer(world.tick(60.0))[A].payload == b""  # it has to show its table
    world.reply(A, *[b"rubbish"] * 9)
    assert world.blacklisted() == {A: "misbehaving"}


def test_a_record_signed_by_an_attacker_causes_no_immediate_probe_of_a_legacy_member() -> None:
    """Legacy peers crash when too many nodes connect at once."""
    world = NodeHarness(attention={"jitter_rounds": 0.25})
    world.admit_legacy(A)
    world.admit(B)
    assert not requested_peers(
        world.receive(world.open_outbound(B), world.record(A, age_s=0, secret=secret_of(B))).effects
    )


def test_a_distrusted_peer_does_not_use_up_the_early_retry_of_a_dead_member() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    liars, honest = world.open_outbound(B), world.open_inbound(C)[0]
    of_a = world.record(A, age_s=0, secret=secret_of(B))
    assert requested_peers(world.receive(liars, of_a).effects) == [A]
    world.reply(A, world.record(A))  # it denies the record
    world.mono += 5.0
    world.node.membership.change_state(A, Evidence.SUSPICION_TIMEOUT, world.now, Details(reason="refused"))
    world.mono += 1.0
    assert not requested_peers(world.receive(liars, world.record(A, age_s=-1, secret=secret_of(B))).effects)
    world.mono += 1.0
    assert requested_peers(world.receive(honest, world.record(A, 3, age_s=0)).effects) == [A]


def test_relays_are_not_penalised_for_records_that_their_signers_deny() -> None:
    """Three attackers act as legacy peers here, and sign records for an honest relay's peers."""
    world = NodeHarness()
    world.admit(A)
    entries = {entry.address: entry for entry in world.admit_legacy(B, C, D)}
    relay = world.open_outbound(A)
    for _ in range(3):
        outs = [world.receive(relay, *(world.record(liar, 7, age_s=0) for liar in entries))]
        for liar in requested_peers(outs[0].effects):
            outs.append(world.reply(liar, entries[liar]))
        assert not [event for out in outs for event in events_of_type(out, ev.StrikeGiven, ev.PeerDistrusted)]
        world.mono += 700.0
        world.tick()
        world.reply_to_all()
    assert A in world.accepted_records()


def test_one_reply_causes_bounded_work_and_later_replies_bring_the_rest() -> None:
    """Lines that begin with `#` count, too: 20,000 of them would hold up everything else."""
    world = NodeHarness(pull={"max_new_lines": 1})
    (a,) = world.admit(A)
    known = world.admit(*map(nth_address, range(20)))
    strangers = {nth_address(number): world.record(nth_address(number)) for number in range(100, 120)}
    assert (
        len(
            requested_peers(
                world.connect_and_reply(A, a, *(encode_suspect(record.address) for record in known)).effects
            )
        )
        <= 6
    )
    world.reply_to_all()
    for _ in range(10):
        out = world.connect_and_reply(A, a, *strangers.values())
        assert len(events_of_type(out, ev.CandidateDiscovered)) <= 6
        for peer in requested_peers(out.effects):
            world.reply(peer, strangers[peer])
    assert strangers.keys() <= world.accepted_records().keys()


def test_many_forged_records_cost_one_signature_check() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    out = world.connect_and_reply(A, a, *(world.forged_record(nth_address(number)) for number in range(50)))
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.node.views.stats(0, 0).pending_probes == 0


def test_a_failed_candidate_puts_its_network_into_back_off() -> None:
    world = NodeHarness()
    (a,) = world.admit(A)
    missing, other = (Address(OUTSIDER.host, port) for port in (1, 2))
    assert missing in requests_by_peer(world.connect_and_reply(A, a, world.record(missing)))
    world.fail(missing)
    world.tick()
    world.reply_to_all()
    assert other not in requests_by_peer(world.connect_and_reply(A, a, world.record(other)))
    world.tick(60.0)
    world.reply_to_all()
    assert other in requests_by_peer(world.connect_and_reply(A, a, world.record(other)))


def test_a_burst_of_fake_clients_keeps_no_new_node_out() -> None:
    """A whole LAN may share their network. It is still probed at most once in three seconds."""
    world = NodeHarness(attention={"queue_max_per_source": 100})
    world.admit(A)
    relay = world.open_outbound(A)

    def asked(outs: list[Output], for_s: float) -> list[Address]:
        """Return the nodes probed in the next seconds. Every probe fails."""
        found: list[Address] = []
        for _ in range(round(2 * for_s)):
            outs.append(world.wake_after(0.5))
            while outs:
                for peer in requested_peers(outs.pop().effects):
                    found.append(peer)
                    outs.append(world.fail(peer))
        return found

    burst = [world.open_inbound(Address("2001:db8::bad", port))[1] for port in range(1000, 1200)]
    assert len(asked(burst, 60.0)) <= 16 + 60 / 3 + 5
    near, told = Address("2001:db8::7", 5001), Address("2001:db8::8", 5001)
    assert requested_peers(world.receive(relay, world.record(told)).effects) == [told]
    world.reply(told, world.record(told))
    assert asked([world.open_inbound(near)[1]], 4.0)[0] == near


def test_a_peer_that_still_lists_a_lost_member_triggers_occasional_indirect_probes() -> None:
    world = NodeHarness()
    a, b = world.admit(A, B)
    to_a = world.open_outbound(A)
    world.lose(B, TIMED_OUT)
    assert B in world.blacklisted()
    wanted = []
    for _ in range(21):
        world.mono += 1.0
        wanted += indirect_probe_targets(world.connect_and_reply(A, a, b)).get(to_a, [])
    assert wanted == [B] * 3
    events = world.receive(to_a, world.ack(B)).events
    assert [type(event) for event in events] == [ev.MemberRejoined]
