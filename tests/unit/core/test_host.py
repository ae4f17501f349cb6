"""Which records belong to one host, and what a node does when another host takes a member's address."""

from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.host import DisplacedHost, is_same_host, parse_host_id
from gossip.core.node import Node
from gossip.core.origin import Origin
from gossip.core.snapshot import snapshot_for_copy
from gossip.core.views.selection import Policy, Query, select
from gossip.core.wire.record import sign_record
from tests.support.core.harness import ED, A, B, C, NodeHarness, secret_of

DB = DisplacedHost(A, "db-1")


@pytest.mark.parametrize(
    ("known", "address", "name", "has_same_key", "is_same"),
    [
        ("db-1", A, "db-1", False, True),  # it lost its data
        ("db-1", B, "db-1", False, True),
        ("db-1", A, "db-2", True, True),  # it was renamed
        ("", B, "", True, True),  # it moved
        ("", A, "", False, True),
        ("", B, "", False, False),
        ("db-1", A, "web-2", False, False),
        ("db-1", A, "", False, False),
        ("", A, "web-2", False, False),
    ],
)
def test_a_host_is_identified_by_its_key_or_name(known, address, name, has_same_key, is_same):
    world = NodeHarness()
    other = world.record(address, name=name, secret=secret_of(A, 0 if has_same_key else 1))
    assert is_same_host(world.record(A, name=known), other) is is_same


def test_a_legacy_peer_counts_as_a_node_without_a_name():
    world = NodeHarness()
    assert is_same_host(world.record(A), None)
    assert not is_same_host(world.record(A, name="db-1"), None)


@pytest.mark.parametrize("host", [A, DB, DisplacedHost(A, ""), DisplacedHost(A, "a b/%20 \u00e9")])
def test_a_host_id_survives_its_text_form(host):
    assert " " not in str(host)
    assert parse_host_id(str(host)) == host


def with_database(**settings):
    world = NodeHarness(**settings)
    world.connect_and_reply(B, world.record(B, started_at=1))
    world.connect_and_reply(A, world.record(A, name="db-1"))
    return world


def take_address(world, name="web-2", life=1):
    return world.connect_and_reply(A, world.record(A, age_s=0, name=name, life=life))


def former(world):
    return {row.host_id: row.status for row in world.node.views.tombstones(world.now)}


def test_a_member_that_is_replaced_at_once_dies_and_the_newcomer_joins():
    world = with_database()
    kinds = ev.MemberDisplaced | ev.MemberBlacklisted | ev.MemberAdded | ev.MemberRejoined
    events = [event for event in take_address(world).events if isinstance(event, kinds)]
    assert [(type(event), event.name) for event in events] == [
        (ev.MemberDisplaced, "db-1"),
        (ev.MemberBlacklisted, "db-1"),
        (ev.MemberAdded, "web-2"),
    ]
    assert former(world) == {DB: "dead"}
    assert [row.name for row in world.node.views.recently_dead(world.now)] == ["db-1"]
    status = world.node.views.status()
    assert (status.tombstones, status.blacklisted) == ({"dead": 1}, 0)


def test_a_member_that_only_the_snapshot_knows_is_displaced_without_a_death():
    world = with_database()
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    events = take_address(world).events
    assert ev.MemberDisplaced(A, "db-1", "web-2", unconfirmed=True) in events
    assert not any(isinstance(event, ev.MemberBlacklisted) for event in events)
    assert world.node.views.recently_dead(world.now) == []


def test_a_newcomer_does_not_inherit_flapping():
    world = with_database()
    for life in (1, 2, 3):
        world.lose(A)
        take_address(world, f"pod-{life}", life)
    assert world.node.views.member(A, world.now).usable
    assert list(former(world).values()) == ["dead"] * 3


def test_a_host_that_left_stays_absent_and_its_address_is_not_served_for_it():
    world = with_database()
    world.receive(world.open_outbound(B), world.record(A, age_s=0, name="db-1", leaving=True))
    take_address(world)
    views = world.node.views
    assert [row.name for row in views.iter_absent(world.now)] == ["db-1"]
    assert select(views.tombstones(world.now), Query(), Policy()) == []


def test_a_late_leave_record_counts_only_with_the_displaced_hosts_key():
    world = with_database()
    stream = world.open_outbound(B)
    take_address(world)
    world.receive(stream, world.record(A, age_s=0, name="db-1", leaving=True, life=7))
    assert former(world) == {DB: "dead"}
    leave = world.record(A, age_s=0, name="db-1", leaving=True)
    world.receive(stream, leave)
    assert former(world) == {DB: "left"}
    assert world.node.membership.name_of(A) == "web-2" and A in world.node.table
    assert world.node.membership.hosts.latest_leave_records(5) == [leave]


def test_a_displaced_host_returns_at_any_address():
    for address in (A, C):
        world = with_database()
        take_address(world)
        wall = int(world.now.wall)
        record = sign_record(address, 1000 * wall, 0, "db-1", {}, "", secret_of(A, 5), ED, started_at=wall)
        world.connect_and_reply(address, record)
        assert former(world)[DB] == "left"


def test_displaced_hosts_survive_a_restart_until_they_are_retired_or_expire():
    world = with_database()
    take_address(world)
    take_address(world, "web-3", 2)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    assert former(world) == {DB: "dead", DisplacedHost(A, "web-2"): "dead"}
    assert world.node.retire(DB, world.now).events == [ev.DisplacedHostSettled(A, "db-1", "retired")]
    assert ev.DisplacedHostSettled(A, "web-2", "expired") in world.tick(86_400.0).events
    assert former(world) == {}


def test_the_number_of_displaced_hosts_is_bounded():
    world = with_database(gossip={"max_members": 5})
    for life in range(1, 20):
        take_address(world, f"pod-{life}", life)
    world.tick()
    assert [host.name for host in former(world)] == [f"pod-{life}" for life in range(14, 19)]


def test_a_node_that_moves_to_a_saved_members_address_reports_that_member():
    before = NodeHarness()
    before.connect_and_reply(A, before.record(A, name="db-1"))
    world = NodeHarness(own=A)
    world.node = Node(world.settings, A, Random(1), ED, world.now, before.node.snapshot(before.now))
    assert ev.MemberBlacklisted(A, ev.ADDRESS_TAKEN, 0.0, "db-1") in world.node.start_events
    assert former(world) == {DB: "dead"}


@pytest.mark.parametrize(("is_copy", "status"), [(True, "left"), (False, "dead")])
def test_a_node_succeeds_a_namesake_that_never_answered_it(is_copy, status):
    world = with_database(node={"name": "db-1"})
    saved = world.node.snapshot(world.now)
    world.node = world.new_node(
        saved=snapshot_for_copy(saved, saved.address, Origin("db-1"), secret_of(C)) if is_copy else saved
    )
    world.lose(A)
    assert former(world) == {A: status}


@pytest.mark.parametrize(("life", "former_host"), [(0, None), (1, "db-1")])
def test_a_retired_host_is_recognised_by_its_key_after_a_restart(life, former_host):
    world = with_database()
    world.lose(A)
    world.node.retire(A, world.now)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    (added,) = (each for each in take_address(world, life=life).events if isinstance(each, ev.MemberAdded))
    assert added.former_host == former_host
