"""Tracking the spread of the latest change: a member counts only on evidence that it has the change."""

from gossip.core.effects import Instant, Output
from gossip.core.events import OwnStateSet, StateChanged
from gossip.core.membership.table import MemberTable
from gossip.core.views.convergence import ConvergenceTracker
from gossip.core.views.models import ConvergenceView
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import encode_ask, encode_suspect
from gossip.core.wire.record import Record
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    A,
    B,
    C,
    D,
    NodeHarness,
    Payload,
    events_of_type,
    nth_address,
    requested_peers,
    requests_by_peer,
)


def _view(world: NodeHarness) -> ConvergenceView:
    found = world.node.views.convergence(world.now)
    assert found is not None
    return found


def _known(world: NodeHarness) -> tuple[int, int]:
    view = _view(world)
    return view.known, view.members


def _reply_with(world: NodeHarness, peer: Address, *payloads: Payload) -> Output:
    """Let a peer reply with these lines. The follow-up pull is abandoned, since its reply would count too."""
    world.node.connect(peer, world.now)
    out = world.reply(peer, *payloads)
    if peer in requested_peers(out.effects):
        world.node.abandon_request(peer, world.now)
    return out


def _changed() -> tuple[NodeHarness, Record]:
    """Return a world with the members A, B and C, in which A has just set a new state."""
    world = NodeHarness()
    world.admit(A, B, C)
    new = world.record(A, 7, age_s=1)
    _reply_with(world, A, new)
    return world, new


def test_there_is_no_view_before_the_first_state_change() -> None:
    world = NodeHarness()
    world.admit(A)
    assert world.node.views.convergence(world.now) is None


def test_origin_and_this_node_count_at_once_and_others_on_evidence() -> None:
    world, new = _changed()
    world.mono += 2
    assert _view(world) == ConvergenceView(str(A), 7, new.entry.timestamp, 2.0, 2, 4)
    _reply_with(world, B, world.record(B), new)
    assert _known(world) == (3, 4)
    world.mono += 3
    _reply_with(world, C, world.record(C), new)
    assert _view(world) == ConvergenceView(str(A), 7, new.entry.timestamp, 5.0, 4, 4, took_s=5.0)
    world.mono += 60
    assert _view(world).took_s == 5.0


def test_a_table_without_the_change_or_with_an_older_entry_is_not_counted() -> None:
    world, new = _changed()
    _reply_with(world, B, world.record(B))
    _reply_with(world, C, world.record(C), world.record(A, 1, age_s=500))
    assert _known(world) == (2, 4)
    assert new.state == 7


def test_the_last_table_counts_unless_truncated() -> None:
    world, new = _changed()
    _reply_with(world, B, world.record(B), new)
    world.node.connect(B, world.now)
    world.node.handle_reply(B, RawReply(world.record(B).line + b"\n", ReplyEnd.MAX_BYTES), world.now)
    assert _known(world) == (3, 4)
    _reply_with(world, B, world.record(B))
    assert _known(world) == (2, 4)


def test_a_reply_with_only_the_peers_record_does_not_uncount_it() -> None:
    world, new = _changed()
    to_c = world.open_outbound(C)
    _reply_with(world, B, world.record(B), new)
    world.receive(to_c, encode_suspect(B))
    assert requests_by_peer(world.wake_after(1.0))[B].payload == encode_ask()
    world.reply(B, world.record(B))
    assert _known(world) == (4, 4)


def test_a_newer_or_local_change_restarts_tracking() -> None:
    world, new = _changed()
    _reply_with(world, B, world.record(B), new)
    world.node.set_state(4, world.now)
    own = world.node.local_record
    assert _view(world) == ConvergenceView(str(OWN), 4, own.entry.timestamp, 0.0, 1, 4)
    _reply_with(world, B, world.record(B), own)
    world.receive(world.open_outbound(C), own)
    assert _known(world) == (3, 4)
    _reply_with(world, C, world.record(C, 2, age_s=1))
    assert _view(world).address == str(C)


def test_the_relaying_peer_counts() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    _reply_with(world, B, world.record(B), world.record(A, 7, age_s=1))
    assert _known(world) == (3, 4)


def test_a_stream_update_counts_and_other_updates_do_not_uncount() -> None:
    world = NodeHarness()
    *_, record = world.admit(A, B, C)
    stream = world.open_outbound(B)
    new = world.record(A, 7, age_s=1)
    _reply_with(world, A, new)
    world.receive(stream, record)
    assert _known(world) == (2, 4)
    world.receive(stream, new)
    assert _known(world) == (3, 4)
    world.receive(stream, world.record(C, 0, age_s=1))
    assert _known(world) == (3, 4)


def test_a_forged_newer_entry_is_not_the_change() -> None:
    world, _ = _changed()
    _reply_with(world, B, world.record(B), world.forged_record(A, 9))
    assert _known(world) == (2, 4)


def test_a_refresh_is_still_the_same_change() -> None:
    world, new = _changed()
    again = world.record(A, 7, age_s=0)
    _reply_with(world, A, again)
    assert _view(world).timestamp == new.entry.timestamp
    _reply_with(world, B, world.record(B), new)
    _reply_with(world, C, world.record(C), again)
    assert _known(world) == (3, 4)  # B has the older record
    _reply_with(world, B, world.record(B), again)
    assert _known(world) == (4, 4)


def test_a_liar_counts_only_for_itself_and_a_non_member_not_at_all() -> None:
    world, new = _changed()
    _reply_with(world, D, world.record(C), new)  # no own entry: it is not admitted
    world.receive(world.open_inbound(OUTSIDER)[0], new)
    assert _known(world) == (2, 4)


def test_members_that_leave_or_join_count_only_on_evidence() -> None:
    world, new = _changed()
    _reply_with(world, B, world.record(B), new)
    world.node.block(B, world.now)
    assert _known(world) == (2, 3)
    _reply_with(world, C, world.record(C), new)
    assert _view(world).took_s is not None
    _reply_with(world, D, world.record(D))
    assert (_known(world), _view(world).took_s) == ((3, 4), None)
    world.node.block(A, world.now)
    assert world.node.views.convergence(world.now) is None


def test_in_hearsay_mode_the_reporting_peer_counts() -> None:
    world = NodeHarness(gossip={"trust": "hearsay"})
    world.admit(A, B, C)
    assert events_of_type(_reply_with(world, B, world.record(B), world.record(A, 7, age_s=1)), StateChanged)
    assert _known(world) == (3, 4)


def test_departed_members_are_dropped_from_memory() -> None:
    table = MemberTable(NodeHarness().node.local_record)
    convergence, now = ConvergenceTracker(table), Instant(1.0, 1.0)
    convergence.observe_events([OwnStateSet(1, 0, 1)], now)
    for number in range(1000):
        peer: Address = nth_address(number)
        table.add(Entry(peer, 1, 0), None, "join")
        convergence.observe_reply(peer, {table.local_record.line}, now, is_full_table=True, is_same=False)
        table.remove(peer)
    assert len(convergence._confirmed) <= 3
    view = convergence.build_view(now)
    assert view is not None
    assert (view.known, view.members) == (1, 1)


def test_a_round_trip_is_the_time_that_the_last_finished_pull_took() -> None:
    world = NodeHarness()
    world.admit(A)
    for took_s in (0.25, 0.5):
        world.node.connect(A, world.now)
        world.mono += took_s
        world.reply(A, world.record(A))
    assert requested_peers(world.tick().effects) == [A]
    world.mono += 9
    world.fail(A)
    own, member = world.node.views.members(world.now)
    assert (own.round_trip_s, member.round_trip_s) == (None, 0.5)
