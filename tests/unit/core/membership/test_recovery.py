"""Evidence that a node is back ends its back-off, at a rate that a malicious member cannot raise."""

import pytest

from gossip.core import events as ev
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.wire.address import Address
from tests.support.core.harness import (
    OUTSIDER,
    TIMED_OUT,
    A,
    B,
    NodeHarness,
    events_of_type,
    requested_peers,
    requests_by_peer,
)

BASE_S = 10


def with_member_b():
    world = NodeHarness(streams={"dialled": 0}, gossip={"interval_s": 1.0})
    world.admit(B)
    return world


def run_rounds(world, rounds, listed=(), pushed=()):
    """Let B list records in its reply to each round's pull, and push others. All other requests are refused.

    Return the rounds in which such a request began.
    """
    stream = world.open_outbound(B) if pushed else 0
    probed = []
    for number in range(rounds):
        outs = [world.tick(1.0), world.receive(stream, *pushed)]
        while outs:
            out = outs.pop()
            world.events += [(world.mono, event) for event in out.events]
            for peer in requested_peers(out.effects):
                outs.append(world.reply(B, world.record(B), *listed) if peer == B else world.fail(peer))
                probed += [number] * (peer != B)
    return probed


def test_a_candidate_that_a_rounds_pull_lists_is_probed_every_blacklist_base_s_and_reported_once():
    world = with_member_b()
    assert run_rounds(world, 35, listed=[world.record(OUTSIDER)]) == [0, 10, 20, 30]
    reports = [
        type(event)
        for _, event in world.events
        if isinstance(event, ev.CandidateDiscovered | ev.CandidateRefused)
    ]
    assert reports == [ev.CandidateDiscovered, ev.CandidateRefused]


def test_a_record_that_a_peer_pushes_ends_no_back_off():
    world = with_member_b()
    assert run_rounds(world, 35, pushed=[world.record(OUTSIDER)]) == [0]


@pytest.mark.parametrize(("how", "is_probed"), [("listed", True), ("pushed", False)])
def test_only_a_listed_record_ends_the_back_off_of_a_network(how, is_probed):
    world = with_member_b()
    for _ in range(20):
        world.node.membership.candidates.count_miss(OUTSIDER, world.mono)
    world.mono += BASE_S
    assert run_rounds(world, 1, **{how: [world.record(OUTSIDER)]}) == [0] * is_probed


@pytest.mark.parametrize("listed_first", [False, True])
def test_a_waiting_probe_is_listed_if_any_of_its_reports_was(listed_first):
    queue = NodeHarness().node.membership.probe_queue
    for is_listed in (listed_first, not listed_first):
        queue.add(PendingProbe(OUTSIDER, B, ProbeReason.CANDIDATE, 0.0, is_listed=is_listed))
    assert [probe.is_listed for probe in queue.take_for(OUTSIDER)] == [True]


def test_an_unsigned_entry_ends_no_back_off():
    world = with_member_b()
    assert len(run_rounds(world, 35, listed=[world.entry(OUTSIDER)])) == 1


def test_a_record_in_the_reply_to_another_request_ends_no_back_off():
    """A peer can cause such a request whenever it likes."""
    world = with_member_b()
    record = world.record(OUTSIDER)
    run_rounds(world, 1, listed=[record])
    world.mono += 2 * BASE_S
    world.node.handle_dial_failure(B, world.now)
    assert requested_peers(world.reply(B, world.record(B), record).effects) == []


def test_listing_many_ports_of_a_victim_gains_one_probe_per_blacklist_base_s():
    world = with_member_b()
    records = [world.record(Address(OUTSIDER.host, port)) for port in range(1, 21)]
    probed = run_rounds(world, 65, listed=records)
    assert 1 <= sum(number > 35 for number in probed) <= 3  # by then, ordinary back-off is longer


@pytest.mark.parametrize(("how", "retries"), [("listed", [9, 19, 29]), ("pushed", [])])
def test_a_member_that_left_and_returned_is_retried_while_a_rounds_pull_lists_it(how, retries):
    world = NodeHarness(streams={"dialled": 0}, gossip={"interval_s": 1.0})
    world.admit(A, B)
    stream, _ = world.open_inbound(B)
    world.receive(stream, world.record(A, age_s=1, leaving=True))
    back = world.record(A, age_s=0)
    assert requested_peers(world.receive(stream, back).effects) == [A]
    world.fail(A)
    world.node.handle_stream_end(stream, world.now)
    world.reply(B, world.record(B))
    world.node.membership.tombstones._set_retry_time(world.node.membership.tombstones.get(A), 1e9)
    assert run_rounds(world, 35, **{how: [back]}) == retries


@pytest.mark.parametrize(
    ("is_seed", "status", "is_steady"),
    [(True, "dead", True), (True, "left", True), (False, "left", False), (True, "misbehaving", False)],
)
def test_a_seed_is_retried_about_every_blacklist_base_s_unless_it_is_banned(is_seed, status, is_steady):
    world = NodeHarness(streams={"dialled": 0}, blacklist={"strikes_to_blacklist": 1})
    world.admit(A, B)
    world.node.handle_join([A] * is_seed, world.now)
    world.reply_to_all()
    if status == "dead":
        world.lose(A)
    else:
        line = world.record(A, age_s=0, leaving=True) if status == "left" else world.forged_record(B)
        world.receive(world.open_inbound(A)[0], line)
    tombstones = world.node.membership.tombstones
    delays = [
        tombstones.handle_retry_failure(A, tombstones.get(A).retry_at, cycle_s=600.0) for _ in range(20)
    ]
    assert (max(delays) <= 1.5 * BASE_S) is is_steady
    assert min(delays) >= 0.5 * BASE_S


@pytest.mark.parametrize(("rtt_s", "timeout_s"), [(0.001, 2.0), (0.25, 2.0), (0.5, 4.0), (1.0, 5.0)])
def test_the_timeout_of_a_scheduled_retry_follows_the_distance_before_the_death(rtt_s, timeout_s):
    world = NodeHarness(streams={"dialled": 0})
    world.admit_distant(A, rtt_s)
    for _ in range(10):  # displace its own samples, which leaves only the minimum
        world.admit(B)
    world.lose(A, TIMED_OUT)
    assert requests_by_peer(world.wake_after(BASE_S))[A].timeout_s == pytest.approx(timeout_s)


def test_a_retry_gets_pull_timeout_s_if_the_distance_is_unknown():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    world.lose(A)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    assert requests_by_peer(world.wake_after(BASE_S))[A].timeout_s == 5.0


def test_an_early_retry_gets_pull_timeout_s_because_the_route_may_be_longer():
    world = with_member_b()
    world.admit(A)
    world.lose(A)
    record = world.record(A, age_s=0)
    assert requests_by_peer(world.receive(world.open_inbound(B)[0], record))[A].timeout_s == 5.0
    assert events_of_type(world.reply(A, record), ev.MemberRejoined)
