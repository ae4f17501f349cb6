"""Before a verdict, all neighbours are asked to relay, however long the direct probes take."""

from itertools import pairwise

import pytest

from gossip.core import events as ev
from gossip.core.wire.messages import encode_suspect
from tests.support.core.harness import TIMED_OUT, A, B, C, NodeHarness, indirect_probe_targets


class Prober(NodeHarness):
    """A node with a stream to B, whose probes of A time out. `asked_at` lists its indirect probes."""

    def __init__(self, rtt_s=0.0):
        super().__init__(streams={"dialled": 0})
        self.admit(B, C)
        self.admit_distant(A, rtt_s)
        self.relay = self.open_outbound(B)
        self.asked_at = []
        self.failing[A] = TIMED_OUT
        self.apply_output(self.node.handle_dial_failure(A, self.now))
        self.run(self.requests[0][1].timeout_s + 0.01)

    def apply_output(self, out):
        super().apply_output(out)
        if A in self.node.table and A in indirect_probe_targets(out).get(self.relay, []):
            self.asked_at.append(self.mono)


@pytest.mark.parametrize("client", [C, A], ids=["a relay", "the suspect"])
def test_a_peer_that_dials_during_a_suspicion_gets_the_indirect_probe(client):
    world = Prober()
    stream, out = world.open_inbound(client)
    assert indirect_probe_targets(out) == {stream: [A]}
    assert world.receive(stream, world.ack(A)).events == [ev.SuspicionCleared(A)]


def test_the_indirect_probe_is_repeated_during_the_long_probe_of_a_distant_member():
    world = Prober(rtt_s=1.0)
    world.run(20)
    assert world.requests[1][1].timeout_s == 5
    gaps_s = [later - earlier for earlier, later in pairwise([*world.asked_at, world.death_time(A)])]
    assert max(gaps_s) == pytest.approx(2.5)


def test_an_ack_ends_the_repeats():
    world = Prober(rtt_s=1.0)
    world.apply_output(world.receive(world.relay, world.ack(A)))
    world.run(4)
    assert len(world.asked_at) == 1


def test_a_long_request_that_serves_as_the_first_probe_delays_neither_the_relays_nor_the_verdict():
    world = Prober()
    world.open_requests.clear()
    world.connect_and_reply(A, world.record(A))
    world.asked_at.clear()
    began = world.mono
    world.apply_output(world.node.connect(A, world.now))  # waits for 5 s
    for _ in range(12):  # further accusations cause no further indirect probes
        world.apply_output(world.receive(world.relay, encode_suspect(A)))
        world.run(0.5)
    assert [at - began for at in world.asked_at[:2]] == pytest.approx([0.175, 2.675], abs=0.03)
    assert world.death_time(A) - began < 5.6
