"""Tombstones and their retries, and what creates and removes them (PROTOCOL.md, section 4)."""

from itertools import pairwise
from random import Random

import pytest

from gossip.common.presentation.member_text import describe_condition
from gossip.core import events as ev
from gossip.core.effects import Output, Timer
from gossip.core.events import RequestPurpose
from gossip.core.membership.tombstones import Tombstones
from gossip.core.peers import Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import MemberState, PeerProtocol
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import encode_pull, encode_suspect
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    NO_CONNECTION,
    REFUSED,
    TIMED_OUT,
    WALL,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    indirect_probe_targets,
    make_settings,
    nth_address,
    request_purposes,
    requested_peers,
    schedules,
    secret_of,
)

ENTRY = Entry(A, WALL, 3)
BASE_S, MAX_S = 10.0, 600.0


def blacklist(size_max: int = 100, seed: int = 1) -> Tombstones:
    settings = make_settings(blacklist={"forget_after_s": 1000.0}, gossip={"max_members": size_max})
    return Tombstones(LiveSettings(settings), Random(seed))


def add_dead(listed, address, since, record=None, cycle_s=0.0):
    """Add the tombstone of a dead member, and return the delay until its first retry."""
    protocol = PeerProtocol.LEGACY if record is None else PeerProtocol.NATIVE
    tombstone = Tombstone(address, MemberState.DEAD, protocol, "timeout", since, ENTRY, record)
    listed.add(tombstone)
    return listed.schedule_retry(tombstone, since, cycle_s)


def test_the_back_off_doubles_from_base_to_max_with_jitter_of_a_quarter() -> None:
    factors = set()
    for seed in range(50):
        listed = blacklist(seed=seed)
        delays = [add_dead(listed, A, 0.0)]
        delays += [listed.handle_retry_failure(A, number * MAX_S * 2) for number in range(1, 10)]
        for retries, delay in enumerate(delays):
            factor = delay / min(BASE_S * 2**retries, MAX_S)
            assert 0.75 <= factor <= 1.25
            factors.add(factor)
    assert max(factors) - min(factors) > 0.45


def test_the_back_off_bears_any_number_of_retries() -> None:
    listed = blacklist()
    add_dead(listed, A, 0.0)
    assert all(
        listed.handle_retry_failure(A, number * MAX_S * 2) <= 1.25 * MAX_S for number in range(1, 2000)
    )


def test_a_retry_is_due_when_its_delay_is_over() -> None:
    listed = blacklist()
    delay = add_dead(listed, A, 100.0)
    assert listed.due_retries(100.0 + delay - 0.01) == []
    assert listed.due_retries(100.0 + delay) == [A]
    again = listed.handle_retry_failure(A, 200.0)
    assert listed.due_retries(200.0 + again - 0.01) == []
    assert listed.due_retries(200.0 + again) == [A]


def test_an_early_retry_puts_off_the_next_early_one_only() -> None:
    listed = blacklist()
    due = add_dead(listed, A, 0.0)
    tombstone = listed.get(A)
    assert tombstone is not None
    listed.mark_retry_started(A, 1.0)
    assert tombstone.early_retry_from == 1.0 + BASE_S
    assert (listed.handle_retry_failure(A, 2.0), tombstone.retries, tombstone.retry_at) == (due - 2.0, 0, due)
    listed.mark_retry_started(A, due)
    assert tombstone.early_retry_from == 1.0 + BASE_S
    assert listed.handle_retry_failure(A, due) > BASE_S


def test_old_tombstones_expire() -> None:
    listed = blacklist()
    add_dead(listed, A, 0.0)
    listed.handle_retry_failure(A, 900.0)  # a retry does not renew it
    assert listed.find_expired(999.9) == []
    assert listed.find_expired(1000.0) == [A]


def test_beyond_the_bound_the_oldest_is_forgotten() -> None:
    listed = blacklist(size_max=3)
    for number in range(5):
        add_dead(listed, nth_address(number), float(number))
    assert listed.find_expired(10.0) == [nth_address(0), nth_address(1)]


@pytest.mark.parametrize(("retained", "forgotten"), [(2, [2, 3]), (3, [0, 1])])
def test_hosts_that_a_fallback_check_lists_may_keep_half_of_the_bound(retained, forgotten) -> None:
    listed = blacklist(size_max=4)
    listed.retained = {*map(nth_address, range(retained))}
    for number in range(6):
        add_dead(listed, nth_address(number), float(number))
    assert listed.find_expired(10.0) == [*map(nth_address, forgotten)]


def test_a_block_is_permanent_and_outside_the_bound() -> None:
    listed = blacklist(size_max=1)
    listed.add(Tombstone(A, MemberState.BLOCKED, PeerProtocol.LEGACY, "blocked", 0.0, ENTRY, None))
    add_dead(listed, B, 0.0)
    assert listed.due_retries(1e9) == [B]
    assert listed.find_expired(1.0) == []
    assert listed.find_expired(1e9) == [B]
    assert listed.is_blocked(A)
    listed.remove(A)
    assert not listed.is_blocked(A)


# Creating and removing tombstones.


def fail_rounds(world: NodeHarness, peer: Address, times: int) -> list[Output]:
    """Make `times` pulls from `peer` fail, one a round."""
    outs = []
    while len(outs) < times:
        opened = requested_peers(world.tick().effects)
        outs += [world.fail(who) for who in opened if who == peer]
    return outs


def blacklisted_world() -> NodeHarness:
    world = NodeHarness()
    world.admit_legacy(A)
    fail_rounds(world, A, 5)
    return world


def test_a_cleared_suspicion_is_reported_once() -> None:
    world = NodeHarness()
    entry = world.admit_legacy(A)[0]
    fail_rounds(world, A, 2)
    outs = [world.connect_and_reply(A, entry) for _ in range(2)]
    assert events_of_type(outs[0], ev.SuspicionCleared) == [ev.SuspicionCleared(A)]
    assert not events_of_type(outs[1], ev.SuspicionCleared)


def test_failed_pulls_make_a_suspect_and_at_the_configured_count_a_blacklisted_node() -> None:
    world = NodeHarness(blacklist={"failures_to_blacklist": 3})
    world.admit_legacy(A)
    first, second, third = fail_rounds(world, A, 3)
    assert first.events[1:] == [ev.MemberSuspected(A, 1)]
    assert second.events[1:] == [ev.MemberSuspected(A, 2)]
    (banned,) = events_of_type(third, ev.MemberBlacklisted)
    assert isinstance(banned, ev.MemberBlacklisted)
    assert (banned.member, banned.reason) == (A, "refused")
    assert world.blacklisted() == {A: "refused"}
    assert world.accepted_records() == {}


def test_a_suspect_is_probed_soon_and_a_reply_clears_it() -> None:
    world = NodeHarness(blacklist={"failures_to_blacklist": 2}, streams={"dialled": 0})
    (entry,) = world.admit_legacy(A)
    world.tick()
    (wake,) = (each.at for each in schedules(world.fail(A)) if each.timer is Timer.WAKE)
    assert world.mono + 1.0 < wake < world.mono + 3.0
    assert request_purposes(world.wake_after(wake - world.mono)) == [(A, RequestPurpose.PROBE)]
    world.reply(A, entry)
    fail_rounds(world, A, 1)
    assert world.blacklisted() == {}


def test_a_node_with_a_tombstone_is_neither_selected_nor_a_candidate() -> None:
    world = blacklisted_world()
    (b,) = world.admit_legacy(B)
    stale = world.entry(A, age_s=500)
    for _ in range(2):
        assert requested_peers(world.tick().effects) == [B]
        assert request_purposes(world.reply(B, b, stale)) == []
    assert A not in world.accepted_records()


def test_a_dead_node_is_retried_after_its_back_off_and_rejoins_when_it_replies() -> None:
    world = blacklisted_world()
    (view,) = world.node.views.tombstones(world.now)
    assert view.retry_in_s is not None
    assert requested_peers(world.tick(view.retry_in_s - 0.1).effects) == []
    assert (A, RequestPurpose.RETRY) in request_purposes(world.tick(0.2))
    record = world.entry(A, state=4, age_s=0)
    (event,) = world.reply(A, record).events[1:]
    assert isinstance(event, ev.MemberRejoined)
    assert (event.member, event.state) == (A, 4)
    assert world.accepted_records() == {A: record}
    assert world.blacklisted() == {}


def test_a_retry_that_became_due_again_while_one_was_under_way_waits_for_the_new_back_off() -> None:
    world = blacklisted_world()
    assert (A, RequestPurpose.RETRY) in request_purposes(world.tick(60.0))
    assert requested_peers(world.tick().effects) == []
    assert requested_peers(world.fail(A).effects) == []
    assert requested_peers(world.tick().effects) == []


@pytest.mark.parametrize("own_entry", [None, "another's"])
def test_a_retry_without_an_own_entry_fails_like_one_without_an_answer(own_entry: str | None) -> None:
    world = blacklisted_world()
    world.tick(100.0)
    out = world.reply(A, *([world.entry(C)] if own_entry else []))
    assert [type(event) for event in out.events] == [ev.PullFinished, ev.RetryFailed]
    (view,) = world.node.views.tombstones(world.now)
    assert view.retries == 1
    assert view.retry_in_s is not None and view.retry_in_s >= 0.75 * 2 * BASE_S


def test_a_hint_about_a_dead_node_earns_one_early_retry() -> None:
    world = blacklisted_world()
    (b,) = world.admit_legacy(B)
    out = world.connect_and_reply(B, b, world.entry(A, age_s=0))
    assert request_purposes(out) == [(A, RequestPurpose.RETRY)]
    world.fail(A)
    assert request_purposes(world.connect_and_reply(B, b, world.entry(A, age_s=-20))) == []


def test_false_hints_neither_postpone_nor_multiply_retries() -> None:
    """Otherwise one attacker could hide a member's return for minutes, or aim all nodes at its address."""
    world = NodeHarness()
    world.admit(A, B)
    liar = world.open_outbound(B)
    world.lose(A)
    retried, began = [], world.mono
    while world.mono < began + 150.0:
        lie = world.record(A, age_s=0, secret=secret_of(B))
        for out in (world.receive(liar, lie), world.tick(0.5)):
            for peer in requested_peers(out.effects):
                if peer == A:
                    retried.append(world.mono - began)
                    world.fail(A)
                else:
                    world.reply(peer, *world.in_sync_reply)
    (view,) = world.node.views.tombstones(world.now)
    assert 50 <= view.retries <= 110  # two nodes try it three times in six seconds
    assert len(retried) <= 150 / BASE_S + 1 + view.retries


def test_a_hint_about_a_lost_member_that_comes_too_early_is_deferred() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    liar, honest = world.open_outbound(B), world.open_outbound(C)
    world.lose(A)
    assert requested_peers(world.receive(liar, world.record(A, age_s=0, secret=secret_of(B))).effects) == [A]
    world.mono += 0.1
    world.receive(honest, world.record(A, age_s=0))  # while the request is open
    world.fail(A)
    world.node.membership.tombstones.get(A).retry_at = 1e9
    assert A not in requested_peers(world.wake_after(BASE_S - 1.0).effects)
    assert A in requested_peers(world.wake_after(1.0).effects)


def test_retries_of_lost_members_are_paced_across_the_cluster() -> None:
    """However many are lost, the node retries one per second. The latest losses get half of the retries."""
    listed, many = blacklist(size_max=1000), 300
    record = NodeHarness().record(A)
    for number in range(many):
        add_dead(listed, nth_address(number), 0.0, record, cycle_s=30.0)
    last = [add_dead(listed, nth_address(many + number), 500.0, record, cycle_s=30.0) for number in range(3)]
    assert all(3.0 <= delay <= 15.0 for delay in last)
    old = [listed.handle_retry_failure(nth_address(number), 1000.0, cycle_s=30.0) for number in range(many)]
    assert all(0.5 * many <= delay <= 1.5 * (many + 3) for delay in old)


def test_a_large_cluster_retries_a_lost_member_from_the_start():
    """Each of 100 nodes retries only every 100 s, and all of them have lost the member together."""
    record = NodeHarness().record(A)
    first = sorted(add_dead(blacklist(seed=seed), A, 0.0, record, cycle_s=300.0) for seed in range(100))
    assert first[0] < 10.0
    assert max(later - earlier for earlier, later in pairwise(first)) < 15.0


@pytest.mark.parametrize("is_shed", [False, True])
def test_a_failed_retry_is_followed_by_an_indirect_probe_unless_it_was_shed(is_shed):
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.lose(A, TIMED_OUT)
    world.node.connect(A, world.now)
    out = world.fail(A, RequestFailure("timeout", is_shed=is_shed))
    assert indirect_probe_targets(out) == ({} if is_shed else {to_b: [A]})


def test_a_command_to_connect_blacklists_who_cannot_be_reached_at_once() -> None:
    world = NodeHarness()
    assert request_purposes(world.node.connect(A, world.now)) == [(A, RequestPurpose.USER)]
    world.fail(A, RequestFailure("timeout"))
    assert world.blacklisted() == {A: "timeout"}


def test_a_command_to_connect_takes_over_the_pull_under_way() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    world.tick()
    assert world.node.connect(A, world.now) == Output()
    assert world.fail(A).finished.purpose is RequestPurpose.USER


@pytest.mark.parametrize("admit", [NodeHarness.admit, NodeHarness.admit_legacy])
@pytest.mark.parametrize("reason", ["refused", "timeout"])
def test_a_failed_command_to_connect_only_makes_a_member_suspect(admit, reason: str) -> None:
    world = NodeHarness()
    admit(world, A)
    world.node.connect(A, world.now)
    assert ev.MemberSuspected(A, 1) in world.fail(A, RequestFailure(reason)).events
    assert world.blacklisted() == {}


@pytest.mark.parametrize("purpose", ["round", "user"])
def test_local_failures_count_for_nothing(purpose: str) -> None:
    world = NodeHarness(blacklist={"failures_to_blacklist": 1})
    world.admit_legacy(A)
    if purpose == "round":
        world.tick()
    else:
        world.node.connect(A, world.now)
    out = world.fail(A, RequestFailure("no_descriptors", is_local=True))
    assert [type(event) for event in out.events] == [ev.PullFailed]
    assert getattr(out.events[0], "failures", None) == 0
    assert world.blacklisted() == {}


def test_a_failed_join_counts_for_nothing() -> None:
    world = NodeHarness(node={"join": ("seed",)})
    assert request_purposes(world.node.handle_join([A], world.now)) == [(A, RequestPurpose.JOIN)]
    assert [type(event) for event in world.fail(A).events] == [ev.PullFailed, ev.JoinFailed]
    assert request_purposes(world.node.handle_join([A], world.now)) == [(A, RequestPurpose.JOIN)]


def test_block_removes_a_member_and_its_late_answer_is_ignored() -> None:
    world = NodeHarness()
    (record,) = world.admit_legacy(A)
    world.tick()
    assert world.node.block(A, world.now).events == [ev.MemberBlocked(A)]
    assert world.node.block(A, world.now).events == []
    out = world.reply(A, record, world.entry(C))
    assert ([type(event) for event in out.events], out.effects) == ([ev.PullFinished], [])
    assert world.accepted_records() == {}
    with pytest.raises(ValueError, match="blocked"):
        world.node.connect(A, world.now)


def test_block_ignores_a_late_failure_and_outlasts_every_retry() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    world.tick()
    world.node.block(A, world.now)
    assert [type(event) for event in world.fail(A).events] == [ev.PullFailed]
    assert requested_peers(world.tick(10**7).effects) == []
    assert world.blacklisted() == {A: "blocked"}


def test_a_suspect_that_is_blocked_is_no_suspect_any_more() -> None:
    world, line = NodeHarness(), encode_suspect(A)
    world.admit(A)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    world.fail(A, TIMED_OUT)
    request = encode_pull([0] * 64, [])
    answer = world.node.reply_to(B.host, request, world.now)
    assert isinstance(answer, bytes) and line in answer
    world.node.block(A, world.now)
    answer = world.node.reply_to(B.host, request, world.now)
    assert isinstance(answer, bytes) and line not in answer


def test_unblock_lets_a_node_be_asked_and_admitted_again() -> None:
    world = NodeHarness()
    world.node.block(A, world.now)
    out = world.node.unblock(A, world.now)
    assert (out.events, request_purposes(out)) == ([ev.MemberUnblocked(A)], [(A, RequestPurpose.PROBE)])
    assert world.node.unblock(A, world.now).events == []
    world.reply(A, world.entry(A))
    assert set(world.accepted_records()) == {A}


def test_hearsay_does_not_resurrect_an_expired_tombstone() -> None:
    world = NodeHarness(blacklist={"forget_after_s": 60.0})
    world.admit_legacy(A, B)
    world.lose(A)
    assert ev.MemberForgotten(A) in world.tick(61.0).events
    out = world.connect_and_reply(B, world.entry(B, age_s=0), world.entry(A, age_s=0))
    assert request_purposes(out) == [(A, RequestPurpose.PROBE)]
    world.fail(A)
    assert set(world.accepted_records()) == {B}


@pytest.mark.parametrize(
    ("failures", "meaning"),
    [
        ([TIMED_OUT], "the host is up, and gossipd is frozen or hung."),
        ([TIMED_OUT, TIMED_OUT], "the host is up, and gossipd is frozen or hung."),
        ([NO_CONNECTION], "the host or its network is down."),
        ([NO_CONNECTION, NO_CONNECTION], "the host or its network is down."),
        ([NO_CONNECTION, TIMED_OUT], "the host is up, and gossipd is frozen or hung."),
        ([REFUSED, NO_CONNECTION], "the host or its network is down."),
        ([TIMED_OUT, REFUSED], "the host is up, but gossipd is not running."),
        ([TIMED_OUT, NO_CONNECTION, NO_CONNECTION], "is down, or gossipd is hung."),  # its queue may be full
    ],
)
def test_a_hung_process_is_told_from_a_lost_host(failures: list[RequestFailure], meaning: str) -> None:
    world = NodeHarness()
    world.admit(A, B)
    world.lose(A, failures[0])
    for failure in failures[1:]:
        world.node.connect(A, world.now)
        world.fail(A, failure)
    view = world.node.views.tombstone(A, world.now)
    assert view is not None and describe_condition(view).meaning.endswith(meaning)
