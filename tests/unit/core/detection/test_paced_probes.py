"""An overloaded node's probes of suspects wait for the congestion window, but not for long."""

import pytest

from gossip.core.detection.local_lag import LocalLag
from gossip.core.effects import Timer
from gossip.core.events import MemberBlacklisted
from gossip.core.wire.messages import encode_suspect
from tests.support.core.harness import (
    NO_CONNECTION,
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    nth_address,
)

PEERS = [nth_address(number) for number in range(20)]
ALLOWANCE_S = 20.0


@pytest.fixture
def world(monkeypatch):
    """A node that lags steadily, and whose window admits one probe at a time."""
    world = NodeHarness(tls={"mode": "require"}, streams={"dialled": 0})
    world.admit(A, B, C, D, *PEERS)
    world.open_inbound(PEERS[0])
    world.tick()
    world.reply_to_all()
    monkeypatch.setattr(LocalLag, "_backlog_s", ALLOWANCE_S)
    monkeypatch.setattr(LocalLag, "delay_s", 0.2)  # the target, at which the window stays as it is
    world.node.membership.detector.congestion.window = 1.0
    return world


def suspect(world, *peers, failure=None):
    for peer in peers:
        if failure is not None:
            world.failing[peer] = failure
        world.apply_output(world.node.handle_dial_failure(peer, world.now))


def close_window(world, for_s=1000.0):
    """Make the node congested, with a window that admits no probe for a while."""
    congestion = world.node.membership.detector.congestion
    opens_at = world.mono + for_s
    usual = congestion.next_probe_at
    congestion.window = 1.0
    congestion.next_probe_at = lambda open_since: max(opens_at, usual(open_since))


def stall(world, for_s):
    world.mono += for_s
    world.node.membership.detector.observe_timer_lag(for_s, world.mono)
    world.apply_output(world.wake_after(0))


def list_probed(world):
    return [request.peer for _, request in world.requests]


def test_probes_wait_for_the_window_but_at_most_half_the_allowance(world):
    suspect(world, *PEERS, failure=TIMED_OUT)
    world.run(ALLOWANCE_S / 2 - 0.1)
    assert 5 <= len(world.requests) <= 10
    assert world.wakes < 30
    world.run(0.2)
    assert {*list_probed(world)} == {*PEERS}
    world.run(3 + 5 + 1.5 * ALLOWANCE_S + 5)  # two probes, the silence with its allowance, and one more wait
    assert {*world.blacklisted()} == {*PEERS}


def test_a_node_that_does_not_lag_ignores_the_window(world, monkeypatch):
    monkeypatch.setattr(LocalLag, "_backlog_s", 0.0)
    suspect(world, *PEERS, failure=TIMED_OUT)
    assert list_probed(world) == PEERS


def test_a_closed_stream_goes_first_then_other_evidence_and_then_an_accusation(world):
    streams = {peer: world.open_outbound(peer) for peer in (A, B)}
    suspect(world, D, failure=TIMED_OUT)
    world.apply_output(world.receive(streams[A], encode_suspect(C, [b"1"])))
    world.run(0.2)
    world.apply_output(world.node.handle_missed_heartbeat(streams[B], world.now))
    world.run(0.2)
    world.apply_output(world.node.handle_stream_end(streams[A], world.now))
    world.run(2)
    assert list_probed(world) == [D, A, B, C]


def test_a_recheck_waits_at_most_four_times_as_long(world):
    stream = world.open_outbound(B)
    suspect(world, A, failure=TIMED_OUT)
    world.run(3.1)
    world.apply_output(world.receive(stream, world.ack(A)))
    due_at = world.node.table.get(A).suspicion.recheck.due_at
    world.node.membership.detector.congestion._paused_until = due_at + 1000
    world.requests.clear()
    world.run(10 * ALLOWANCE_S)
    assert world.requests[0][0] == pytest.approx(due_at + 2 * ALLOWANCE_S)


def test_suspects_and_candidates_take_turns(world):
    candidates = [nth_address(number) for number in range(100, 110)]
    world.failing = dict.fromkeys(candidates, TIMED_OUT)
    stream = world.open_outbound(A)
    suspect(world, *PEERS, failure=TIMED_OUT)
    world.apply_output(world.receive(stream, *map(world.record, candidates)))
    world.run(8)
    assert [peer in PEERS for peer in list_probed(world)[:6]] == [True, False] * 3


def test_probes_that_do_not_connect_cause_no_pause(world):
    world.node.membership.detector.congestion.window = 0.02
    suspect(world, *PEERS, failure=REFUSED)
    world.run(2.5)
    assert {*world.blacklisted()} == {*PEERS}


def test_a_fast_reply_shortens_the_pause(world):
    world.node.membership.detector.congestion.window = 0.02
    suspect(world, A, B)
    world.run(0.1)
    assert list_probed(world) == [A, B]


@pytest.mark.parametrize(
    ("failure", "stall_s", "is_dead"),
    [(REFUSED, 1.5, True), (NO_CONNECTION, 1.5, True), (TIMED_OUT, 1.5, False), (NO_CONNECTION, 30, False)],
)
def test_usual_stalls_do_not_save_a_host_that_accepts_no_connection(world, failure, stall_s, is_dead):
    suspect(world, A)
    for _ in range(12):
        if world.open_requests:
            world.mono += world.open_requests.pop()[2].timeout_s + stall_s
            world.apply_output(world.fail(A, failure))
        else:
            world.mono = max(world.mono, world.timers[Timer.WAKE] + stall_s)
            world.apply_output(world.node.handle_timer(Timer.WAKE, world.now))
    assert (A in world.blacklisted()) is is_dead


@pytest.mark.parametrize(
    ("before_lag", "dialled", "is_prompt"),
    [("restart", 4, True), ("tick", 0, True), ("tick", 4, False), ("nothing", 0, False)],
)
def test_only_a_joining_node_gives_its_frozen_peer_a_minute(monkeypatch, before_lag, dialled, is_prompt):
    world = NodeHarness(streams={"dialled": dialled})
    world.admit(A)
    if before_lag == "tick":
        world.tick()
        world.reply_to_all()
    elif before_lag == "restart":
        world.node = world.new_node(saved=world.node.snapshot(world.now))
    monkeypatch.setattr(LocalLag, "_backlog_s", 0.5)
    monkeypatch.setattr(LocalLag, "delay_s", 0.2)
    world.node.membership.detector.congestion.window = 1.0
    suspect(world, A, failure=TIMED_OUT)
    world.apply_output(world.tick(0))
    world.run(25)
    assert (A in world.blacklisted()) is is_prompt
    world.run(50)
    assert A in world.blacklisted()


def test_a_node_is_still_joining_while_it_has_candidates_to_verify(monkeypatch):
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    monkeypatch.setattr(LocalLag, "_backlog_s", 0.5)
    monkeypatch.setattr(LocalLag, "delay_s", 0.2)
    close_window(world)
    world.apply_output(world.receive(world.open_outbound(B), *map(world.record, PEERS)))
    suspect(world, A, failure=TIMED_OUT)
    world.apply_output(world.tick(0))
    world.run(50)
    assert A not in world.blacklisted()
    world.run(25)
    assert A in world.blacklisted()


def test_a_probe_waits_at_most_a_minute_however_much_the_node_lags(world, monkeypatch):
    monkeypatch.setattr(LocalLag, "_backlog_s", 1000.0)
    close_window(world)
    suspect(world, A)
    world.run(59.9)
    assert list_probed(world) == []
    world.run(0.2)
    assert list_probed(world) == [A]


def test_a_probe_on_behalf_of_a_peer_waits_for_the_window_too(world):
    stream, _ = world.open_inbound(B)
    close_window(world)
    world.apply_output(world.receive(stream, encode_suspect(A, [b"1"])))
    world.run(ALLOWANCE_S / 2)
    assert list_probed(world) == []
    world.run(ALLOWANCE_S / 2)
    assert list_probed(world) == [A]


def test_only_the_first_probe_of_a_stopped_process_waits(world):
    close_window(world)
    suspect(world, A, failure=REFUSED)
    world.run(ALLOWANCE_S / 2 + 2.1)
    assert world.blacklisted() == {A: "refused"}


def test_usual_stalls_do_not_extend_the_wait_of_a_due_probe(world):
    close_window(world)
    suspect(world, A)
    for _ in range(7):
        stall(world, 1.5)
    assert list_probed(world) == [A]


@pytest.mark.parametrize("afterwards", ["a failed dial", "a stall"])
def test_a_closed_stream_stays_first_after(world, afterwards):
    stream = world.open_outbound(A)
    close_window(world, for_s=5)
    suspect(world, B)
    world.run(0.2)
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    if afterwards == "a stall":
        stall(world, 1.5)
    else:
        suspect(world, A)
    world.run(6)
    assert list_probed(world) == [A, B]


def test_the_second_probe_after_a_closed_stream_overtakes_other_first_probes(world):
    world.failing[A] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(world.open_outbound(A), world.now))
    world.run(0.2)
    close_window(world, for_s=5)
    suspect(world, B)
    world.run(8)
    assert list_probed(world) == [A, A, B]


def find_death(world):
    (death,) = (event for _, event in world.events if isinstance(event, MemberBlacklisted))
    return death


@pytest.mark.parametrize("has_stalled", [False, True])
@pytest.mark.parametrize(
    ("failure", "backlog_s", "used_s"),
    [(TIMED_OUT, 20, 20), (NO_CONNECTION, 8, 8), (REFUSED, 20, 0), (TIMED_OUT, 0, 0)],
)
def test_a_death_tells_the_whole_time_of_the_suspicion_and_the_allowance_in_it(
    world, monkeypatch, failure, backlog_s, used_s, has_stalled
):
    monkeypatch.setattr(LocalLag, "_backlog_s", backlog_s)
    began = world.mono
    suspect(world, A, failure=failure)
    world.run(1)
    if has_stalled:
        stall(world, 1.5)
    world.run(60)
    death = find_death(world)
    assert death.suspected_s == pytest.approx(world.death_time(A) - began, abs=0.001)
    assert death.allowance_s == used_s < death.suspected_s


def test_a_legacy_peer_gets_no_allowance(monkeypatch):
    world = NodeHarness()
    world.admit_legacy(A)
    monkeypatch.setattr(LocalLag, "_backlog_s", ALLOWANCE_S)
    world.apply_output(world.lose(A, TIMED_OUT))
    assert find_death(world).allowance_s == 0
