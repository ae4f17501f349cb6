"""The library's events when a member's address changes hands, or only the node's snapshot knows a member."""

import pytest
from msgspec import to_builtins

from gossip.client.event_queue import Events
from gossip.client.members import MemberDead, MemberJoined, MemberLeft
from gossip.client.replica import Replica
from gossip.core.views.models import MemberView


def apply(replica, event, **fields):
    """Apply an event about one address, and return the library's events."""
    events = Events()
    replica.subscribe(events)
    row = to_builtins(MemberView("10.0.0.2:5001", 0, 1, 0.0, **fields))
    replica.apply_event({"lost": 0, "event": {"event": event}, "member": row})
    return list(iter(lambda: events.take(0), None))


def test_another_host_at_the_address_is_a_death_and_a_join():
    replica = Replica("10.0.0.1:5001")
    apply(replica, "member_added", name="old")
    dead, joined = apply(replica, "member_displaced", name="new")
    assert (type(dead), dead.member.name, dead.reason) == (MemberDead, "old", "address_taken")
    assert (type(joined), joined.member.name) == (MemberJoined, "new")
    assert apply(replica, "member_blacklisted", name="new") == []


def test_a_member_from_the_snapshot_joins_only_when_it_is_confirmed():
    replica = Replica("10.0.0.1:5001")
    assert apply(replica, "member_suspected", status="suspect", unconfirmed=True) == []
    assert replica.snapshot.members == {}
    assert [type(event) for event in apply(replica, "member_confirmed")] == [MemberJoined]


def test_a_restart_with_a_new_key_is_one_death_although_several_events_bring_its_row():
    replica = Replica("10.0.0.1:5001")
    apply(replica, "member_added", started=100)
    events = [*apply(replica, "member_answered", started=200), *apply(replica, "key_changed", started=200)]
    assert [type(event) for event in events] == [MemberDead, MemberJoined]


def test_without_start_times_a_new_key_is_a_restart():
    replica = Replica("10.0.0.1:5001")
    apply(replica, "member_added")
    assert [type(event) for event in apply(replica, "key_changed")] == [MemberDead, MemberJoined]


@pytest.mark.parametrize(
    ("event", "status", "evidence", "expected"),
    [
        ("member_blacklisted", "left", "left", (MemberLeft, None)),
        ("member_blocked", "blocked", "blocked", (MemberLeft, None)),
        ("member_excluded", "unknown", None, (MemberLeft, None)),
        ("member_blacklisted", "dead", "refused", (MemberDead, "refused")),
        ("member_blacklisted", "left", "replaced by 10.0.0.3:5001", (MemberDead, "replaced")),
        ("member_forgotten", "unknown", None, (MemberDead, "unknown")),
    ],
)
def test_a_leave_needs_evidence(event, status, evidence, expected):
    replica = Replica("10.0.0.1:5001")
    apply(replica, "member_added")
    (departure,) = apply(replica, event, status=status, blacklisted=evidence)
    assert (type(departure), getattr(departure, "reason", None)) == expected


def test_a_member_that_a_restarted_node_does_not_list_is_dead_but_the_nodes_former_address_has_left():
    former, peer, moved = (to_builtins(MemberView(f"10.0.0.{n}:5001", 0, 1, 0.0)) for n in (1, 2, 3))
    replica = Replica(former["address"])
    replica.apply_full_sync([former, peer])
    replica.subscribe(events := Events())
    replica.address = moved["address"]
    replica.apply_full_sync([moved])
    left, dead, joined = iter(lambda: events.take(0), None)
    assert (type(left), type(dead), type(joined)) == (MemberLeft, MemberDead, MemberJoined)
    assert (dead.member.address, dead.reason) == (peer["address"], "unknown")


@pytest.mark.parametrize("outcome", ["answers", "vanishes", "is excluded"])
def test_a_member_that_only_peers_list_is_suspect_until_its_fate_is_known(outcome):
    replica = Replica("10.0.0.1:5001")
    apply(replica, "member_added")
    replica.subscribe(events := Events())
    for _ in range(2):
        replica.apply_full_sync([], unverified=["10.0.0.2:5001"])
        apply(replica, "stream_ended", status="unknown")
    if outcome == "answers":
        apply(replica, "member_added")
    else:
        replica.apply_full_sync([], allow=["10.0.0.1/32" if outcome == "is excluded" else "10.0.0.0/8"])
    last = {"answers": "ok", "vanishes": "dead", "is excluded": "left"}[outcome]
    assert [event.member.health for event in iter(lambda: events.take(0), None)] == ["suspect", last]
