"""Who is suspect and who is dead: this node judges by its own tries, not by what others say."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.effects import RequestPurpose
from gossip.core.settings import LiveSettings, Settings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, SAME
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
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
    [(REFUSED, 2.0, 2.4, 2), (TIMED_OUT, 5.0, 5.6, 3), (RESET, 10.0, 10.7, 9)],
)
def test_a_member_whose_stream_ended_is_dead_after_a_few_tries(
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
    tries = [
        call
        for at, call in world.requests
        if call.peer == gone and call.purpose is RequestPurpose.PROBE and at <= died
    ]
    assert least <= len(tries) <= 21  # a peer that fails at once is not tried without pause
    # Where a connection was refused or broke, another program may answer next.
    assert [call.payload for call in tries] == [
        ASK,
        *[ASK if failure is TIMED_OUT else b""] * (len(tries) - 1),
    ]
    assert world.blacklisted() == {gone: failure.reason}


def test_a_suspect_that_is_being_called_already_holds_up_no_other() -> None:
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
def test_a_member_that_names_itself_is_alive_even_if_nothing_it_says_is_taken(answer: str) -> None:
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


def test_where_answers_take_long_nobody_is_suspect_for_that() -> None:
    """A distant site: each answer takes most of a second. A single slow member makes nobody patient."""
    for slow, first_s in ((range(5), 3.2), (range(1), 0.15)):
        world = NodeHarness(streams={"dialled": 0})
        world.admit(*(nth_address(number) for number in range(5)))
        for number in range(5):
            world.node.connect(nth_address(number), world.now)
            world.mono += 0.8 if number in slow else 0.001
            world.reply(nth_address(number), SAME)
        detector = world.node.membership.detector
        assert detector.probe_timeout_s(nth_address(4), world.mono) == pytest.approx(first_s)
        assert detector.probe_timeout_s(nth_address(0), world.mono) == pytest.approx(3.2)


def test_a_newcomer_is_asked_again_for_as_long_as_it_calls() -> None:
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


def test_a_suspicion_leads_to_one_try_and_only_from_a_peer_that_this_node_dialled() -> None:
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
def test_no_slander_makes_a_live_member_suspect(slanders: list[tuple[int, int]]) -> None:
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


def test_one_that_cries_wolf_is_heeded_no_longer() -> None:
    world, _ = alive(10)
    stream = world.open_outbound(nth_address(0))
    for _ in range(5):
        for victim in range(1, 10):
            world.apply_output(world.receive(stream, b"#suspect " + str(nth_address(victim)).encode()))
            world.run(0.3)
    assert sum(call.purpose is RequestPurpose.PROBE for _, call in world.requests) <= 2 * 8


def test_a_node_that_stood_still_doubts_itself_first() -> None:
    """All its calls timed out, and all its streams seem silent; its peers were alive all the time."""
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


def test_a_late_timer_makes_all_doubts_begin_anew() -> None:
    detector = FailureDetector(LiveSettings(Settings()), Random(1))
    for began, ended in ((0.0, 0.5), (0.5, 4.9)):
        assert not detector.handle_probe_failure(A, "timeout", began, ended, is_legacy=False)
    assert not detector.observe_timer_lag(0.9, 4.9)
    assert detector.observe_timer_lag(1.1, 4.9)
    assert detector.liveness(A) == "suspect"
    assert not detector.handle_probe_failure(A, "timeout", 5.0, 5.5, is_legacy=False)


def test_a_try_that_failed_through_this_machines_fault_is_repeated() -> None:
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


def test_a_check_that_was_given_up_is_repeated() -> None:
    world = NodeHarness()
    world.admit(A)
    stream = world.open_outbound(A)
    assert requested_peers(world.node.handle_stream_end(stream, world.now).effects) == [A]
    world.fail(A, TIMED_OUT)
    assert requested_peers(world.wake_after(0.1).effects) == [A]
    world.node.abandon_request(A, world.now)
    assert requested_peers(world.wake_after(0.7).effects) == [A]


def test_a_classic_member_is_asked_seldom_and_silently_and_dead_after_five_tries() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    world.failing = {A: REFUSED}
    world.apply_output(world.node.handle_start(world.now))
    world.run(60.0)
    died = world.death_time(A)
    assert died is not None
    tries = [(at, call) for at, call in world.requests if call.peer == A and at <= died]
    assert len(tries) == 5
    assert all(call.payload == b"" for _, call in tries)
    assert died - tries[0][0] >= 4 * 0.5 * 3.0 * 0.75


def test_nothing_comes_of_suspicions_of_classic_members_strangers_or_this_node() -> None:
    world = NodeHarness()
    world.admit(A)
    world.admit_legacy(B)
    stream = world.open_outbound(A)
    for suspect in (A, B, C, world.node.local_record.address):
        out = world.receive(stream, b"#suspect " + str(suspect).encode())
        assert (out.events, requested_peers(out.effects)) == ([], [])


def test_a_silent_crowd_keeps_the_node_neither_busy_nor_from_finding_a_death() -> None:
    """600 members on one host vanish without a word, and more than can be called at once are in doubt."""
    world = NodeHarness(streams={"dialled": 0}, gossip={"max_members_per_ip": 1000})
    crowd = [Address("6.6.6.6", 1024 + number) for number in range(600)]
    world.admit(*crowd, A, B)
    world.failing = dict.fromkeys(crowd, TIMED_OUT)
    world.apply_output(world.node.handle_start(world.now))
    for peer in crowd:
        world.node.membership.detector.suspect(peer, world.mono)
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


def test_a_silent_crowd_locks_no_newcomer_out() -> None:
    world = NodeHarness(streams={"dialled": 0}, gossip={"max_members_per_ip": 1000})
    crowd = [Address("6.6.6.6", 1024 + number) for number in range(600)]
    world.admit(*crowd)
    world.failing = dict.fromkeys(crowd, TIMED_OUT)
    world.apply_output(world.node.handle_start(world.now))
    for peer in crowd:
        world.node.membership.detector.suspect(peer, world.mono)
    world.apply_output(world.wake_after(0.0))
    world.run(1.0)
    assert len(world.open_requests) >= 30
    _, out = world.open_inbound(A)
    assert requested_peers(out.effects) == [A]


def test_waiting_for_a_call_to_end_costs_no_wake_ups() -> None:
    world, stream = alive(1)
    world.failing[nth_address(0)] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(4.0)
    assert world.wakes <= 8
    assert len(schedules(world.tick())) <= 2


def test_a_call_that_waited_for_a_users_reading_is_not_late() -> None:
    """Else this node would think that it stood still, and begin all other tries anew."""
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


def test_silence_begins_after_the_last_sign_that_something_is_there() -> None:
    detector = FailureDetector(LiveSettings(Settings()), Random(1))
    for reason, began, ended in (
        ("timeout", 0.0, 0.5),
        ("reset", 0.5, 0.6),
        ("timeout", 2.5, 3.0),
        ("timeout", 3.0, 7.4),
    ):
        assert not detector.handle_probe_failure(A, reason, began, ended, is_legacy=False)
    assert detector.probe_timeout_s(A, 7.4) == 0.5
    assert detector.handle_probe_failure(A, "timeout", 7.0, 7.5, is_legacy=False)


def test_a_member_that_lives_but_answers_no_calls_is_called_ever_more_rarely_whatever_others_say() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    called_at = []
    for _ in range(3000):
        world.mono += 0.1
        if A in world.node._requests._open:
            called_at.append(world.mono)
            world.fail(A, TIMED_OUT)
        world.receive(to_b, b"#suspect " + str(A).encode())
        world.receive(to_b, world.ack(A))
        world.wake_after(0.0)
    waits = [later - earlier for earlier, later in pairwise(called_at)]
    assert 7 <= len(waits) <= 10 and max(waits) > 48
