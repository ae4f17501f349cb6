"""The congestion window, and what a node does when its requests are shed."""

from itertools import cycle, pairwise
from math import inf
from random import Random

import pytest

from gossip.core.detection.congestion import CongestionControl
from gossip.core.detection.local_lag import LocalLag
from gossip.core.events import CandidateRefused, MemberBlacklisted, MemberSuspected
from gossip.core.settings import LiveSettings, Settings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    REFUSED,
    TIMED_OUT,
    A,
    B,
    NodeHarness,
    nth_address,
    requested_peers,
)

TLS = {"mode": "require"}
SHED = RequestFailure("timeout", is_shed=True)
SHEDS = [SHED, RequestFailure("tls_no_answer"), RequestFailure("reset")]
PEERS = [nth_address(number) for number in range(10)]


def control_with_best_rtt(rtt_s: float, lag: LocalLag | None = None) -> CongestionControl:
    lag = lag or LocalLag()
    lag.cluster_size = 200
    control = CongestionControl(LiveSettings(Settings()), Random(1), lag)
    control.tick(0.0, waiting=99)
    for peer in PEERS:
        control.observe_reply(peer, 0.0, rtt_s)
    return control


def reply_in_turn(control: CongestionControl, peers: list[Address], rtt_s: float, now: float) -> float:
    """Let the peers reply one after another, and return the time afterwards."""
    for peer in peers:
        control.observe_reply(peer, now, now + rtt_s)
        now += rtt_s
    return now


def test_the_window_follows_queueing_delay_and_ignores_distance() -> None:
    distant = control_with_best_rtt(0.8)
    reply_in_turn(distant, PEERS, 0.85, 10.0)
    assert distant.window > 16

    lag = LocalLag()
    lag.peak_delay_s = 0.15  # this host was busy a moment ago
    control = control_with_best_rtt(0.001, lag)
    now = 10.0
    for peer, queued_s in zip(PEERS, cycle((0.7, 0.85, 1.0))):
        now = reply_in_turn(control, [peer], queued_s, now)
    assert control.window < 0.1
    control.mark_probe_started(now)
    assert now + 1 < control.next_probe_at([]) <= now + 15
    assert [control.try_pull() for _ in range(20)].count(True) == 2

    now = reply_in_turn(control, 3 * PEERS, 0.001, now + 15)
    assert 4 < control.window < 8  # a burst would saturate the host again
    reply_in_turn(control, PEERS, 0.001, now + 30)
    assert control.window > 14
    assert control.try_pull()


def test_slow_peers_do_not_make_an_idle_node_pause():
    control = control_with_best_rtt(0.001)
    now = 10.0
    for peer, queued_s in zip(PEERS, cycle((0.7, 0.85, 1.0))):
        now = reply_in_turn(control, [peer], queued_s, now)
    control.mark_probe_started(now)
    assert control.next_probe_at([]) <= now < control.next_probe_at([now])


@pytest.mark.parametrize(("distance_s", "window"), [(0.001, 12), (0.03, 16), (0.6, 64)])
def test_replies_raise_the_window_only_as_far_as_distance_requires(distance_s, window):
    control = CongestionControl(LiveSettings(Settings()), Random(1), LocalLag())
    for number in range(100):
        control.observe_reply(nth_address(number), 0.0, distance_s + 0.1, distance_s)
    assert control.window == window


def test_concurrent_slow_replies_shrink_the_window_once() -> None:
    control = control_with_best_rtt(0.001)
    for peer in PEERS:
        control.observe_reply(peer, 10.0, 12.0)
    assert 4 < control.window < 16


def test_a_slower_route_becomes_the_new_baseline() -> None:
    control = control_with_best_rtt(0.001)
    reply_in_turn(control, 2 * PEERS, 0.8, 1.0)  # too steady for a queue
    assert control.window > 16


def test_one_slow_host_does_not_shrink_the_window() -> None:
    control = control_with_best_rtt(0.001)
    ports = [Address(A.host, port) for port in range(1, 50)]
    reply_in_turn(control, ports, 3.0, reply_in_turn(control, ports, 0.001, 1.0))
    assert control.window == 64


def test_requests_that_hang_occupy_the_window_only_briefly() -> None:
    control = CongestionControl(LiveSettings(Settings()), Random(1), LocalLag())
    assert control.next_probe_at([10.0] * 11) == -inf
    assert control.next_probe_at([10.0] * 12) == 11.0


def test_shed_requests_do_not_erase_the_measured_local_delay() -> None:
    world = NodeHarness(tls=TLS)
    lag = world.node.membership.detector.lag
    for _ in range(6):
        world.mono += 1
        lag.observe(0.3, world.mono)
    before_s = lag.allowance_s
    for _ in range(10):
        for peer in PEERS[:5]:
            world.node.connect(peer, world.now)
            world.fail(peer, SHED)
        world.mono += 1
        lag.observe(0.3, world.mono)
    assert lag.allowance_s == pytest.approx(before_s)


def test_the_round_trip_times_of_hosts_that_have_left_are_forgotten() -> None:
    control = control_with_best_rtt(0.001)
    control.tick(4000.0, waiting=99)
    reply_in_turn(control, PEERS, 0.85, 4000.0)  # would be queueing delay if the old times were known
    assert control.window >= 16


def world_with_suspect(failure: RequestFailure) -> NodeHarness:
    """Return a node whose stream to the member A has just ended, and whose requests to A fail."""
    world = NodeHarness(tls=TLS)
    world.admit(A)
    world.failing[A] = failure
    world.apply_output(world.node.handle_stream_end(world.open_outbound(A), world.now))
    world.apply_output(world.wake_after(0))
    return world


def test_a_killed_process_that_resets_a_probe_is_suspected_at_once() -> None:
    world = world_with_suspect(RequestFailure("reset"))
    world.run(0.2)
    assert any(isinstance(event, MemberSuspected) for _, event in world.events)


def test_a_member_that_sheds_for_a_while_is_not_suspected() -> None:
    world = world_with_suspect(SHED)
    world.run(3)
    del world.failing[A]
    world.run(30)
    assert 3 <= len(world.requests) <= 6
    assert not any(isinstance(event, MemberSuspected) for _, event in world.events)
    assert A not in world.node.membership.detector


@pytest.mark.parametrize("failure", SHEDS)
def test_a_member_that_sheds_for_ever_is_declared_dead(failure: RequestFailure) -> None:
    world = world_with_suspect(failure)
    world.run(25)
    assert A in world.blacklisted()


def test_a_member_that_sheds_gets_twice_the_time_of_a_silent_one() -> None:
    def seconds_as_suspect(failure: RequestFailure) -> float:
        world = world_with_suspect(failure)
        world.run(30)
        suspected_at = next(at for at, event in world.events if isinstance(event, MemberSuspected))
        dead_at = next(at for at, event in world.events if isinstance(event, MemberBlacklisted))
        return dead_at - suspected_at

    assert seconds_as_suspect(SHED) >= 2 * seconds_as_suspect(TIMED_OUT) > 0


@pytest.mark.parametrize(("is_reported", "extra"), [(False, 0), (True, 5)])
def test_a_former_member_that_always_sheds_earns_repeats_only_after_a_report_and_only_once(
    is_reported, extra
):
    def count_retries(failure):
        world = NodeHarness(tls=TLS, streams={"dialled": 0})
        world.admit(A, B)
        stream = world.open_outbound(B)
        world.receive(stream, world.record(A, age_s=10, leaving=True))
        world.failing = {A: failure}
        world.apply_output(world.node.handle_start(world.now))
        for _ in range(300):
            if is_reported:
                world.apply_output(world.receive(stream, world.record(A, age_s=0)))
            world.run(1)
        return sum(request.peer == A for _, request in world.requests)

    assert 0 < count_retries(SHED) <= count_retries(REFUSED) + extra


def test_invented_addresses_in_its_subnet_do_not_use_up_a_members_excuses():
    member = Address("fd00::1", 5001)
    world = NodeHarness(tls=TLS)
    world.admit(member)
    congestion = world.node.membership.detector.congestion
    for port in (1, 2):
        congestion.excuse_shed(Address("fd00::2", port), world.mono, world.mono, max_per_host=2)
    world.node.handle_dial_failure(member, world.now)
    assert not any(isinstance(event, MemberSuspected) for event in world.fail(member, SHED).events)


def test_a_member_that_sheds_a_join_command_is_not_declared_dead() -> None:
    world = NodeHarness(tls=TLS)
    world.admit(A)
    world.node.connect(A, world.now)
    world.fail(A, SHED)
    assert world.blacklisted() == {}


def test_a_member_that_sheds_does_not_delay_the_death_of_another() -> None:
    world = world_with_suspect(SHED)
    world.admit(B)
    world.failing[B] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(world.open_outbound(B), world.now))
    world.run(5.3)  # the first probe, and then the relays' five seconds
    assert world.blacklisted() == {B: "timeout"}


def world_with_candidates(candidates: list[Address], failure: RequestFailure, seed: int = 1) -> NodeHarness:
    """Return a node to which the member A has just reported candidates, whose probes fail."""
    world = NodeHarness(seed, tls=TLS)
    world.admit(A)
    world.failing = dict.fromkeys(candidates, failure)
    world.apply_output(world.receive(world.open_outbound(A), *map(world.record, candidates)))
    world.apply_output(world.wake_after(0))
    return world


@pytest.mark.parametrize("failure", SHEDS)
def test_a_candidate_that_sheds_is_probed_again_a_few_times(failure: RequestFailure) -> None:
    world = world_with_candidates([B], failure)
    world.run(3)
    assert not any(isinstance(event, CandidateRefused) for _, event in world.events)
    world.run(60)
    times = [at for at, request in world.requests if request.peer == B]
    assert len(times) == 6
    assert times[-1] - times[0] > (0.25 + 0.5 + 1 + 2 + 4) / 2
    assert any(isinstance(event, CandidateRefused) for _, event in world.events)


@pytest.mark.parametrize("failure", SHEDS)
def test_an_idle_node_admits_a_rack_soon_after_it_stops_shedding(failure):
    rack = [nth_address(number) for number in range(100)]
    world = world_with_candidates(rack, failure)
    world.apply_output(world.tick())
    world.run(1)
    assert not any(host in world.node.table for host in rack)
    world.replaced = {host: [world.record(host)] for host in rack}
    world.failing.clear()
    world.run(3)
    assert all(host in world.node.table for host in rack)


def test_shedding_does_not_multiply_the_probes_that_a_liar_can_aim_at_a_victim() -> None:
    ports = [Address(B.host, port) for port in range(1, 200)]
    shedding, refusing = (world_with_candidates(ports, failure) for failure in (SHED, REFUSED))
    shedding.run(120)
    refusing.run(120)
    assert len(shedding.requests) <= len(refusing.requests) + 5


@pytest.mark.parametrize("failure", [REFUSED, TIMED_OUT])
def test_invented_candidates_do_not_multiply_the_allowance(failure: RequestFailure) -> None:
    world = world_with_candidates([nth_address(number) for number in range(600)], failure)
    world.run(10)
    world.tick(0)
    lag = world.node.membership.detector.lag
    for second in range(2):
        lag.observe(0.05, world.mono + 1 + second)
    assert 0 < lag.allowance_s < 0.5


def test_nodes_probe_the_same_candidates_in_different_orders() -> None:
    firsts = {world_with_candidates(PEERS, REFUSED, seed).requests[0][1].peer for seed in range(10)}
    assert len(firsts) >= 4


def join_times(failure: RequestFailure, seed: int) -> list[float]:
    """Return when a node calls a failing seed, if it may try ten times a second for a minute."""
    world = NodeHarness(seed, tls=TLS, node={"join": (str(A),)})
    times = []
    for _ in range(600):
        if requested_peers(world.node.handle_join([A], world.now).effects):
            times.append(world.mono)
            world.fail(A, failure)
        world.mono += 0.1
    return times


@pytest.mark.parametrize("failure", [TIMED_OUT, *SHEDS])
def test_nodes_back_off_from_a_busy_seed_with_jitter(failure: RequestFailure) -> None:
    times = join_times(failure, seed=1)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[0] < 1.5
    assert 6 <= gaps[-1] <= 18.1
    assert times != join_times(failure, seed=2)


def test_a_seed_that_refuses_is_tried_again_at_once() -> None:
    assert len(join_times(REFUSED, seed=1)) == 600
