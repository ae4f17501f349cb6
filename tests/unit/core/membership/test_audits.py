"""Audits: what causes an extra pull, and that only the pull's reply can earn a strike."""

import pytest

from gossip.core import events as ev
from gossip.core.states import MemberState
from gossip.core.wire.messages import ASK, encode_audit, encode_pull
from tests.support.core.harness import (
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    nth_address,
    reply_of,
    requests_by_peer,
    sent_lines,
)

GARBAGE = b"Gossiping something adversarial:)"


def make_world(**sections):
    world = NodeHarness(streams={"dialled": 0}, **sections)
    header = world.in_sync_reply[:-1]
    for peer in (A, B, C):
        world.connect_and_reply(peer, *header, world.record(peer))
    return world


def start_audits(world):
    return requests_by_peer(world.wake_after(1.0))


def test_a_report_causes_one_pull_and_is_not_forwarded():
    world = make_world()
    reporter = world.open_outbound(B)
    world.open_outbound(C)
    assert not sent_lines(world.receive(reporter, encode_audit(A)))
    assert start_audits(world)[A].payload.startswith(b"#pull ")
    out = world.reply(A, *world.in_sync_reply)
    assert not events_of_type(out, ev.StrikeGiven) and not sent_lines(out)
    world.receive(reporter, encode_audit(A))
    assert not start_audits(world)


def test_reports_from_a_client_or_about_unknown_addresses_are_ignored():
    world = make_world()
    world.receive(world.open_inbound(B)[0], encode_audit(A))
    world.receive(world.open_outbound(C), encode_audit(nth_address(1)), b"#audit ", b"#audit x")
    assert not start_audits(world)


@pytest.mark.parametrize("is_authenticated", [True, False])
def test_garbage_on_a_stream_causes_an_audit_only_of_a_peer_that_has_proved_its_key(is_authenticated):
    world = make_world()
    stream, _ = world.open_inbound(A, life=0 if is_authenticated else 1)
    world.reply_to_all()
    assert not events_of_type(world.receive(stream, GARBAGE), ev.StrikeGiven)
    assert (A in start_audits(world)) is is_authenticated


@pytest.mark.parametrize(
    ("cluster", "lines"), [("", [GARBAGE]), ("orders", [GARBAGE]), ("orders", [b"#cluster orders", GARBAGE])]
)
def test_each_strike_is_reported_and_followed_by_an_audit_until_the_ban(cluster, lines):
    world = make_world(node={"cluster": cluster})
    neighbour, _ = world.open_inbound(B)
    world.receive(world.open_inbound(A)[0], GARBAGE)
    start_audits(world)
    for strikes in (1, 2, 3):
        out = world.reply(A, *lines)
        assert events_of_type(out, ev.StrikeGiven, ev.ClusterMismatch) == [
            ev.StrikeGiven(A, "rejected_lines", strikes)
        ]
        assert sent_lines(out)[neighbour] == [encode_audit(A)]
        assert (A in start_audits(world)) is (strikes < 3)
    assert world.blacklisted() == {A: "misbehaving"}
    assert encode_audit(A) in world.node.reply_to(B.host, encode_pull([1] * 64), world.now).splitlines()
    assert world.node.inspect(A, reply_of(*lines), world.now).rejection == "no_own_entry"


@pytest.mark.parametrize("header", [[], [b"#cluster other"]])
def test_a_table_of_another_cluster_is_a_mismatch_and_earns_no_strike(header):
    world = make_world(node={"cluster": "orders"})
    out = world.connect_and_reply(A, *header, world.entry(A))
    assert [type(each) for each in events_of_type(out, ev.StrikeGiven, ev.ClusterMismatch)] == [
        ev.ClusterMismatch
    ]


def test_an_audit_waits_for_an_open_request():
    world = make_world()
    reporter = world.open_outbound(B)
    world.node.connect(A, world.now)
    world.receive(reporter, encode_audit(A))
    assert not start_audits(world)
    world.reply_to_all()
    assert A in start_audits(world)


def test_a_legacy_peer_is_sent_no_line_and_its_audits_are_spread_widely():
    world = make_world()
    legacy = nth_address(0)
    world.admit_legacy(legacy, *map(nth_address, range(1, 97)))
    world.receive(world.open_outbound(B), encode_audit(legacy), encode_audit(A))
    assert [*start_audits(world)] == [A]
    assert requests_by_peer(world.wake_after(9.0))[legacy].payload == b""


def test_garbage_from_an_address_that_only_a_peer_has_named_earns_no_strike():
    world = make_world(blacklist={"strikes_to_blacklist": 1})
    named = nth_address(1)
    out = world.receive(world.open_outbound(B), world.record(named))
    assert named in requests_by_peer(out)
    assert not events_of_type(world.reply(named, b"SSH-2.0-OpenSSH_9.2"), ev.StrikeGiven)
    assert world.node.membership.state_of(named) is MemberState.REJECTED


@pytest.mark.parametrize("garbles_stream", [True, False])
def test_a_client_whose_address_replies_with_garbage_is_banned_only_if_it_is_the_sender(garbles_stream):
    world = make_world(blacklist={"strikes_to_blacklist": 1})
    client = nth_address(1)
    stream, _ = world.open_inbound(client)
    world.receive(stream, GARBAGE if garbles_stream else world.record(client))
    world.reply(client, b"HTTP/1.1 400 Bad Request")
    assert (client in world.blacklisted()) is garbles_stream


@pytest.mark.parametrize("cluster", ["", "orders"])
def test_a_member_whose_port_another_program_has_taken_is_dead_and_gets_no_strike(cluster):
    world = make_world(node={"cluster": cluster})
    world.node.connect(A, world.now)
    world.apply_output(world.fail(A))
    world.replaced[A] = [b"HTTP/1.1 400 Bad Request"]
    world.run(20)
    assert world.blacklisted()[A] == "no_own_entry"
    assert not [event for _, event in world.events if isinstance(event, ev.StrikeGiven)]


@pytest.mark.parametrize("garbles_stream", [False, True])
def test_garbage_in_answer_to_ask_is_a_failed_probe_and_a_strike_only_if_the_stream_has_some(garbles_stream):
    world = make_world()
    stream, _ = world.open_inbound(A)
    if garbles_stream:
        world.receive(stream, GARBAGE)
    assert requests_by_peer(world.node.handle_missed_heartbeat(stream, world.now))[A].payload.startswith(ASK)
    out = world.reply(A, GARBAGE)
    assert world.node.membership.detector.failed_probes(A) == 1
    assert len(events_of_type(out, ev.StrikeGiven)) == garbles_stream


def test_a_member_with_a_key_is_probed_at_once_after_a_strike_for_a_pull():
    world = make_world()
    world.receive(world.open_outbound(B), encode_audit(A))
    start_audits(world)
    out = world.reply(A, GARBAGE)
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "rejected_lines", 1)]
    assert requests_by_peer(out)[A].payload.startswith(ASK)


@pytest.mark.parametrize("tls", ["off", "require"])
def test_a_peer_without_a_key_earns_a_strike_for_garbage_in_answer_to_a_probe(tls):
    world = make_world(tls={"mode": tls})
    legacy = nth_address(0)
    world.admit_legacy(legacy)
    probe = requests_by_peer(world.node.handle_dial_failure(legacy, world.now))[legacy]
    assert probe.payload.startswith(ASK) is (tls == "require")
    out = world.reply(legacy, GARBAGE)
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(legacy, "rejected_lines", 1)]
    assert legacy not in requests_by_peer(out)
    assert not world.node.membership.detector.failed_probes(legacy)


def test_only_the_banned_host_itself_can_bring_its_retry_forward_by_dialling():
    def dial_after_failed_retry(host):
        world = make_world(blacklist={"strikes_to_blacklist": 1})
        world.connect_and_reply(A, GARBAGE)
        assert A not in requests_by_peer(world.open_inbound(A, host=host)[1])
        assert A in requests_by_peer(world.wake_after(12.5))
        world.reply(A, GARBAGE)
        out = world.open_inbound(A, host=host)[1]
        return requests_by_peer(out)

    assert A in dial_after_failed_retry(A.host)
    assert A not in dial_after_failed_retry(B.host)
