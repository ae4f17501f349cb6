"""Which reports about third nodes cause a probe, and how often."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from tests.support.core.harness import (
    OUTSIDER,
    A,
    B,
    C,
    D,
    NodeHarness,
    events_of_type,
    make_settings,
    requested_peers,
)

ONE_SLOT = {"streams": {"dialled": 0}, "attention": {"max_open_pulls": 1}}


def with_relays(**sections):
    """Return a node with the members A, B and C, and its streams to B and C."""
    world = NodeHarness(**{"streams": {"dialled": 0}, **sections})
    world.admit(A, B, C)
    return world, world.open_outbound(B), world.open_outbound(C)


@pytest.mark.parametrize("forged_first", [False, True])
def test_a_forged_report_earns_a_strike_and_does_not_cancel_a_genuine_one(forged_first):
    world, honest, liar = with_relays(**ONE_SLOT)
    world.node.connect(A, world.now)  # the reports wait for its slot
    reports = [(honest, world.record(D)), (liar, world.forged_record(D))]
    for stream, record in reversed(reports) if forged_first else reports:
        world.receive(stream, record)
    out = world.connect_and_reply(A, world.record(A))
    assert [event.peer for event in events_of_type(out, ev.StrikeGiven)] == [C]
    assert requested_peers(out.effects) == [D]


@pytest.mark.parametrize(("allow", "probed"), [("0.0.0.0/0", [OUTSIDER]), ("10.0.0.0/8", [])])
def test_a_waiting_report_is_dropped_once_its_subject_is_no_longer_allowed(allow, probed):
    world, relay, _ = with_relays(**ONE_SLOT)
    world.node.connect(A, world.now)
    assert events_of_type(world.receive(relay, world.record(OUTSIDER)), ev.CandidateDiscovered)
    world.node.apply_settings(make_settings(**ONE_SLOT, gossip={"allow": (allow,)}), world.now)
    assert requested_peers(world.connect_and_reply(A, world.record(A)).effects) == probed


@pytest.mark.parametrize(("age_s", "probed"), [(0, [D]), (60, [])])
def test_a_record_of_a_legacy_member_causes_a_probe_only_if_it_is_newer(age_s, probed):
    world, relay, _ = with_relays()
    world.admit_legacy(D)
    assert requested_peers(world.receive(relay, world.record(D, age_s=age_s)).effects) == probed


@pytest.mark.parametrize(
    ("pauses_s", "wait_s"), [([0], 0), ([0, 0], 3), ([0, 0, 0], 6), ([0, 599], 3), ([0, 600], 0)]
)
def test_reports_of_a_new_key_wait_longer_the_more_often_a_member_changes_keys(pauses_s, wait_s):
    world, relay, _ = with_relays()
    for life, pause_s in enumerate(pauses_s, 1):
        world.tick(pause_s)
        world.reply_to_all()
        world.connect_and_reply(A, world.record(A, life=life))
    outs = [world.receive(relay, world.record(A, life=9)), *(world.wake_after(1) for _ in range(6))]
    assert [A in requested_peers(out.effects) for out in outs].index(True) == wait_s


@pytest.mark.parametrize(("host", "at_once"), [(OUTSIDER.host, 1), (A.host, 9)])
def test_reports_aim_one_probe_at_a_time_at_a_host_and_eight_more_for_each_member_there(host, at_once):
    world, relay, _ = with_relays()
    outs = [world.receive(relay, *(world.record(Address(host, port)) for port in range(1, 13)))]
    outs += [world.wake_after(0.25) for _ in range(8)] + [world.tick(0), world.wake_after(0.25)]
    assert sum(peer.port < 13 for out in outs for peer in requested_peers(out.effects)) == at_once
