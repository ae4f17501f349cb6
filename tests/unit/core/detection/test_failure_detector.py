"""The failure detector judges by this node's own probes, never by peers' claims."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.detection.local_lag import Stall
from gossip.core.dissemination.requests import select_probe_targets
from gossip.core.events import RequestPurpose
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import Evidence
from gossip.core.wire.address import Address
from gossip.core.wire.messages import SAME, encode_ask
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    native_member,
    nth_address,
    requested_peers,
    schedules,
)

RESET = RequestFailure("reset")


def alive(members: int = 4, **sections: dict[str, object]) -> tuple[NodeHarness, int]:
    """Return a node with members, and its stream to the first."""
    world = NodeHarness(streams={"dialled": 0}, **sections)
    world.admit(*(nth_address(number) for number in range(members)))
    world.apply_output(world.node.handle_start(world.now))
    return world, world.open_outbound(nth_address(0))


@pytest.mark.parametrize(
    ("failure", "soonest_s", "latest_s", "least"),
    [(REFUSED, 2.0, 2.4, 2), (TIMED_OUT, 5.0, 5.6, 2), (RESET, 5.0, 5.6, 9)],
)
def test_a_member_whose_stream_ended_is_dead_after_a_few_probes(
    failure: RequestFailure, soonest_s: float, latest_s: float, least: int
) -> None:
    world, stream = alive()
    gone, began = nth_address(0), world.mono
    world.failing[gone] = failure
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(15.0)
    died = world.death_time(gone)
    assert died is not None
    assert soonest_s <= died - began <= latest_s
    probes = [
        call
        for at, call in world.requests
        if call.peer == gone and call.purpose is RequestPurpose.PROBE and at <= died
    ]
    assert least <= len(probes) <= 21  # a peer that fails at once is not tried without pause
    # Where a connection was refused or broke, another program may answer next.
    assert [call.payload for call in probes] == [
        encode_ask(),
        *[encode_ask() if failure is TIMED_OUT else b""] * (len(probes) - 1),
    ]
    assert world.blacklisted() == {gone: failure.reason}


@pytest.mark.parametrize("first_failure", [REFUSED, RESET, RequestFailure("tls_no_answer")])
@pytest.mark.parametrize("pull_after_s", [0.7, 1.5, 1.9])
def test_other_failed_requests_do_not_delay_the_death_of_a_stopped_process(first_failure, pull_after_s):
    world, stream = alive()
    gone, began = nth_address(0), world.mono
    world.failing[gone] = first_failure
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(0.05)
    world.failing[gone] = REFUSED
    world.run(pull_after_s)
    world.apply_output(world.node.connect(gone, world.now))
    world.run(5.0)
    assert 2.0 <= world.death_time(gone) - began <= 2.4


def test_a_restart_that_follows_a_silence_gets_the_whole_time_for_refusals():
    detector = FailureDetector(LiveSettings(Settings()), Random(1))
    member = native_member(A)
    detector.handle_probe_failure(member, "timeout", 0.0, 0.5)
    assert detector.handle_probe_failure(member, "refused", 3.0, 3.0) is Evidence.PROBE_FAILURE
    assert 5.0 <= detector.next_due() <= 5.3


def test_a_suspect_with_an_open_request_holds_up_no_other() -> None:
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    streams = {peer: world.open_outbound(peer) for peer in (A, B)}
    (called,) = requested_peers(world.tick().effects)
    (other,) = {A, B} - {called}
    assert requested_peers(world.node.handle_stream_end(streams[called], world.now).effects) == []
    assert requested_peers(world.node.handle_stream_end(streams[other], world.now).effects) == [other]


@pytest.mark.parametrize("says", ["nothing", "another node's word"])
def test_a_member_is_dead_if_something_else_answers_in_its_place(says: str) -> None:
    """A port forwarder takes connections, whatever became of the node behind it."""
    world, stream = alive()
    gone, began = nth_address(0), world.mono
    world.replaced[gone] = [] if says == "nothing" else [world.record(nth_address(1))]
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(15.0)
    died = world.death_time(gone)
    assert died is not None and 5.0 <= died - began <= 5.7
    assert world.blacklisted() == {gone: "no_own_entry"}


def test_an_empty_answer_names_no_other_cluster() -> None:
    world = NodeHarness(node={"cluster": "prod"})
    world.connect_and_reply(A, *world.in_sync_reply[:-1], world.record(A))
    world.node.connect(A, world.now)
    out = world.reply(A)
    assert events_of_type(out, ev.MemberSuspected, ev.ClusterMismatch) == [ev.MemberSuspected(A, 1)]


@pytest.mark.parametrize("answer", ["#same", "a word ahead of this clock", "an entry ahead of this clock"])
def test_a_member_that_names_itself_is_alive_even_if_its_lines_are_rejected(answer: str) -> None:
    world = NodeHarness()
    world.admit(A)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    ahead = world.record(A, age_s=-1000)
    said = {"#same": SAME, "a word ahead of this clock": ahead}.get(answer, ahead.entry)
    assert not events_of_type(world.reply(A, said), ev.MemberSuspected)
    assert set(world.accepted_records()) == {A}


def test_a_short_restart_is_a_suspicion_and_no_death() -> None:
    world, stream = alive()
    world.failing[nth_address(0)] = REFUSED
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(1.5)
    assert world.node.views.members(world.now)[1].failures >= 1
    del world.failing[nth_address(0)]
    world.run(5.0)
    assert world.node.views.members(world.now)[1].failures == 0
    assert not world.blacklisted()


def test_slow_replies_cause_no_suspicion() -> None:
    """A longer route: each reply takes most of a second. One slow member alone raises no timeout."""
    for slow, first_s in ((range(5), 3.2), (range(1), 0.15)):
        world = NodeHarness(streams={"dialled": 0})
        world.admit(*(nth_address(number) for number in range(5)))
        for number in range(5):
            world.node.connect(nth_address(number), world.now)
            world.mono += 0.8 if number in slow else 0.001
            world.reply(nth_address(number), SAME)
        detector = world.node.membership.detector
        assert detector.probe_timeout_s(nth_address(4), world.mono) == pytest.approx(first_s)
        assert detector.probe_timeout_s(nth_address(0), world.mono) == pytest.approx(first_s)


def test_a_new_node_is_probed_again_while_its_stream_is_open() -> None:
    """Its port may be opened a moment later, as by a container's start."""
    world = NodeHarness(streams={"dialled": 0})
    world.failing = {A: REFUSED}
    world.apply_output(world.node.handle_start(world.now))
    world.apply_output(world.open_inbound(A)[1])
    world.run(10.0)
    assert 5 <= len(world.requests) <= 10
    world.failing, world.replaced = {}, {A: [world.record(A)]}
    world.run(3.1)
    assert set(world.accepted_records()) == {A}


def test_a_suspicion_triggers_one_probe_and_only_on_an_outbound_stream() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    line = b"#suspect " + str(C).encode()
    called, _ = world.open_inbound(A)
    assert events_of_type(world.receive(called, line), ev.SuspicionReceived) == []
    dialled, other = world.open_outbound(A), world.open_outbound(B)
    assert events_of_type(world.receive(dialled, line), ev.SuspicionReceived) == [ev.SuspicionReceived(C, A)]
    assert requested_peers(world.wake_after(0.06).effects) == [C]
    assert events_of_type(world.receive(dialled, line), ev.SuspicionReceived) == []
    assert events_of_type(world.receive(other, line), ev.SuspicionReceived) == [ev.SuspicionReceived(C, B)]
    world.reply(C, world.record(C))
    assert not world.blacklisted()


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 9)), max_size=60))
def test_false_suspicions_do_not_make_a_live_member_suspect(slanders: list[tuple[int, int]]) -> None:
    world, _ = alive(10)
    streams = [world.open_outbound(nth_address(number)) for number in range(10)]
    for liar, victim in slanders:
        line = b"#suspect " + str(nth_address(victim)).encode()
        world.apply_output(world.receive(streams[liar], line))
        world.run(0.3)
    assert len(world.accepted_records()) == 10
    assert not [event for _, event in world.events if isinstance(event, ev.MemberSuspected)]
    checks = sum(call.purpose is RequestPurpose.PROBE for _, call in world.requests)
    assert checks <= len(slanders)


def test_a_peer_with_many_false_suspicions_is_ignored() -> None:
    world, _ = alive(10)
    stream = world.open_outbound(nth_address(0))
    for _ in range(5):
        for victim in range(1, 10):
            world.apply_output(world.receive(stream, b"#suspect " + str(nth_address(victim)).encode()))
            world.run(0.3)
    assert sum(call.purpose is RequestPurpose.PROBE for _, call in world.requests) <= 2 * 8


def test_a_stalled_node_blames_itself_first() -> None:
    """All its requests timed out and its streams seem silent, but its peers were alive throughout."""
    world, stream = alive(5)
    streams = [stream, *(world.open_outbound(nth_address(number)) for number in range(1, 5))]
    world.failing = {nth_address(number): TIMED_OUT for number in range(5)}
    for each in streams:
        world.apply_output(world.node.handle_stream_end(each, world.now))
    world.run(1.0)
    assert len(world.open_requests) >= 4
    world.mono += 30.0  # frozen
    for _, _, call in world.open_requests:
        world.apply_output(world.fail(call.peer, TIMED_OUT))
    world.open_requests, world.failing = world.open_requests[len(world.open_requests) :], {}
    assert not world.blacklisted()
    world.run(3.0)
    assert all(view.failures == 0 for view in world.node.views.members(world.now))
    assert not world.blacklisted()


def test_a_late_timer_restarts_all_suspicions() -> None:
    detector = FailureDetector(LiveSettings(Settings()), Random(1))
    member = native_member(A)
    for began, ended in ((0.0, 0.5), (0.5, 4.9)):
        assert detector.handle_probe_failure(member, "timeout", began, ended) is Evidence.PROBE_FAILURE
    assert detector.observe_timer_lag(0.9, 4.9) is Stall.NONE
    assert detector.observe_timer_lag(1.1, 4.9) is Stall.UNUSUAL
    assert detector.suspects() == [A]
    assert detector.handle_probe_failure(member, "timeout", 5.0, 5.5) is Evidence.PROBE_FAILURE


def test_a_probe_that_failed_locally_is_repeated() -> None:
    world, stream = alive()
    world.failing[nth_address(0)] = REFUSED
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(0.1)
    assert world.node.views.members(world.now)[1].failures == 1
    world.failing[nth_address(0)] = RequestFailure("no_descriptors", is_local=True)
    world.run(1.0)
    assert world.node.views.members(world.now)[1].failures == 1
    world.failing[nth_address(0)] = REFUSED
    world.run(2.9)
    assert nth_address(0) in world.blacklisted()


def test_an_abandoned_probe_is_repeated() -> None:
    world = NodeHarness()
    world.admit(A)
    stream = world.open_outbound(A)
    assert requested_peers(world.node.handle_stream_end(stream, world.now).effects) == [A]
    world.fail(A, TIMED_OUT)
    assert requested_peers(world.wake_after(0.5).effects) == [A]
    world.node.abandon_request(A, world.now)
    assert requested_peers(world.wake_after(0.7).effects) == [A]


def test_a_legacy_member_is_probed_slowly_without_payload_and_dead_after_five_failures() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    world.failing = {A: REFUSED}
    world.apply_output(world.node.handle_start(world.now))
    world.run(60.0)
    died = world.death_time(A)
    assert died is not None
    probes = [(at, call) for at, call in world.requests if call.peer == A and at <= died]
    assert len(probes) == 5
    assert all(call.payload == b"" for _, call in probes)
    assert died - probes[0][0] >= 4 * 0.5 * 3.0 * 0.75


def test_suspicions_of_legacy_members_unknown_nodes_and_this_node_are_ignored() -> None:
    world = NodeHarness()
    world.admit(A)
    world.admit_legacy(B)
    stream = world.open_outbound(A)
    for suspect in (A, B, C, world.node.local_record.address):
        out = world.receive(stream, b"#suspect " + str(suspect).encode())
        assert (out.events, requested_peers(out.effects)) == ([], [])


def test_many_silent_members_neither_overload_the_node_nor_hide_a_death() -> None:
    """600 members on one host vanish, so there are more suspects than request slots."""
    world = NodeHarness(streams={"dialled": 0}, gossip={"max_members_per_ip": 1000})
    crowd = [Address("6.6.6.6", 1024 + number) for number in range(600)]
    world.admit(*crowd, A, B)
    world.failing = dict.fromkeys(crowd, TIMED_OUT)
    world.apply_output(world.node.handle_start(world.now))
    for peer in crowd:
        world.node.membership.schedule_probe(peer, world.now)
    world.apply_output(world.wake_after(0.0))
    world.run(1.0)
    assert world.wakes <= 20
    to_a = world.open_outbound(A)
    world.failing[A] = REFUSED
    began = world.mono
    world.apply_output(world.node.handle_stream_end(to_a, world.now))
    while A not in world.blacklisted() and world.mono < began + 20:
        world.run(0.1)
    assert world.mono - began <= 3.0
    assert B in world.accepted_records()


def test_more_lost_hosts_than_slots_are_all_dead_within_seconds_of_each_other():
    world = NodeHarness(streams={"dialled": 0})
    rack = [nth_address(number) for number in range(100)]
    world.admit(*rack)
    world.failing = dict.fromkeys(rack, TIMED_OUT)
    began = world.mono
    for half in (rack[:50], rack[50:]):
        for peer in half:
            world.apply_output(world.node.handle_dial_failure(peer, world.now))
        world.run(1.0)
    world.run(20.0)
    assert max(map(world.death_time, rack)) - began < 8


def test_a_host_with_many_silent_members_leaves_probe_slots_for_the_rest_of_its_ipv6_subnet():
    probing = [Address("fd00::6", port) for port in range(1, 33)]
    due = [Address("fd00::6", 33), Address("fd00::7", 1)]
    assert list(select_probe_targets(due, probing, open_requests=32, slots=64, failed=due)) == due[1:]


def test_many_silent_members_lock_no_new_node_out() -> None:
    world = NodeHarness(streams={"dialled": 0}, gossip={"max_members_per_ip": 1000})
    crowd = [Address("6.6.6.6", 1024 + number) for number in range(600)]
    world.admit(*crowd)
    world.failing = dict.fromkeys(crowd, TIMED_OUT)
    world.apply_output(world.node.handle_start(world.now))
    for peer in crowd:
        world.node.membership.schedule_probe(peer, world.now)
    world.apply_output(world.wake_after(0.0))
    world.run(1.0)
    assert len(world.open_requests) >= 30
    _, out = world.open_inbound(A)
    assert requested_peers(out.effects) == [A]


def test_waiting_for_an_open_request_costs_no_wake_ups() -> None:
    world, stream = alive(1)
    world.failing[nth_address(0)] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(4.0)
    assert world.wakes <= 8
    assert len(schedules(world.tick())) <= 2


def test_a_request_that_waited_for_another_connection_is_not_late() -> None:
    """Otherwise this node would assume a stall, and restart all suspicions."""
    world = NodeHarness()
    world.admit(A, B)
    streams = [world.open_outbound(A), world.open_outbound(B)]
    for stream in streams:
        world.node.handle_stream_end(stream, world.now)
    world.fail(B, TIMED_OUT)
    world.mono += 5.0
    world.node.mark_request_started(A, world.now)
    world.mono += 0.5
    world.fail(A, TIMED_OUT)
    assert [view.failures for view in world.node.views.members(world.now) if not view.is_own] == [1, 1]


@pytest.mark.parametrize("outcome", ["reply", "ack", "death"])
def test_a_silent_stream_is_needed_until_the_suspicion_is_settled(outcome: str) -> None:
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    world.node.handle_missed_heartbeat(to_a, world.now)
    assert [world.node.awaits_answer_on(each) for each in (to_a, to_b, 99)] == [True, False, False]
    world.fail(A, TIMED_OUT)
    assert world.node.awaits_answer_on(to_a)
    if outcome == "reply":
        world.admit(A)
    elif outcome == "ack":
        world.receive(to_b, world.ack(A))
    else:
        world.lose(A, TIMED_OUT)
    assert not world.node.awaits_answer_on(to_a)
