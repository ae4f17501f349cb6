"""Who gets the leave of a node that peers have admitted, but that has no stream with them yet."""

import pytest

from gossip.core.effects import SendLeave
from gossip.core.wire.messages import ASK
from tests.support.core.harness import A, B, C, NodeHarness, nth_address

MEMBERS = [A, B, *map(nth_address, range(100, 120))]


@pytest.fixture
def world():
    """Return a node that has just restarted with its members."""
    world = NodeHarness(streams={"dialled": 0})
    world.admit(*MEMBERS)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    return world


def stop(world):
    """Return whether a stop would wait, and the peers that get the leave record without a stream."""
    waits = world.node.early_leave.expects_stream(world.mono)
    effects = world.node.handle_stop(world.now).effects
    return waits, [each.peer for each in effects if isinstance(each, SendLeave)]


def test_a_node_that_nobody_has_contacted_does_not_wait(world):
    assert not world.node.early_leave.expects_stream(world.mono)


@pytest.mark.parametrize("request_line", [ASK, b""])
def test_every_member_that_has_probed_gets_the_leave_although_another_has_a_stream(world, request_line):
    world.open_outbound(B)
    clients = MEMBERS[-5:]
    for peer in B, *clients:
        world.node.reply_to(peer.host, request_line, world.now)
    waits, recipients = stop(world)
    assert not waits
    assert sorted(recipients) == sorted(clients)


def test_a_node_that_was_dialled_waits_for_no_client(world):
    world.node.reply_to(C.host, ASK, world.now)
    world.open_inbound(B)
    world.node.reply_to(C.host, ASK, world.now)
    assert not world.node.early_leave.expects_stream(world.mono)


def test_only_the_first_request_of_an_unknown_client_delays_a_stop(world):
    for expected in True, False:
        world.node.reply_to(C.host, b"", world.now)
        assert world.node.early_leave.expects_stream(world.mono) == expected
        world.mono += 0.11


def test_a_new_node_keeps_the_stream_on_which_its_only_peer_is_about_to_leave():
    """A stopping node closes its listener first, so a round can begin between a refusal and the leave."""
    world = NodeHarness()
    world.admit(A)
    stream = world.open_outbound(A)
    world.node.connect(A, world.now)
    world.fail(A)
    world.tick(0.01)
    world.receive(stream, world.record(A, age_s=0, leaving=True))
    assert world.blacklisted() == {A: "left"}
