"""Self-checks: a node detects that it is partitioned, or that its clock is skewed."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, SAME
from tests.support.core.harness import (
    OWN,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    closed_streams,
    events_of_type,
    nth_address,
    requests_by_peer,
    sent_lines,
)


def lose_all(world, *members):
    """Time out every request until these members are dead, and return all events."""
    told = []
    for _ in range(200):
        for peer in list(world.node._requests._open):
            told += world.fail(peer, TIMED_OUT).events
        if not {view.entry.address for view in world.node.views.members(world.now)} & set(members):
            return told
        told += world.wake_after(0.5).events
        told += world.tick(0.0).events
    raise AssertionError("they are still alive")


def test_several_losses_without_traffic_are_a_partition_until_traffic_resumes():
    world = NodeHarness()
    world.admit(A, B, C, D)
    told = lose_all(world, A, B, C, D)
    kinds = [type(event) for event in told if isinstance(event, ev.PartitionDetected | ev.MemberBlacklisted)]
    assert kinds == [
        ev.PartitionDetected,
        *[ev.MemberBlacklisted] * 4,
    ]  # so that no hook runs for any of them
    assert world.node.views.status().is_partitioned
    world.connect_and_reply(A, world.record(A))
    back = [event for _ in range(5) for event in events_of_type(world.tick(), ev.PartitionHealed)]
    assert len(back) == 1 and not world.node.views.status().is_partitioned


@pytest.mark.parametrize(("rounds_before", "is_reachable"), [(1, True), (21, False)])
def test_a_partition_neither_causes_nor_ends_the_report_that_no_peer_connects(rounds_before, is_reachable):
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B, C, D)
    world.node.reply_to(A.host, ASK, world.now)
    for _ in range(rounds_before):
        world.tick()
        world.reply_to_all()
    for member in (A, B, C):
        world.lose(member, TIMED_OUT)
    for _ in range(25):
        world.tick()
    status = world.node.views.status()
    assert (status.is_partitioned, status.is_reachable) == (True, is_reachable)


@pytest.mark.parametrize("request_line", [ASK, b""])
def test_a_peer_on_the_same_host_does_not_show_that_other_hosts_can_connect(request_line):
    world = NodeHarness(streams={"dialled": 0}, node={"join": [str(A)]})
    remote = Address("10.99.0.1", 5001)
    world.admit(Address(OWN.host, OWN.port + 1), remote)
    told = []
    for _ in range(4):
        world.node.reply_to(OWN.host, ASK, world.now)
        told += events_of_type(world.tick(), ev.NoInboundConnections)
        world.reply_to_all()
    status = world.node.views.status()
    assert (len(told), status.is_reachable, status.is_unreached) == (1, False, True)
    world.node.reply_to(remote.host, request_line, world.now)
    status = world.node.views.status()
    assert (status.is_reachable, status.is_unreached) == (True, False)


def test_a_node_that_another_host_lists_is_admitted_without_a_connection():
    world = NodeHarness(streams={"dialled": 0}, node={"join": [str(A)]})
    remote = Address("10.99.0.1", 5001)
    world.admit(remote)
    assert world.node.views.status().is_unreached
    world.tick()
    world.reply(remote, world.record(remote), world.node.local_record.line)
    assert not world.node.views.status().is_unreached


def test_the_survivor_of_two_is_not_partitioned():
    world = NodeHarness()
    world.admit(A)
    assert not [event for event in lose_all(world, A) if isinstance(event, ev.PartitionDetected)]


def test_several_deaths_are_real_if_other_traffic_arrives():
    world = NodeHarness()
    world.admit(A, B, C, D)
    stream = world.open_outbound(D)
    told = []
    for _ in range(200):
        for peer in list(world.node._requests._open):
            told += (
                world.reply(D, world.record(D), SAME) if peer == D else world.fail(peer, TIMED_OUT)
            ).events
        world.receive(stream, b"")
        told += [*world.wake_after(0.5).events, *world.tick(0.0).events]
    assert len([event for event in told if isinstance(event, ev.MemberBlacklisted)]) == 3
    assert not [event for event in told if isinstance(event, ev.PartitionDetected)]


def test_clock_skew_is_reported_once_each_time_it_arises():
    world = NodeHarness()
    peers = [nth_address(number) for number in range(3)]
    world.admit(*peers)
    self_check = world.node._self_check
    for ahead_s, told, shown in ((3600.0, [3600.0], 3600.0), (3600.0, [], 3600.0), (0.5, [], None)):
        for peer in peers:
            self_check.observe_peer_clock(peer, world.now.wall - ahead_s, world.now)
        assert [event.ahead_s for event in events_of_type(world.tick(), ev.ClockSkewed)] == told
        assert world.node.views.status().clock_ahead_s == (shown and pytest.approx(shown))


def test_skew_clears_when_the_clock_is_set_and_samples_expire():
    for is_set, after_s in ((True, 3.0), (False, 130.0)):
        world = NodeHarness()
        world.admit(A)
        world.wall_ahead = 3600.0
        world.node._self_check.observe_peer_clock(A, world.now.wall - 3600.0, world.now)
        world.tick()
        assert world.node.views.status().clock_ahead_s == pytest.approx(3600.0)
        world.wall_ahead = 0.0 if is_set else 3600.0  # else all others were wrong, and have been set
        world.tick(after_s)
        assert world.node.views.status().clock_ahead_s is None


def test_only_a_peers_own_ack_is_a_clock_sample():
    world = NodeHarness()
    world.admit(A)
    for teller, ahead_s in ((B, None), (A, 3600.0)):
        assert A in requests_by_peer(world.node.handle_stream_end(world.open_outbound(A), world.now))
        world.reply(A, world.record(A), world.ack(teller, age_s=3600))
        assert world.node.views.status().clock_ahead_s == (ahead_s and pytest.approx(ahead_s))


def test_one_wrong_clock_among_the_others_says_nothing_about_this_one():
    world = NodeHarness()
    world.admit(A, B, C)
    for peer, ahead_s in ((A, -9999.0), (B, 0.1), (C, 0.2)):
        world.node._self_check.observe_peer_clock(peer, world.now.wall - ahead_s, world.now)
    assert world.node.views.status().clock_ahead_s is None
    assert world.node.local_record.address == OWN


@pytest.mark.parametrize(
    ("members", "ahead_s", "blamed_s"),
    [
        (2, [900], None),
        (2, [900, 900], 900),
        (3, [-900, -900], -900),
        (3, [900, -900, 0], None),
        (9, [900, 900], None),
        (5, [700, 900, 800], 800),
        (9, [900] * 3 + [0] * 3, None),
        (25, [700, 900, 800, -900, -900], None),
        (25, [900] * 7, None),
        (25, [900] * 8, 900),
        (25, [900] * 8 + [0] * 8, None),
    ],
)
def test_the_clock_is_blamed_only_if_most_of_fifteen_members_disagree_in_one_direction(
    members, ahead_s, blamed_s
):
    world = NodeHarness()
    world.admit(*map(nth_address, range(members)))
    for number, each in enumerate(ahead_s):
        world.node._self_check.observe_peer_clock(nth_address(number), world.now.wall - each, world.now)
    assert world.node.views.status().clock_ahead_s == blamed_s


@pytest.mark.parametrize(("ahead_s", "witnesses"), [(0, 0), (900, 2)])
def test_after_a_disagreement_further_members_are_asked_for_their_clocks_once(ahead_s, witnesses):
    world = NodeHarness(streams={"dialled": 0})
    members = [A, *map(nth_address, range(9))]
    world.admit(*members)
    world.node._self_check.observe_peer_clock(A, world.now.wall - ahead_s, world.now)
    asked = []
    for _ in range(3):
        for peer, request in requests_by_peer(world.tick()).items():
            is_probe = request.payload.startswith(ASK)
            asked += [peer] * is_probe
            world.reply(peer, world.record(peer), world.ack(peer) if is_probe else SAME)
    assert len(asked) == len(set(asked) - {A}) == witnesses


def test_a_node_whose_own_clock_is_wrong_finds_a_majority_within_three_rounds():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, *map(nth_address, range(40)))
    world.node._self_check.observe_peer_clock(A, world.now.wall - 900, world.now)
    for _ in range(3):
        for peer, request in requests_by_peer(world.tick()).items():
            world.reply(peer, world.record(peer), world.ack(peer, 900) if ASK in request.payload else SAME)
    assert world.node.views.status().clock_ahead_s == pytest.approx(900)


def test_open_streams_to_suspects_do_not_hide_a_partition():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B, C, D)
    for member in (A, B, C, D):
        world.node.handle_missed_heartbeat(world.open_outbound(member), world.now)
    assert any(isinstance(event, ev.PartitionDetected) for event in lose_all(world, A, B, C, D))


@pytest.mark.parametrize(
    ("lost", "has_neighbour", "flapping"), [((A, B), False, 0), ((A, B), True, 2), ((A,), False, 1)]
)
def test_deaths_during_this_nodes_own_outage_are_no_flaps(lost, has_neighbour, flapping):
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B, C)
    for member in (*lost, *[C] * has_neighbour):
        world.open_outbound(member)
    for _ in range(3):
        for member in lost:
            world.node.connect(member, world.now)
            world.fail(member, TIMED_OUT)
        for member in lost:
            world.lose(member, TIMED_OUT)
        world.admit(*lost)
    assert world.node.membership.flapping.flapping_count == flapping


@pytest.mark.parametrize(("neighbours", "rounds_with_a_close"), [(1, [11]), (6, [11, 14, 17])])
def test_a_node_that_nobody_calls_provokes_probes_before_it_reports_that(neighbours, rounds_with_a_close):
    world = NodeHarness(streams={"dialled": 0})
    for peer in map(nth_address, range(neighbours)):
        world.admit(peer)
        world.open_outbound(peer)
    world.node.reply_to(A.host, ASK, world.now)
    rounds = [world.tick() for _ in range(21)]
    assert [number for number, out in enumerate(rounds) if closed_streams(out)] == rounds_with_a_close
    assert not any(sent_lines(out) for out in rounds)  # no `#end`
    assert events_of_type(rounds[-1], ev.NoInboundConnections)


def test_an_unreachable_node_keeps_provoking_probes_until_a_peer_connects():
    world = NodeHarness(streams={"dialled": 0})
    for peer in map(nth_address, range(8)):
        world.admit(peer)
        world.open_outbound(peer)
    world.node.reply_to(A.host, ASK, world.now)
    assert [number for number in range(45) if closed_streams(world.tick())] == [11, 14, 17, 30, 40]
    world.node.reply_to(A.host, ASK, world.now)
    assert not any(closed_streams(world.tick()) for _ in range(10))


@pytest.mark.parametrize("was_isolated", [False, True])
def test_a_death_just_after_this_nodes_own_outage_is_no_flap(was_isolated):
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B, C)
    if not was_isolated:
        world.open_outbound(C)
    for peer in (A, B):
        world.failing[peer] = TIMED_OUT
        world.apply_output(world.node.handle_dial_failure(peer, world.now))
    world.run(3.0)
    world.open_outbound(C)
    world.run(5.0)
    assert world.node.membership.tombstones.get(A).is_flap is not was_isolated


def test_a_sole_peer_whose_clock_disagrees_is_asked_again_after_half_a_minute():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    world.node._self_check.observe_peer_clock(A, world.now.wall - 300, world.now)
    asks = []
    for _ in range(11):
        asks.append(requests_by_peer(world.tick())[A].payload.startswith(ASK))
        world.reply(A, world.record(A), world.uptime())
    assert asks[2:] == [False] * 8 + [True]


def test_one_disagreeing_clock_is_no_majority_as_soon_as_there_is_a_second_member():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    world.node._self_check.observe_peer_clock(A, world.now.wall - 300, world.now)
    assert world.node.views.status().clock_ahead_s == pytest.approx(300)
    world.admit(B)
    assert world.node.views.status().clock_ahead_s is None
