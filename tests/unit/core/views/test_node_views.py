"""The views of members and tombstones: status, name, tags, and the source of the last record."""

import pytest

from gossip.core import events as ev
from gossip.core.views.models import filter_former_members
from gossip.core.wire.messages import Uptime, encode_uptime
from tests.support.core.harness import (
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    requested_peers,
)


def status_of_a(world: NodeHarness) -> str:
    (row,) = world.node.views.tombstones(world.now)
    assert filter_former_members([row]) == [row]
    assert row.address == str(A)
    assert world.node.views.status().tombstones == {row.status: 1}
    assert world.node.views.recently_dead(world.now) == [row] * (row.status in ("dead", "unreachable"))
    return row.status


def lose(world: NodeHarness) -> None:
    """Let A refuse connections until it is dead."""
    world.open_outbound(B)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    while A in world.accepted_records():
        if world.node._requests.get(A) is not None:
            world.fail(A, REFUSED)
        world.wake_after(2.3)


def test_a_member_that_refuses_connections_is_dead() -> None:
    world = NodeHarness()
    world.admit(A, B)
    lose(world)
    assert status_of_a(world) == "dead"


@pytest.mark.parametrize("is_newer", [True, False])
def test_a_newer_member_with_the_same_name_replaces_a_dead_one(is_newer: bool) -> None:
    world = NodeHarness(mono=400.0)
    world.admit(B)
    world.connect_and_reply(A, NodeHarness(own=A, mono=400.0, node={"name": "web-3"}).node.local_record)
    lose(world)
    assert status_of_a(world) == "dead"
    world.mono += 60
    began = world.mono - 1 if is_newer else 100.0
    uptime = encode_uptime(Uptime(1, round(1000 * (world.mono - began))))
    world.connect_and_reply(C, world.record(C, name="web-3"), uptime)
    assert status_of_a(world) == ("left" if is_newer else "dead")
    (row,) = world.node.views.tombstones(world.now)
    assert row.blacklisted == (f"replaced by {C}" if is_newer else "refused")


def test_a_member_reachable_only_indirectly_is_shown_as_unreachable() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    events = []
    for _ in range(2):
        world.mono += 0.2
        world.fail(A, TIMED_OUT)
        world.mono += 0.01
        events += events_of_type(world.receive(to_b, world.ack(A)), ev.SuspicionCleared, ev.MemberUnreachable)
        assert A in requested_peers(world.wake_after(5.0).effects)
    assert events == [ev.SuspicionCleared(A), ev.MemberUnreachable(A, B)]
    _, shown, _ = world.node.views.members(world.now)
    assert shown.status == "ok"
    assert shown.unreachable_s == pytest.approx(10.2, abs=0.1)
    world.reply(A, world.record(A))
    assert world.node.views.members(world.now)[1].unreachable_s is None


def test_a_suspect_is_a_member_and_shown_as_one() -> None:
    world = NodeHarness()
    world.admit(A)
    world.node.connect(A, world.now)
    world.node._requests.get(A).purpose = ev.RequestPurpose.PROBE
    world.fail(A)
    _, shown = world.node.views.members(world.now)
    assert (shown.status, shown.failures) == ("suspect", 1)


def test_left_and_blocked_nodes_have_their_own_status() -> None:
    world = NodeHarness()
    world.admit(A, B)
    world.receive(world.open_outbound(B), world.record(A, age_s=0, leaving=True))
    assert status_of_a(world) == "left"
    world.node.block(A, world.now)
    assert status_of_a(world) == "blocked"


def test_views_show_name_tags_and_the_source_of_the_record() -> None:
    world = NodeHarness()
    record = world.record(A, name="web-1", tags={"role": "db"})
    described = events_of_type(world.connect_and_reply(A, record), ev.MemberDescribed)
    assert described == [ev.MemberDescribed(A, "web-1", {"role": "db"}, ev.FIRST_HAND)]
    world.admit(B)
    newer = world.record(A, 7, age_s=1, name="web-1", tags={"role": "web"})
    out = world.receive(world.open_outbound(B), newer)
    through = ev.format_relayed_source(B)
    assert events_of_type(out, ev.StateChanged, ev.MemberDescribed) == [
        ev.StateChanged(A, 0, 7, newer.entry.timestamp, through, "web-1"),
        ev.MemberDescribed(A, "web-1", {"role": "web"}, through, "web-1", {"role": "db"}),
    ]
    shown = next(view for view in world.node.views.members(world.now) if view.entry.address == A)
    assert (shown.name, shown.tags, shown.update_source) == ("web-1", {"role": "web"}, through)


def test_a_member_without_name_and_tags_is_not_described() -> None:
    world = NodeHarness()
    assert events_of_type(world.connect_and_reply(A, world.record(A)), ev.MemberDescribed) == []
    assert events_of_type(world.connect_and_reply(B, world.entry(B)), ev.MemberDescribed) == []


@pytest.mark.parametrize("dialled", [True, False])
def test_opening_and_closing_a_stream_emit_events(dialled: bool) -> None:
    world = NodeHarness()
    world.admit(C)
    if dialled:
        number = world.next_stream()
        out = world.node.handle_outbound_stream(number, C, world.now)
    else:
        number, out = world.open_inbound(C)
    assert events_of_type(out, ev.StreamOpened) == [ev.StreamOpened(C, dialled)]
    assert world.node.views.stats(0, 0).streams == 1
    ended = world.node.handle_stream_end(number, world.now)
    assert events_of_type(ended, ev.StreamEnded) == [ev.StreamEnded(C, dialled)]
    assert events_of_type(world.node.handle_stream_end(number, world.now), ev.StreamEnded) == []
