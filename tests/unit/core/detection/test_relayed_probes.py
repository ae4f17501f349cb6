"""A relay without a stream to the target probes it directly, within a budget."""

import pytest

from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_suspect, is_relayed_probe, parse_nonces
from tests.support.core.harness import (
    A,
    B,
    C,
    D,
    NodeHarness,
    nth_address,
    requests_by_peer,
    sent_lines,
)


def relay_with(*members):
    """Return a node and a stream from B. It is inbound, so B's accusations cause no probes of their own."""
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B, C, *members)
    return world, world.open_inbound(B)[0]


def is_relayed(world, stream, target=A, nonces=(b"17",)):
    """Ask for an indirect probe, let the target answer any direct one, and return whether there was one."""
    world.receive(stream, encode_suspect(target, nonces))
    probe = requests_by_peer(world.wake_after(0.25)).get(target)
    if probe is not None:
        ack = world.ack(target, nonces=parse_nonces(probe.payload))
        assert ack in sent_lines(world.reply(target, world.record(target), ack))[stream]
    return probe is not None


def test_a_prober_gets_six_probes_of_each_target_at_once():
    world, stream = relay_with()
    for target in (A, C):
        assert [is_relayed(world, stream, target) for _ in range(7)] == [True] * 6 + [False]


@pytest.mark.parametrize("has_open_request", [False, True])
def test_a_relay_that_gets_no_reply_asks_its_own_relays_as_soon_as_any_prober(has_open_request):
    world, stream = relay_with()
    if has_open_request:
        world.node.connect(A, world.now)
    world.receive(stream, encode_suspect(A, [b"17"]))
    assert not sent_lines(world.wake_after(0.25))
    (line,) = sent_lines(world.wake_after(0.16))[stream]
    assert line.startswith(encode_suspect(A))


def test_a_stranger_cannot_turn_a_slow_request_into_an_accusation():
    world, _ = relay_with()
    stream, _ = world.open_inbound(D)
    world.node.connect(A, world.now)
    world.receive(stream, encode_suspect(A, [b"17"]))
    assert not any(sent_lines(world.wake_after(0.25)) for _ in range(4))


def test_a_host_has_one_budget_for_all_targets_together():
    targets = [nth_address(number) for number in range(50)]
    world, stream = relay_with(*targets)
    began = world.mono
    probes = 0
    for group in [targets[first : first + 10] for first in range(0, 50, 10)] * 6:
        outs = [
            world.receive(stream, *(encode_suspect(each, [b"17"]) for each in group)),
            world.wake_after(0.25),
        ]
        for target in [target for out in outs for target in requests_by_peer(out)]:
            world.reply(target, world.record(target), world.ack(target, nonces=[b"17"]))
            probes += 1
    assert 256 <= probes <= 256 + 2 * (world.mono - began) < 50 * 6


def test_members_on_one_host_share_a_budget():
    same_host = Address(B.host, 5002)
    world, stream = relay_with(same_host, D)
    others = [world.open_inbound(peer)[0] for peer in (same_host, D)]
    assert all(is_relayed(world, stream) for _ in range(6))
    assert [is_relayed(world, other) for other in others] == [False, True]


@pytest.mark.parametrize(("members", "refill_s"), [(3, 30), (50, 50)])
@pytest.mark.parametrize(("early_s", "has_token"), [(0.125, False), (0, True)])
def test_the_budget_refills_more_slowly_in_a_large_cluster(members, refill_s, early_s, has_token):
    world, stream = relay_with(*map(nth_address, range(members - 3)))
    began = world.mono
    assert all(is_relayed(world, stream) for _ in range(6))
    world.wake_after(began + refill_s - early_s - world.mono)
    assert is_relayed(world, stream) is has_token


def test_a_line_without_a_nonce_gets_no_probe_and_pays_for_none():
    world, stream = relay_with()
    assert not is_relayed(world, stream, nonces=())
    assert not is_relayed(world, world.open_inbound(D)[0])


def test_an_unauthenticated_stream_gets_no_probe():
    world, _ = relay_with()
    stream, _ = world.open_inbound(D)
    assert not is_relayed(world, stream)


def test_a_legacy_peer_is_not_probed_for_an_ack():
    world, stream = relay_with()
    world.admit_legacy(D)
    assert not is_relayed(world, stream, D)


@pytest.mark.parametrize("has_acked", [False, True])
def test_a_relay_whose_own_probes_fail_leaves_the_nonce_to_their_schedule(has_acked):
    world, stream = relay_with()
    world.node.handle_dial_failure(A, world.now)
    world.fail(A)
    if has_acked:
        world.receive(stream, world.ack(A))
        world.mono += 1.25
    assert not is_relayed(world, stream)
    assert world.node._indirect_probes.next_due() == float("inf")


def test_a_relay_leaves_half_of_its_slots_free_and_probes_when_there_is_room():
    world, stream = relay_with()
    busy = [nth_address(number) for number in range(world.settings.attention.max_open_pulls // 2)]
    for address in busy:
        world.node.connect(address, world.now)
    assert not is_relayed(world, stream)
    world.fail(busy[0])
    assert A in requests_by_peer(world.wake_after(0.25))


def test_a_nonce_that_missed_the_probe_in_flight_gets_the_next():
    world, stream = relay_with()
    world.node.handle_dial_failure(A, world.now)
    world.receive(stream, encode_suspect(A, [b"17"]))
    world.reply(A, world.record(A), world.ack(A, nonces=[]))
    assert parse_nonces(requests_by_peer(world.wake_after(0.25))[A].payload) == (b"17",)


def test_a_relay_with_a_stream_marks_its_line_so_that_it_accuses_nobody():
    world, stream = relay_with()
    to_a = world.open_outbound(A)
    (line,) = sent_lines(world.receive(stream, encode_suspect(A, [b"17"])))[to_a]
    assert is_relayed_probe(line)


def test_a_relay_sends_no_probe_to_a_member_that_is_shedding():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    world.node.membership.detector.congestion.excuse_shed(A, world.mono, world.mono, max_per_host=1)
    assert not is_relayed(world, world.open_inbound(B)[0])


def test_members_in_one_ipv6_subnet_have_their_own_budgets():
    liar, honest = Address("fd00::1", 5001), Address("fd00::2", 5001)
    world, _ = relay_with(liar, honest)
    from_liar = world.open_inbound(liar)[0]
    assert [is_relayed(world, from_liar) for _ in range(7)] == [True] * 6 + [False]
    world.node.handle_stream_end(from_liar, world.now)
    assert is_relayed(world, world.open_inbound(honest)[0])
