"""`gossip.allow`: a node outside its networks is never a member, and no hearsay leads to it."""

import ipaddress

from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.settings import Settings
from gossip.core.wire.address import Address, is_in_networks
from gossip.core.wire.messages import ASK, encode_suspect
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    A,
    B,
    C,
    NodeHarness,
    addresses,
    at,
    closed_streams,
    events_of_type,
    make_settings,
    nth_address,
    requested_peers,
)

HOME = ("10.0.0.0/8",)
networks = st.one_of(
    st.ip_addresses().map(str),
    st.builds(
        lambda ip, bits: str(ipaddress.ip_network((ip, min(bits, ip.max_prefixlen)), strict=False)),
        st.ip_addresses(),
        st.integers(0, 128),
    ),
)


def at_home(**sections: dict[str, object]) -> NodeHarness:
    return NodeHarness(gossip={"allow": HOME}, **sections)


def change(world: NodeHarness, **sections: dict[str, object]) -> Settings:
    world.settings = make_settings(**sections)
    return world.settings


@given(st.ip_addresses(), st.lists(networks, min_size=1, max_size=4))
def test_an_ip_is_within_the_networks_that_the_standard_library_finds_it_in(
    ip: object, some: list[str]
) -> None:
    found = any(ipaddress.ip_address(str(ip)) in ipaddress.ip_network(each) for each in some)
    assert is_in_networks(str(ip), tuple(some)) is found


@given(st.lists(addresses, min_size=1, max_size=20, unique=True), st.booleans())
def test_hearsay_leads_to_allowed_addresses_only(mentioned: list[Address], as_words: bool) -> None:
    allow = ("172.16.0.0/13", "2001:db8:0:0::/49", OWN.host, A.host)
    world = NodeHarness(gossip={"allow": allow})
    world.admit(A)
    said = [(world.record if as_words else world.entry)(each) for each in mentioned if each != A]
    outs, called = [world.connect_and_reply(A, world.record(A), *said)], set[Address]()
    while new := {peer for out in outs for peer in requested_peers(out.effects)} - called:
        called |= new
        outs = [world.reply(peer, world.record(peer)) for peer in new]
        outs += [world.tick() for _ in range(3)]
    assert all(is_in_networks(peer.host, allow) for peer in called)
    assert {peer for peer in mentioned if is_in_networks(peer.host, allow)} <= {A, *called}
    assert {*world.accepted_records()} == {A, *called}


def test_a_flood_from_outside_causes_no_probes() -> None:
    """Outsiders keep connecting, and a malicious member keeps naming and suspecting them."""
    world = at_home()
    world.admit(A, B)
    crowd = [Address(f"203.0.113.{number % 250 + 1}", 5000 + number) for number in range(200)]
    stream = world.open_outbound(A)
    called: set[Address] = set()
    for _ in range(3):
        for stranger in crowd:
            number, out = world.open_inbound(stranger)
            assert closed_streams(out) == [number]
            assert events_of_type(out, ev.ClientRefused) == [
                ev.ClientRefused(stranger.host, "not_allowed", stranger)
            ]
        words = [world.record(stranger, age_s=1) for stranger in crowd]
        out = world.receive(stream, *words, *map(encode_suspect, crowd))
        called |= {*requested_peers(out.effects)}
        world.connect_and_reply(A, world.record(A), *words, *map(world.entry, crowd))
        called |= {*requested_peers(world.tick().effects)}
        world.reply_to_all()
        assert len(world.node._hearsay.queue) == 0
    assert called <= {A, B}
    assert {*world.accepted_records()} == {A, B}


def test_a_change_excludes_members_and_later_lets_them_in_again() -> None:
    world = NodeHarness()
    world.admit(A, OUTSIDER)
    world.connect_and_reply(B, world.record(B))
    world.node.connect(C, world.now)
    world.fail(C)
    stream = world.open_outbound(OUTSIDER)
    world.node.block(nth_address(1), world.now)

    out = world.node.apply_settings(change(world, gossip={"allow": (A.host, OWN.host)}), world.now)
    assert {event.member for event in events_of_type(out, ev.MemberExcluded)} == {OUTSIDER, B, C}
    assert closed_streams(out) == [stream]
    assert {*world.accepted_records()} == {A}
    assert world.blacklisted() == {nth_address(1): "blocked"}
    world.connect_and_reply(A, world.record(A), world.record(B))
    assert B not in requested_peers(world.tick().effects)

    world.reply_to_all()
    world.node.apply_settings(change(world), world.now)
    assert B in requested_peers(world.connect_and_reply(A, world.record(A), world.record(B)).effects)
    world.reply(B, world.record(B))
    assert {*world.accepted_records()} == {A, B}


def test_a_node_excluded_during_a_request_is_not_admitted() -> None:
    world = NodeHarness()
    world.admit(A, B)
    world.node.connect(B, world.now)
    world.node.apply_settings(change(world, gossip={"allow": (A.host,)}), world.now)
    out = world.reply(B, world.record(B), world.record(C))
    assert out.finished is not None
    assert out.finished.against == "not_allowed"
    number = world.next_stream()
    assert closed_streams(world.node.handle_outbound_stream(number, B, world.now)) == [number]
    assert {*world.accepted_records()} == {A}


def test_a_restored_snapshot_is_filtered() -> None:
    world = NodeHarness()
    world.admit(A, OUTSIDER)
    kept = world.node.snapshot(world.now)
    world.settings = make_settings(gossip={"allow": HOME})
    world.node = world.new_node(saved=kept)
    assert {*world.accepted_records()} == {A}


def test_a_seed_outside_is_reported_and_its_table_ignored() -> None:
    world = at_home()
    world.node.handle_join([OUTSIDER], world.now)
    out = world.reply(OUTSIDER, world.record(OUTSIDER), world.record(A))
    assert events_of_type(out, ev.JoinFailed) == [ev.JoinFailed(str(OUTSIDER), "not_allowed", None)]
    assert requested_peers(out.effects) == []
    world.node.connect(OUTSIDER, at(world.mono))
    world.fail(OUTSIDER)
    assert (world.accepted_records(), world.blacklisted()) == ({}, {})


def test_a_client_outside_gets_no_reply_of_any_kind() -> None:
    world = at_home()
    world.admit(A)
    for request in (b"", ASK, world.node.anti_entropy.build_pull(world.now)):
        assert world.node.reply_to(OUTSIDER.host, request, world.now) == b""
        assert world.node.reply_to(B.host, request, world.now)
        assert world.node.reply_to("127.0.0.1", request, world.now)


def test_a_client_outside_cannot_open_a_stream_by_advertising_an_allowed_address() -> None:
    world = NodeHarness(gossip={"allow": HOME, "trust_advertised": True})
    stream, out = world.open_inbound(A, host=OUTSIDER.host)
    assert closed_streams(out) == [stream]
