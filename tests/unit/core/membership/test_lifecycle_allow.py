"""`gossip.allow`: a node outside its networks is never a member, and no hearsay leads to it."""

from __future__ import annotations

import ipaddress

from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.settings import Settings
from gossip.core.wire.address import Address, is_within
from gossip.core.wire.messages import suspect_line
from tests.support.core.harness import (
    OWN,
    STRANGER,
    A,
    B,
    C,
    World,
    addresses,
    at,
    closed,
    make_settings,
    nth,
    of_kind,
    pulls,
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


def at_home(**sections: dict[str, object]) -> World:
    return World(gossip={"allow": HOME}, **sections)


def change(world: World, **sections: dict[str, object]) -> Settings:
    world.settings = make_settings(**sections)
    return world.settings


@given(st.ip_addresses(), st.lists(networks, min_size=1, max_size=4))
def test_an_ip_is_within_the_networks_that_the_standard_library_finds_it_in(
    ip: object, some: list[str]
) -> None:
    found = any(ipaddress.ip_address(str(ip)) in ipaddress.ip_network(each) for each in some)
    assert is_within(str(ip), tuple(some)) is found


@given(st.lists(addresses, min_size=1, max_size=20, unique=True), st.booleans())
def test_hearsay_leads_to_allowed_addresses_only(mentioned: list[Address], as_words: bool) -> None:
    allow = ("172.16.0.0/13", "2001:db8:0:0::/49", OWN.host, A.host)
    world = World(gossip={"allow": allow})
    world.admit(A)
    said = [(world.word if as_words else world.entry)(each) for each in mentioned if each != A]
    outs, called = [world.say(A, world.word(A), *said)], set[Address]()
    while new := {peer for out in outs for peer in pulls(out.effects)} - called:
        called |= new
        outs = [world.answer(peer, world.word(peer)) for peer in new]
        outs += [world.tick() for _ in range(3)]
    assert all(is_within(peer.host, allow) for peer in called)
    assert {peer for peer in mentioned if is_within(peer.host, allow)} <= {A, *called}
    assert {*world.believed()} == {A, *called}


def test_a_crowd_from_outside_gets_nowhere() -> None:
    """They call, a lying member names them, sends their signed words and suspects them, again and again."""
    world = at_home()
    world.admit(A, B)
    crowd = [Address(f"203.0.113.{number % 250 + 1}", 5000 + number) for number in range(200)]
    stream = world.dialled(A)
    called: set[Address] = set()
    for _ in range(3):
        for stranger in crowd:
            number, out = world.called(stranger)
            assert closed(out) == [number]
            assert of_kind(out, ev.CallerRefused) == [
                ev.CallerRefused(stranger.host, "not_allowed", stranger)
            ]
        words = [world.word(stranger, age_s=1) for stranger in crowd]
        out = world.news(stream, *words, *map(suspect_line, crowd))
        called |= {*pulls(out.effects)}
        world.say(A, world.word(A), *words, *map(world.entry, crowd))
        called |= {*pulls(world.tick().effects)}
        world.answer_all()
        assert len(world.node._hearsay.queue) == 0
    assert called <= {A, B}
    assert {*world.believed()} == {A, B}


def test_a_change_excludes_members_and_later_lets_them_in_again() -> None:
    world = World()
    world.admit(A, STRANGER)
    world.say(B, world.word(B))
    world.node.connect(C, world.now)
    world.fail(C)
    stream = world.dialled(STRANGER)
    world.node.block(nth(1), world.now)

    out = world.node.change(change(world, gossip={"allow": (A.host, OWN.host)}), world.now)
    assert {event.member for event in of_kind(out, ev.MemberExcluded)} == {STRANGER, B, C}  # type: ignore[attr-defined]
    assert closed(out) == [stream]
    assert {*world.believed()} == {A}
    assert world.blacklisted() == {nth(1): "blocked"}
    world.say(A, world.word(A), world.word(B))
    assert B not in pulls(world.tick().effects)

    world.answer_all()
    world.node.change(change(world), world.now)
    assert B in pulls(world.say(A, world.word(A), world.word(B)).effects)
    world.answer(B, world.word(B))
    assert {*world.believed()} == {A, B}


def test_a_node_that_was_being_called_when_it_was_excluded_is_no_member() -> None:
    world = World()
    world.admit(A, B)
    world.node.connect(B, world.now)
    world.node.change(change(world, gossip={"allow": (A.host,)}), world.now)
    out = world.answer(B, world.word(B), world.word(C))
    assert out.finished is not None
    assert out.finished.against == "not_allowed"  # type: ignore[union-attr]
    number = world.next_stream()
    assert closed(world.node.handle_stream(number, B, world.now)) == [number]
    assert {*world.believed()} == {A}


def test_what_was_kept_from_before_obeys_it() -> None:
    world = World()
    world.admit(A, STRANGER)
    kept = world.node.snapshot(world.now)
    world.settings = make_settings(gossip={"allow": HOME})
    world.node = world.new_node(kept=kept)
    assert {*world.believed()} == {A}


def test_a_join_outside_is_told_to_the_user_and_teaches_nothing() -> None:
    world = at_home()
    world.node.handle_join([STRANGER], world.now)
    out = world.answer(STRANGER, world.word(STRANGER), world.word(A))
    assert of_kind(out, ev.JoinFailed) == [ev.JoinFailed(str(STRANGER), "not_allowed", None)]
    assert pulls(out.effects) == []
    world.node.connect(STRANGER, at(world.mono))
    world.fail(STRANGER)
    assert (world.believed(), world.blacklisted()) == ({}, {})
