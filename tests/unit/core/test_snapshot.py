"""What survives a restart: the node's identity, its members and its blacklist."""

from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import Output, ResolveJoinNames, SaveSnapshot
from gossip.core.events import RequestPurpose
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import Identity, LocalNode
from gossip.core.membership.tombstones import Tombstone
from gossip.core.merge import RecordMerger
from gossip.core.origin import Origin
from gossip.core.peers import Tenure
from gossip.core.settings import LiveSettings, Settings
from gossip.core.snapshot import (
    PersistedMember,
    PersistedTombstone,
    Snapshot,
    restore_snapshot,
    take_snapshot,
)
from gossip.core.user_messages import UserMessages
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck
from tests.support.core.harness import (
    ED,
    OWN,
    WALL,
    A,
    B,
    C,
    NodeHarness,
    addresses,
    at,
    entries,
    events_of_type,
    nth_address,
    request_purposes,
    requested_peers,
    requests_by_peer,
)

WORLD = NodeHarness()


def saves(out: Output) -> int:
    """Return how often a snapshot is asked for."""
    return sum(isinstance(effect, SaveSnapshot) for effect in out.effects)


DATA = {"data_dir": "somewhere"}
LIVE = LiveSettings(Settings())
sources = st.sampled_from(["user", "caller", str(A)])
records = st.builds(WORLD.record, addresses, st.integers(0, 9), st.integers(0, 1000))
members = st.one_of(
    st.builds(PersistedMember, entries, st.none(), sources),
    st.builds(lambda word, source: PersistedMember(word.entry, word, source), records, sources),
)
blacklisted = st.builds(
    PersistedTombstone,
    addresses,
    st.sampled_from(["refused", "misbehaving", "left"]),
    st.integers(WALL - 10_000, WALL).map(float),
    st.one_of(
        st.none(), st.integers(WALL - 500, WALL + 12).map(float)
    ),  # no first retry is put off for longer
    st.integers(0, 9),
    st.none(),
    st.none(),
)
snapshots = st.builds(
    Snapshot,
    st.just(OWN),
    st.builds(Identity, st.binary(min_size=32, max_size=32), st.integers(0, 1000 * WALL)),
    st.lists(members, max_size=6, unique_by=lambda member: member.entry.address).map(tuple),
    st.lists(blacklisted, max_size=6, unique_by=lambda record: record.address).map(tuple),
)


def test_the_health_of_a_member_is_stored() -> None:
    world = NodeHarness()
    other = NodeHarness(own=A)
    for name in ("web", "db"):
        other.node.set_health_check_result(name, "HTTP 503", other.now)
    world.connect_and_reply(A, other.node.local_record)
    snapshot = msgspec.json.encode(world.node.snapshot(world.now))
    world.node = world.new_node(saved=msgspec.json.decode(snapshot, type=Snapshot))
    (_, view) = world.node.views.members(world.now)
    assert [each.name for each in view.failing] == ["web", "db"]


def test_the_problems_of_a_member_are_stored():
    world = NodeHarness()
    other = NodeHarness(own=A)
    problems = (FailingCheck("gossipd:unsaved", 9, "full", ()),)
    other.node.set_problems(problems, other.now)
    world.connect_and_reply(A, other.node.local_record)
    snapshot = msgspec.json.encode(world.node.snapshot(world.now))
    world.node = world.new_node(saved=msgspec.json.decode(snapshot, type=Snapshot))
    (_, view) = world.node.views.members(world.now)
    assert (view.problems, view.unhealthy_since) == (problems, None)


@given(snapshots, st.integers(0, 50), st.floats(0.0, 1e6))
def test_a_snapshot_round_trips(kept: Snapshot, later_s: int, mono: float) -> None:
    """Times are saved by the wall clock, so the monotonic clock after the restart doesn't matter."""
    listed = {record.address for record in kept.tombstones}
    kept = replace(kept, members=tuple(one for one in kept.members if one.entry.address not in listed))
    now = at(float(round(mono)), WALL + later_s)
    own = LocalNode(LIVE, OWN, ED, now, kept.identity)
    membership = Membership(LIVE, own.record, Random(1))
    hearsay = HearsayVerifier(LIVE, membership, own, Random(1))
    beliefs = RecordMerger(LIVE, membership, membership.table, hearsay, own)
    restore_snapshot(membership, kept, now, own)
    membership.assume_alive()
    taken = take_snapshot(membership, own, UserMessages(LIVE, own, beliefs, now), (), now)
    assert taken == replace(kept, identity=own.identity, origin=Origin(name=""), forgotten=(), seeds=())
    assert own.identity == Identity(kept.identity.secret, own.record.incarnation_ms)


def test_a_snapshot_holds_members_blacklist_and_blocks() -> None:
    world = NodeHarness(node=DATA)
    a, b, _ = world.admit(A, B, C)
    world.lose(C)
    world.node.block(B, world.now)
    snapshot = world.node.snapshot(world.now)
    assert snapshot.address == OWN
    assert snapshot.identity.latest_ms == world.node.local_record.incarnation_ms
    assert snapshot.members == (PersistedMember(a.entry, a, "user", tenure=Tenure(2, 2)),)
    refused, by_hand = snapshot.tombstones
    assert by_hand == PersistedTombstone(
        B, "blocked", world.now.wall, None, 0, b.entry, b, has_witness=False, tenure=Tenure(3, 3)
    )
    assert (refused.address, refused.reason, refused.retries) == (C, "refused", 0)
    assert refused.retry_at is not None
    assert 0.5 <= refused.retry_at - world.now.wall <= 4.5  # two nodes try it three times in six seconds


def restarted(world: NodeHarness, down_s: float, mono: float = 5.0) -> NodeHarness:
    """Restart the node, with a monotonic clock that started over, and return it."""
    snapshot = world.node.snapshot(world.now)
    again = NodeHarness(2, mono=mono, node=DATA)
    again.wall_ahead = world.now.wall + down_s - again.now.wall
    again.node = again.new_node(saved=snapshot)
    return again


def test_a_restarted_node_rejoins_its_members_without_an_address_to_join() -> None:
    world = NodeHarness(node=DATA)
    records = world.admit(A, B)
    again = restarted(world, 60.0)
    assert again.accepted_records() == {record.address: record for record in records}
    assert ResolveJoinNames() not in again.node.handle_start(again.now).effects
    again.reply_to_all()
    first = again.tick()
    assert ResolveJoinNames() not in first.effects
    (call,) = requests_by_peer(first).values()
    assert call.peer in (A, B)
    assert call.payload.startswith(b"#pull ")
    assert again.node.views.members(again.now)[1].learned_from == "user"


def test_two_members_of_one_name_are_not_reported_again_after_a_restart() -> None:
    world = NodeHarness(node=DATA)
    for each in (A, B):
        out = world.connect_and_reply(each, world.record(each, name="web"))
    assert events_of_type(out, ev.NameConflict)
    again = restarted(world, 60.0)
    changed = again.connect_and_reply(B, again.record(B, age_s=0, state=7, name="web"))
    assert events_of_type(changed, ev.StateChanged) and not events_of_type(changed, ev.NameConflict)


def test_blocks_and_retry_times_outlive_a_restart() -> None:
    world = NodeHarness(node=DATA)
    world.admit(A, B)
    world.node.block(B, world.now)
    world.lose(A)
    world.node.membership.tombstones.get(A).retry_at = world.mono + 9.0
    due = next(v.retry_in_s for v in world.node.views.tombstones(world.now) if v.entry.address == A)
    assert due is not None
    again = restarted(world, 2.0)
    views = {view.entry.address: view for view in again.node.views.tombstones(again.now)}
    assert views[A].retry_in_s == pytest.approx(due - 2.0)
    assert (views[B].retry_in_s, views[B].blacklisted) == (None, "blocked")
    assert requested_peers(again.tick(due - 2.5).effects) == []
    assert (A, RequestPurpose.RETRY) in request_purposes(again.tick(1.0))
    with pytest.raises(ValueError, match="blocked"):
        again.node.connect(B, again.now)


def test_a_retry_that_was_due_while_the_node_was_down_is_due_at_once() -> None:
    world = NodeHarness(node=DATA)
    world.node.connect(A, world.now)
    world.fail(A)
    again = restarted(world, 5000.0)
    (view,) = again.node.views.tombstones(again.now)
    assert (view.retry_in_s, view.tombstone_age_s) == (0.0, pytest.approx(5000.0))
    assert (A, RequestPurpose.RETRY) in request_purposes(again.tick(0.1))


def test_a_clock_set_back_during_downtime_does_not_delay_retries() -> None:
    world = NodeHarness(node=DATA)
    world.node.connect(A, world.now)
    world.fail(A)
    again = restarted(world, -10_000.0)
    (view,) = again.node.views.tombstones(again.now)
    assert view.tombstone_age_s == 0.0
    assert ev.MemberForgotten(A) in again.tick(86_401.0).events


def test_a_clock_that_was_a_day_ahead_hides_a_restarted_node_from_nobody() -> None:
    world = NodeHarness(node=DATA)
    world.wall_ahead = 86_400.0
    world.node.set_state(1, world.now)
    world.node.connect(A, world.now)
    world.fail(A)
    again = restarted(world, -86_400.0)
    again.node.handle_start(again.now)
    neighbour = NodeHarness(own=B)
    neighbour.wall_ahead = again.now.wall - neighbour.now.wall
    neighbour.connect_and_reply(OWN, again.node.table.legacy.render())
    assert neighbour.accepted_records() == {OWN: again.node.local_record}
    (view,) = again.node.views.tombstones(again.now)
    assert view.retry_in_s is not None
    assert view.retry_in_s <= 12.5
    assert again.node.snapshot(again.now).identity.latest_ms == again.node.local_record.incarnation_ms


def test_neither_the_node_itself_nor_the_blacklisted_are_restored_as_members() -> None:
    own, a = LocalNode(LIVE, OWN, ED, at(0.0)), Entry(A, WALL, 1)
    membership = Membership(LIVE, own.record, Random(1))
    record = PersistedTombstone(A, "refused", WALL, WALL + 1.0, 0, None, None)
    members = (PersistedMember(own.record.entry, own.record, ""), PersistedMember(a, None, ""))
    snapshot = Snapshot(OWN, Identity(b"x" * 32, 0), members, (record,))
    restore_snapshot(membership, snapshot, at(0.0), own)
    assert len(membership.table) == 0
    assert isinstance(membership.tombstones.get(A), Tombstone)


def test_a_node_without_a_data_dir_asks_for_no_snapshot() -> None:
    world = NodeHarness()
    world.admit(A)
    outs = [world.node.handle_start(world.now), world.node.set_state(3, world.now), world.tick()]
    assert [saves(out) for out in outs] == [0, 0, 0]


def test_each_persistent_change_requests_one_snapshot_until_it_is_taken() -> None:
    world = NodeHarness(node=DATA)
    assert saves(world.node.handle_start(world.now)) == 1
    assert saves(world.tick()) == 0  # already requested
    changes = [
        lambda: world.connect_and_reply(A, world.record(A)),
        lambda: world.connect_and_reply(A, world.record(A, state=3)),
        lambda: world.node.block(B, world.now),
        lambda: world.node.unblock(B, world.now),
        lambda: world.node.set_state(4, world.now),
    ]
    for change in changes:
        world.node.snapshot(world.now)
        world.mono += 10.0
        out = world.tick()
        assert saves(out) == 0  # nothing changed
        world.reply_to_all()
        assert saves(change()) == 1


def test_many_members_are_kept() -> None:
    world = NodeHarness(node=DATA)
    world.admit(*(nth_address(number) for number in range(300)))
    assert len(world.node.snapshot(world.now).members) == 300


def test_records_signed_for_a_former_cluster_name_are_dropped() -> None:
    """Others would think that this node forges them."""
    before = NodeHarness(node={"cluster": "old"})
    for peer in (A, B):
        before.node.connect(peer, before.now)
        before.reply(peer, b"#cluster old", before.record(peer))
    snapshot = before.node.snapshot(before.now)
    for name, records in (("old", 2), ("new", 0)):
        after = NodeHarness(node={"cluster": name}, saved=snapshot)
        assert after.accepted_records().keys() == {A, B}
        assert sum(after.node.table.record_of(peer) is not None for peer in (A, B)) == records


def test_the_last_of_two_stored_records_of_a_member_counts() -> None:
    world = NodeHarness()
    world.admit(A)
    saved = world.node.snapshot(world.now)
    newer = world.record(A, 7, age_s=0)
    members = (*saved.members, PersistedMember(newer.entry, newer, "join"))
    restarted = world.new_node(saved=Snapshot(saved.address, saved.identity, members, ()))
    assert restarted.table.record_of(A) == newer
    assert len(restarted.table) == 1
