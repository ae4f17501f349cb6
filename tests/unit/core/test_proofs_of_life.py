"""An ack and a refutation have the same effect: the suspicion is settled, and one recheck remains."""

from itertools import pairwise
from math import inf

import pytest
from msgspec.structs import replace

from gossip.common.presentation.member_text import format_history_entry
from gossip.core import events as ev
from gossip.core.effects import CancelRequest
from gossip.core.states import MemberState
from gossip.core.views.history import History
from gossip.core.wire.messages import SAME, encode_ask, encode_suspect, parse_nonces
from tests.support.core.harness import (
    NO_CONNECTION,
    REFUSED,
    TIMED_OUT,
    A,
    B,
    NodeHarness,
    dialled_peers,
    events_of_type,
    requests_by_peer,
    sent_lines,
)

BOTH_PROOFS = pytest.mark.parametrize("proof", ["ack", "refutation"])
STEP_S = 0.125


class Prober(NodeHarness):
    """A node with a stream to B. Its first probe of A has just failed."""

    def __init__(self, failure=NO_CONNECTION, seed=1):
        super().__init__(seed, streams={"dialled": 0})
        self.admit(B)
        self.connect_and_reply(A, self.record(A), self.uptime())
        self.relay = self.open_outbound(B)
        self.node.handle_dial_failure(A, self.now)
        self.fail(A, failure)

    def prove(self, proof):
        self.mono += STEP_S
        return self.receive(self.relay, getattr(self, proof)(A))

    def await_probe(self):
        """Let time pass until the node probes A, and return the request."""
        self.mono = max(self.mono, self.node.membership.detector.next_due())
        return requests_by_peer(self.wake_after(0))[A]

    def is_accusation_accepted(self):
        return bool(events_of_type(self.receive(self.relay, encode_suspect(A)), ev.SuspicionReceived))

    @property
    def state(self):
        return self.node.membership.state_of(A)


@BOTH_PROOFS
def test_a_proof_leaves_one_long_recheck_and_a_reply_ends_the_probing(proof):
    world = Prober()
    assert world.prove(proof).events == [ev.SuspicionCleared(A)]
    proved_at = world.mono
    assert world.await_probe().timeout_s == 5.0
    assert 1.6 <= world.mono - proved_at <= 2.4
    world.reply(A, SAME)
    assert A not in world.node.membership.detector


@BOTH_PROOFS
@pytest.mark.parametrize("failure", [NO_CONNECTION, TIMED_OUT])
def test_a_failed_recheck_and_another_proof_make_the_member_unreachable_until_it_replies(proof, failure):
    world = Prober(failure)
    world.prove(proof)
    world.await_probe()
    world.fail(A, failure)
    versions = [world.node.table.changes.revision]
    assert world.prove(proof).events == [ev.MemberUnreachable(A, B)]
    versions.append(world.node.table.changes.revision)
    assert not world.node.views.member(A, world.now).usable
    assert not world.node.membership.detector.is_available(A)
    world.await_probe()
    world.reply(A, SAME)
    assert world.node.views.member(A, world.now).usable
    assert len({*versions, world.node.table.changes.revision}) == 3  # discovery follows each change


def test_a_refutation_does_not_cancel_the_recheck_and_its_failure_still_counts():
    world = Prober(TIMED_OUT)
    world.prove("refutation")
    world.await_probe()
    assert CancelRequest(A) not in world.prove("refutation").effects
    world.fail(A, TIMED_OUT)
    assert world.state is MemberState.UNREACHABLE


def test_further_suspicions_neither_postpone_the_recheck_nor_count_as_one():
    world = Prober()
    world.prove("ack")
    due_at = world.node.membership.detector.next_due()
    world.mono += STEP_S
    assert requests_by_peer(world.node.handle_dial_failure(A, world.now))[A].timeout_s == 0.15
    world.fail(A, NO_CONNECTION)
    world.prove("ack")
    assert (world.state, world.node.membership.detector.next_due()) == (MemberState.ALIVE, due_at)


def test_the_rechecks_of_a_busy_member_are_spread_over_two_grace_periods():
    waits_s = []
    for seed in range(20):
        world = Prober(TIMED_OUT, seed)
        world.prove("refutation")
        waits_s.append(world.node.membership.detector.next_due() - world.mono)
    assert min(waits_s) < 4 and 10 < max(waits_s) <= 12.4


def test_an_unreachable_member_is_rechecked_with_back_off_up_to_a_minute():
    world = Prober()
    times = []
    for _ in range(9):
        world.prove("ack")
        times.append(world.mono)
        world.await_probe()
        world.fail(A, NO_CONNECTION)
    waits_s = [later - earlier - STEP_S for earlier, later in pairwise(times)]
    assert waits_s == pytest.approx([2, 4, 8, 16, 32, 60, 60, 60], rel=0.2)


@pytest.mark.parametrize(("failure", "quiet_s"), [(NO_CONNECTION, 20.0), (TIMED_OUT, 1.25)])
def test_accusations_of_an_unreachable_member_are_ignored_for_longer_if_the_link_is_broken(failure, quiet_s):
    world = Prober(failure)
    for _ in range(6):
        world.prove("ack")
        world.await_probe()
        world.fail(A, failure)
    world.prove("ack")
    world.mono += quiet_s - STEP_S
    assert not world.is_accusation_accepted()
    world.mono += 2 * STEP_S
    assert world.is_accusation_accepted()


@pytest.mark.parametrize(("rechecks", "delay_s"), [(0, 13), (7, 95)], ids=["reachable", "unreachable"])
@pytest.mark.parametrize("seed", range(5))
def test_a_withheld_ack_delays_the_verdict_on_a_lost_host_once(rechecks, delay_s, seed):
    """The bounds of GUARANTEES.md. B delivers the ack at the last moment, and then keeps repeating it."""
    world = Prober(seed=seed)
    for _ in range(rechecks):
        world.prove("ack")
        world.await_probe()
        world.fail(A, NO_CONNECTION)
    withheld = world.ack(A)
    usual_at = world.mono + (15 if rechecks else 5)
    world.mono = usual_at - STEP_S
    world.failing[A] = NO_CONNECTION
    world.node._wake_at = inf
    while A in world.node.table and world.mono < usual_at + 2 * delay_s:
        world.apply_output(world.receive(world.relay, withheld))
        world.run(1.0)
    assert usual_at + 5 < world.death_time(A) <= usual_at + delay_s


def test_accusations_count_again_as_soon_as_a_broken_link_works():
    world = Prober()
    world.prove("ack")
    world.await_probe()
    world.fail(A, NO_CONNECTION)
    world.prove("ack")
    world.await_probe()
    world.reply(A, SAME)
    assert world.is_accusation_accepted()


@BOTH_PROOFS
def test_a_proof_shows_that_no_legacy_peer_has_taken_the_port(proof):
    world = Prober(REFUSED)
    world.prove(proof)
    assert world.await_probe().payload == encode_ask()


def test_a_member_that_only_awaits_its_recheck_is_dialled_and_needs_no_nonce_of_this_node():
    world = Prober(TIMED_OUT)
    world.prove("refutation")
    wanted = replace(world.settings, streams=replace(world.settings.streams, dialled=2))
    world.node._streams._dial_at = 0.0
    assert dialled_peers(world.node.apply_settings(wanted, world.now)) == [A]
    to_a = world.open_inbound(A)[0]
    (relayed,) = sent_lines(world.receive(world.open_inbound(B)[0], encode_suspect(A, [b"17"])))[to_a]
    assert parse_nonces(relayed) == (b"17",)


def test_accusations_of_a_suspect_are_ignored_and_use_no_quota():
    assert not Prober().is_accusation_accepted()


def test_a_failed_probe_confirms_an_accusation_so_that_the_next_is_not_held_back():
    world = Prober()
    for _ in range(2):
        world.connect_and_reply(A, world.record(A))
        assert world.is_accusation_accepted()
        world.await_probe()
        world.fail(A, NO_CONNECTION)


def test_a_local_stall_keeps_the_recheck_and_its_time():
    world = Prober()
    detector = world.node.membership.detector
    world.prove("ack")
    due_at = detector.next_due()
    detector.observe_timer_lag(1.5, world.mono)
    assert detector.next_due() == due_at
    world.await_probe()
    world.fail(A, NO_CONNECTION)
    detector.observe_timer_lag(1.5, world.mono)
    assert not detector.is_reachable(A)


def test_an_ack_of_a_nonce_from_before_the_suspicion_is_no_proof():
    world = Prober()
    withheld = world.ack(A)
    world.connect_and_reply(A, world.record(A))
    world.mono += 1
    world.node.handle_dial_failure(A, world.now)
    world.receive(world.relay, withheld)
    assert world.node.membership.detector.has_open_suspicion(A)


@pytest.mark.parametrize(
    ("proof", "is_overloaded", "is_flapping"),
    [("refutation", False, True), ("refutation", True, False), ("ack", False, False)],
)
def test_a_member_that_keeps_refuting_is_flapping_unless_this_host_is_overloaded(
    proof, is_overloaded, is_flapping
):
    world = Prober()
    for _ in range(5):
        world.connect_and_reply(A, world.record(A))
        world.node.connect(A, world.now)
        world.fail(A, TIMED_OUT)
        for _ in range(5):
            world.mono += 3.0
            world.node.membership.detector.lag.observe(0.2 if is_overloaded else 0.0, world.mono)
        world.prove(proof)
    assert (world.node.views.member(A, world.now).flapping_s is not None) is is_flapping


@pytest.mark.parametrize("has_restarted", [True, False])
def test_an_ack_revives_a_member_that_left_only_after_a_newer_record(has_restarted):
    world = Prober()
    world.receive(world.relay, world.record(A, age_s=1, leaving=True))
    if has_restarted:
        world.receive(world.relay, world.record(A, age_s=0))
    world.node.connect(A, world.now)
    world.mono += STEP_S
    world.fail(A, NO_CONNECTION)
    world.node._indirect_probes.build_indirect_probe(A, world.now)
    world.prove("ack")
    assert world.state is (MemberState.ALIVE if has_restarted else MemberState.LEFT)


def test_the_history_ends_unreachability_with_a_direct_reply():
    world = Prober()
    world.node.follow_hosts(world.now)
    history = History(B, world.node.membership.last_record_of, 0.0)
    for at in (0.0, 10.0, 20.0):
        for event in world.prove("ack").events:
            history.handle_event(event, at)
        world.await_probe()
        world.fail(A, NO_CONNECTION)
    assert [each.kind for each in history] == ["unreachable"]
    world.await_probe()
    for event in world.reply(A, SAME).events:
        history.handle_event(event, 50.0)
    assert [*map(format_history_entry, history)][1:] == ["is reachable again after 40 seconds"]
