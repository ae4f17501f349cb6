"""Who may open a stream or send a query, and what an unauthenticated client is able to cause."""

import pytest

from gossip.core import events as ev
from gossip.core.dissemination.streams import MAX_EXTRA_OUTBOUND
from gossip.core.wire.address import Address
from gossip.core.wire.messages import BUCKETS, encode_hello, encode_pull, encode_suspect
from tests.support.core.harness import (
    ED,
    OUTSIDER,
    OWN,
    A,
    B,
    C,
    NodeHarness,
    closed_streams,
    events_of_type,
    nth_address,
    requested_peers,
    secret_of,
    sent_lines,
)


def quiet_node(**sections):
    """Return a node that dials nobody, with the member A."""
    world = NodeHarness(**{"streams": {"dialled": 0}, **sections})
    world.admit(A)
    return world


def dial(world, hello, host=A.host, certificate_ips=None):
    """Deliver a hello. Return the stream's id and the output."""
    stream = world.next_stream()
    return stream, world.node.handle_inbound_stream(stream, host, hello, world.now, certificate_ips)


def refusals(out):
    return events_of_type(out, ev.ClientRefused)


# Hellos.


@pytest.mark.parametrize(
    ("age_s", "is_accepted"), [(65, True), (-65, True), (65.001, False), (-65.001, False)]
)
def test_a_hello_is_fresh_within_the_clock_skew_plus_a_request_timeout(age_s, is_accepted):
    world = quiet_node()
    stream, out = dial(world, world.hello(A, age_s=age_s))
    assert world.node.is_stream_authenticated(stream) is is_accepted
    assert refusals(out) == ([] if is_accepted else [ev.ClientRefused(A.host, "not_for_this_node", A)])


@pytest.mark.parametrize(
    ("make_hello", "reason", "named"),
    [
        (lambda world: b"#stream rubbish", "bad_hello", None),
        (lambda world: world.hello(A).replace(b"10.0.1.1:", b"10.0.1.\xff:"), "bad_hello", None),
        (lambda world: world.hello(A).replace(b"10.0.0.1:", b"nowhere:"), "bad_hello", None),
        (lambda world: world.hello(OWN), "bad_hello", OWN),
        (lambda world: world.hello(A, server=B), "not_for_this_node", A),
        (lambda world: world.hello(B), "forged_address", B),
        (lambda world: world.hello(A)[:-128] + world.hello(A, life=1)[-128:], "bad_signature", A),
        (
            lambda world: encode_hello(A, OWN, int(1000 * world.now.wall), "other", secret_of(A), ED),
            "bad_signature",
            A,
        ),
    ],
)
def test_an_invalid_hello_gets_no_stream_and_no_data(make_hello, reason, named):
    world = quiet_node()
    stream, out = dial(world, make_hello(world))
    assert refusals(out) == [ev.ClientRefused(A.host, reason, named)]
    assert (closed_streams(out), sent_lines(out)) == ([stream], {})
    assert not world.node.is_stream_authenticated(stream)


def test_a_bad_signature_leads_to_a_probe_but_a_stale_hello_does_not():
    world = quiet_node()
    _, out = dial(world, world.hello(B, age_s=100), B.host)
    assert requested_peers(out.effects) == []
    _, out = dial(world, world.hello(B)[:-128] + world.hello(B, life=1)[-128:], B.host)
    assert requested_peers(out.effects) == [B]
    assert [type(event) for event in out.events] == [ev.ClientRefused, ev.CandidateDiscovered]


@pytest.mark.parametrize("fault", ["signature", "time", "server"])
def test_an_invalid_hello_that_names_the_right_key_revives_nobody(fault):
    world = quiet_node()
    world.lose(A)
    hellos = {
        "signature": world.hello(A)[:-128] + world.hello(A, life=1)[-128:],
        "time": world.hello(A, age_s=100),
        "server": world.hello(A, server=B),
    }
    world.receive(dial(world, hellos[fault])[0], world.node.membership.last_record_of(A))
    assert A in world.blacklisted()
    stream, _ = world.dial_back(A)
    assert A in world.accepted_records()
    assert world.node.is_stream_authenticated(stream)


def test_a_hello_does_not_revive_a_member_into_a_full_table():
    world = quiet_node(gossip={"max_members": 1})
    world.lose(A)
    world.admit(B)
    stream, _ = world.dial_back(A)
    assert list(world.accepted_records()) == [B]
    assert not world.node.is_stream_authenticated(stream)


# Authentication.


def test_a_new_key_authenticates_only_its_own_stream():
    world = quiet_node()
    world.admit(B)
    outbound, (other, _) = world.open_outbound(A), world.open_inbound(B)
    (old, _), (new, _) = world.open_inbound(A), world.open_inbound(A, life=1)
    streams = (old, new, outbound, other)
    assert [*map(world.node.is_stream_authenticated, streams)] == [True, False, True, True]
    world.connect_and_reply(A, world.record(A, life=1))
    assert [*map(world.node.is_stream_authenticated, streams)] == [False, True, True, True]


def test_a_client_at_the_address_of_a_legacy_member_is_not_authenticated():
    world = quiet_node()
    world.admit_legacy(B)
    assert not world.node.is_stream_authenticated(world.open_inbound(B)[0])


@pytest.mark.parametrize(("life", "is_answered"), [(0, True), (1, False)])
def test_only_an_authenticated_stream_may_compare_digests(life, is_answered):
    world = quiet_node()
    stream, _ = world.open_inbound(A, life)
    assert (stream in sent_lines(world.receive(stream, encode_pull([0] * BUCKETS)))) is is_answered


def test_a_suspicion_counts_only_on_a_stream_that_this_node_dialled():
    world = quiet_node()
    world.admit(B)
    inbound, _ = world.open_inbound(A)
    assert world.receive(inbound, encode_suspect(B)).events == []
    outbound = world.open_outbound(A)
    assert world.receive(outbound, encode_suspect(A)).events == []
    assert world.receive(outbound, encode_suspect(B)).events == [ev.SuspicionReceived(B, A)]


# Limits on streams.


def test_inbound_streams_are_limited_and_the_newest_of_the_busiest_host_goes():
    world = quiet_node(streams={"dialled": 0, "accepted_max": 3})
    world.open_outbound(A)
    crowd = [world.open_inbound(Address(OUTSIDER.host, port)) for port in (1, 2)]
    lone = world.open_inbound(B)
    assert [closed_streams(out) for _, out in (*crowd, lone)] == [[], [], []]
    assert closed_streams(world.open_inbound(C)[1]) == [crowd[1][0]]
    stream, out = world.open_inbound(nth_address(0))
    assert (closed_streams(out), sent_lines(out)) == ([stream], {})


def test_the_members_on_one_ip_cannot_take_the_inbound_streams_of_their_whole_64():
    world = quiet_node(streams={"dialled": 0, "accepted_max": 3})
    crowd = [Address("2001:db8::bad", port) for port in (1, 2, 3)]
    neighbour = Address("2001:db8::1", 5001)
    world.admit(*crowd, neighbour)
    streams = [world.open_inbound(member)[0] for member in crowd]
    assert closed_streams(world.open_inbound(neighbour)[1]) == [streams[-1]]


def test_outbound_streams_are_limited_too():
    world = quiet_node()
    members = [nth_address(number) for number in range(MAX_EXTRA_OUTBOUND + 1)]
    world.admit(*members)
    outs = [world.node.handle_outbound_stream(world.next_stream(), each, world.now) for each in members]
    assert [len(closed_streams(out)) for out in outs] == [0] * MAX_EXTRA_OUTBOUND + [1]


def test_a_dialled_stream_is_closed_if_its_peer_has_died_meanwhile():
    world = quiet_node()
    world.lose(A)
    assert closed_streams(world.node.handle_outbound_stream(7, A, world.now)) == [7]
    assert not world.node.is_stream_authenticated(7)


# Queries.


def with_querying_member():
    here, there = NodeHarness(), NodeHarness(5, own=A)
    here.connect_and_reply(A, there.node.local_record)
    return here, there


@pytest.mark.parametrize(
    ("certificate_ips", "event"),
    [
        (frozenset({A.host}), ev.QueryReceived(A, "uptime", "now")),
        (frozenset({B.host}), ev.ClientRefused(A.host, "not_in_certificate")),
        (frozenset(), ev.ClientRefused(A.host, "not_in_certificate")),
    ],
)
def test_the_certificate_of_a_query_must_cover_its_sender(certificate_ips, event):
    here, there = with_querying_member()
    query = there.node.messages.create_query(OWN, "uptime", "now", there.now)
    assert here.node.handle_query(A.host, query, here.now, certificate_ips).events == [event]


def test_a_query_for_another_node_and_an_event_are_not_answered():
    here, there = with_querying_member()
    for line, reason in (
        (there.node.messages.create_query(B, "uptime", "", there.now), "not_for_this_node"),
        (there.node.messages.create_event("uptime", "", {}, there.now).line, "bad_line"),
        (b"#question rubbish", "bad_line"),
    ):
        assert here.node.handle_query(A.host, line, here.now).events == [ev.ClientRefused(A.host, reason)]
