"""Churn: what is logged, what pull replies say about departed members, and how often they are retried."""

from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.membership.tombstones import LEFT, Tombstones
from gossip.core.peers import Tombstone
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import MemberState, PeerProtocol
from gossip.core.views.provenance import Provenance
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_pull, encode_suspect
from tests.support.core.harness import (
    REFUSED,
    TIMED_OUT,
    WALL,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    nth_address,
)


def logged(world: NodeHarness, level: str) -> list[str]:
    """Return the names of the events of `world.run` with this level, except for successful pulls."""
    events = (event for _, event in world.events if not isinstance(event, ev.PullFinished))
    return [event.log_name for event in events if ev.get_log_level(event) == level]


def started() -> tuple[NodeHarness, int]:
    """Return a running node with the members A and B, and a stream to B."""
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    world.open_inbound(B)
    world.apply_output(world.node.handle_start(world.now))
    return world, world.open_outbound(B)


def test_a_dead_member_causes_warnings_only_when_it_dies() -> None:
    world, _ = started()
    world.failing[A] = REFUSED
    world.run(60.0)
    assert logged(world, "warning") == ["pull_failed", "member_blacklisted"]
    world.events.clear()
    world.run(600.0)
    assert (logged(world, "warning"), logged(world, "info")) == ([], [])
    assert logged(world, "debug").count("retry_failed") > 100
    world.failing[A] = TIMED_OUT  # the host was switched off
    world.run(60.0)
    assert (logged(world, "warning"), logged(world, "info")) == ([], ["pull_failed", "retry_failed"])


def test_a_member_that_left_causes_no_warning() -> None:
    world, stream = started()
    world.failing[A] = REFUSED
    world.apply_output(world.node.handle_stream_end(world.open_outbound(A), world.now))  # a probe is open
    world.apply_output(world.receive(stream, world.record(A, age_s=0, leaving=True)))
    world.run(3600.0)
    assert world.blacklisted() == {A: "left"}
    assert logged(world, "warning") == []


@pytest.mark.parametrize("has_left", [True, False])
def test_a_member_that_is_gone_after_a_restart_causes_a_warning_only_if_it_died(has_left: bool) -> None:
    before, _ = started()
    world = NodeHarness(saved=before.node.snapshot(before.now), streams={"dialled": 0})
    stream, _ = world.open_inbound(B)
    world.failing[A] = REFUSED
    world.apply_output(world.node.handle_dial_failure(A, world.now))
    world.run(1.0)
    if has_left:
        world.apply_output(world.receive(stream, world.record(A, age_s=0, leaving=True)))
    else:
        world.apply_output(
            world.node.handle_stream_lines(world.open_outbound(B), [encode_suspect(A)], world.now)
        )
    world.run(60.0)
    assert logged(world, "warning") == ([] if has_left else ["member_blacklisted"])


def test_a_cluster_name_at_a_departed_members_address_is_reported_once() -> None:
    world, stream = started()
    world.replaced[A] = [b"#cluster blog", world.entry(A)]
    world.apply_output(world.receive(stream, world.record(A, age_s=0, leaving=True)))
    world.run(3600.0)
    assert logged(world, "warning") == ["cluster_mismatch"]


def test_a_seed_that_stays_down_causes_one_warning_per_outage() -> None:
    world = NodeHarness(node={"join": (str(A),)})

    def fail_join() -> str:
        world.tick()
        world.node.handle_join([A], world.now)
        return ev.get_log_level(world.fail(A).finished)

    assert [fail_join() for _ in range(3)] == ["warning", "info", "info"]
    world.connect_and_reply(A)
    assert fail_join() == "warning"


def test_the_only_seed_causes_no_warning_by_leaving_and_one_by_changing_its_cluster() -> None:
    world = NodeHarness(node={"join": (str(A),)}, streams={"dialled": 0})
    world.admit(A)
    world.receive(world.open_outbound(A), world.record(A, age_s=0, leaving=True))

    def keep_joining() -> list[str]:
        for _ in range(5):
            world.apply_output(world.tick(61.0))
            world.run(1.0)
            world.apply_output(world.node.handle_join([A], world.now))
            world.run(1.0)
        return logged(world, "warning")

    world.failing[A] = REFUSED
    assert keep_joining() == []
    world.failing.clear()
    world.replaced[A] = [b"#cluster blog", world.entry(A)]
    assert keep_joining() == ["cluster_mismatch", "join_failed"]


def test_a_blocked_node_that_keeps_dialling_causes_no_warning() -> None:
    world, _ = started()
    world.node.block(A, world.now)
    (refusal,) = world.open_inbound(A)[1].events
    assert (refusal.log_name, ev.get_log_level(refusal)) == ("caller_refused", "info")


def test_a_peer_that_missed_a_leave_gets_the_leave_record_and_no_suspicion() -> None:
    world, stream = started()
    (stale,) = world.admit(C)
    digests = list(world.node.table.digests)
    leave = world.record(C, age_s=0, leaving=True)
    world.receive(stream, leave)
    lines = world.node.reply_to(B.host, encode_pull(digests, []), world.now).splitlines()
    assert leave.line in lines and encode_suspect(C) not in lines

    peer = NodeHarness(own=B)
    peer.connect_and_reply(C, stale)
    peer.connect_and_reply(world.node.local_record.address, *lines)
    assert peer.blacklisted() == {C: "left"}


def test_tombstones_do_not_crowd_suspects_out_of_a_pull_reply() -> None:
    world, _ = started()
    for address in map(nth_address, range(70)):
        world.admit(address)
        world.lose(address)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    world.fail(A)
    lines = world.node.reply_to(B.host, encode_pull([0] * 64, []), world.now).splitlines()
    assert encode_suspect(A) in lines and encode_suspect(nth_address(69)) in lines


def test_long_departed_members_share_their_retries_but_a_seed_keeps_its_own() -> None:
    tombstones = Tombstones(LiveSettings(Settings()), Random(1))
    tombstones.seeds = {A}
    for address in (A, *map(nth_address, range(2000))):
        tombstone = Tombstone(address, MemberState.LEFT, PeerProtocol.LEGACY, LEFT, 0.0, None, None)
        tombstones.add(tombstone)
        tombstones.schedule_retry(tombstone, 0.0)
    retried = []
    for now in range(0, 86_400, 60):
        for address in tombstones.due_retries(now):
            tombstones.handle_retry_failure(address, now)
            retried += [address] if now >= 3600 else []
    assert retried.count(A) > 82_800 / 810
    assert 0.05 < len(retried) / 82_800 < 0.15  # per second


def after_mass_departure() -> tuple[NodeHarness, list[Address]]:
    """Return a node and the members that left it 13 s ago. Most first retries still wait for the budget."""
    world = NodeHarness(streams={"dialled": 0}, attention={"checks_per_round_joining": 4})
    departed = [*map(nth_address, range(100))]
    world.admit(B, *departed)
    stream, _ = world.open_inbound(B)
    world.apply_output(world.node.handle_start(world.now))
    world.run(0.1)
    world.failing = dict.fromkeys(departed, REFUSED)
    world.apply_output(
        world.receive(stream, *(world.record(each, age_s=0, leaving=True) for each in departed))
    )
    world.run(13)
    return world, departed


def test_retries_that_wait_for_the_budget_do_not_wake_the_node() -> None:
    world, _ = after_mass_departure()
    assert sum(isinstance(event, ev.RetryFailed) for _, event in world.events) >= 8
    assert world.wakes < 15


def test_a_member_that_returns_without_its_key_does_not_wait_behind_other_retries() -> None:
    world, departed = after_mass_departure()
    returning = departed[0]
    del world.failing[returning]
    world.replaced[returning] = [world.record(returning, age_s=0, life=1)]
    stream, out = world.open_inbound(returning, life=1)
    world.apply_output(out)
    world.apply_output(world.receive(stream, *world.replaced[returning]))
    world.run(0.5)
    assert returning in world.accepted_records()


def test_a_former_member_that_keeps_dialling_gets_no_retry_for_each_hello() -> None:
    world, departed = after_mass_departure()
    world.requests.clear()
    for _ in range(100):
        world.apply_output(world.open_inbound(departed[0], life=1)[1])
        world.run(0.02)
    assert 1 <= sum(request.peer == departed[0] for _, request in world.requests) < 10


def test_only_the_latest_forgotten_members_keep_their_audit_trail() -> None:
    provenance = Provenance(12, 20_000)
    provenance.observe_events([ev.MemberForgotten(A), ev.MemberAdded(A, 0, WALL, "caller")], WALL)
    provenance.observe_events([ev.MemberForgotten(nth_address(number)) for number in range(500)], WALL)
    assert len(provenance) == 101
    assert provenance.entries_for(A) and provenance.entries_for(nth_address(499))


@pytest.mark.parametrize("life", [0, 1], ids=["same key", "new key"])
def test_an_old_leave_record_removes_a_restarted_member_until_the_first_retry(life: int) -> None:
    """This node missed the leave and the restart, and no honest peer reports the new record."""
    world, stream = started()
    leave = world.record(A, age_s=30, leaving=True)
    world.replaced[A] = [world.record(A, age_s=20, life=life)]
    listed = []
    for _ in range(60):
        world.apply_output(world.receive(stream, leave))
        listed.append(A in world.accepted_records())
        world.run(0.5)
    assert not listed[0]
    assert all(listed[26:])  # after 12.5 s


@pytest.mark.parametrize(
    ("field", "value", "detail"),
    [
        (5, b"%C3%A9" * 11, "the name field has 66 bytes after percent-encoding; the limit is 64"),
        (6, b"k=" + b"v" * 511, "the tags field has 513 bytes after percent-encoding; the limit is 512"),
        (5, "é".encode(), "the record is not ASCII; names and tags must be percent-encoded"),
        (4, b"present", "the record is malformed; `pull --raw` shows it"),
        (5, b"unsigned", "the signature is invalid"),
    ],
)
def test_an_invalid_own_record_is_reported_once(field: int, value: bytes, detail: str) -> None:
    world = NodeHarness()
    record = world.record(A, name="web")
    fields = record.line.split(b" ")
    fields[field] = value
    outs = [world.connect_and_reply(A, record.entry, b" ".join(fields)) for _ in range(2)]
    assert [events_of_type(out, ev.RecordRejected) for out in outs] == [[ev.RecordRejected(A, detail)], []]
    assert world.accepted_records() == {A: record.entry}


def test_another_fault_in_an_own_record_is_reported_too() -> None:
    world = NodeHarness()
    record = world.record(A, name="web")
    for name in (b" unsigned ", " é ".encode()):
        out = world.connect_and_reply(A, record.entry, record.line.replace(b" web ", name))
        assert events_of_type(out, ev.RecordRejected)
