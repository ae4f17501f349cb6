"""The exact evidence that makes a member dead: which probes failed, how, and for how long."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.messages import SUSPECT, encode_suspect, parse_nonces
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    NO_CONNECTION,
    REFUSED,
    TIMED_OUT,
    A,
    B,
    NodeHarness,
    events_of_type,
    nth_address,
    sent_lines,
)

RESET = RequestFailure("reset")
STEP_S = 1 / 16  # exact in binary, so that a probe can fail at the very end of a timeout


class Suspect:
    """A node whose stream to its member A has just ended. The first probe is in flight."""

    def __init__(self, rtt_s=0.0, first_timeout_s=None):
        self.world = NodeHarness(streams={"dialled": 0})
        self.world.admit_distant(A, rtt_s)
        self.world.admit(B)
        self.relay = self.world.open_outbound(B)
        self.began = self.world.mono
        self.world.node.handle_stream_end(self.world.open_inbound(A)[0], self.world.now)
        if first_timeout_s is not None:
            self.world.node._requests.require(A).timeout_s = first_timeout_s
        self.is_probing = True
        self.nonces = ()

    def fail_at(self, after_s, failure):
        """Fail a probe that ends `after_s` after the suspicion began. Return A's status."""
        world = self.world
        if not self.is_probing:
            world.wake_after(self.began + after_s - world.mono)
        world.mono = self.began + after_s
        for line in sent_lines(world.fail(A, failure)).get(self.relay, []):
            self.nonces = parse_nonces(line) if line.startswith(SUSPECT) else self.nonces
        self.is_probing = False
        return (world.node.views.member(A, world.now) or world.node.views.tombstone(A, world.now)).status

    def ack(self):
        return self.world.receive(self.relay, self.world.ack(A, nonces=self.nonces))


@pytest.mark.parametrize("failure", [TIMED_OUT, NO_CONNECTION, RESET, RequestFailure("unreachable")])
@pytest.mark.parametrize(("early_s", "status"), [(STEP_S, "suspect"), (0, "dead")])
def test_a_member_is_dead_exactly_when_its_suspicion_times_out(failure, early_s, status):
    suspect = Suspect()
    assert [suspect.fail_at(after_s, failure) for after_s in (0, 1)] == ["suspect", "suspect"]
    assert suspect.fail_at(5 - early_s, failure) == status


@pytest.mark.parametrize(("early_s", "status"), [(STEP_S, "suspect"), (0, "dead")])
def test_a_stopped_process_is_dead_after_two_refusals_that_are_two_seconds_apart(early_s, status):
    suspect = Suspect()
    assert suspect.fail_at(0, REFUSED) == "suspect"
    suspect.world.node.handle_outbound_stream(99, A, suspect.world.now)  # its pull serves as the next probe
    suspect.is_probing = True
    assert suspect.fail_at(2 - early_s, REFUSED) == status


def test_a_timeout_between_two_refusals_restarts_their_period():
    suspect = Suspect()
    failures = ((0, REFUSED), (2, NO_CONNECTION), (2.5, REFUSED), (4.5, REFUSED))
    assert [suspect.fail_at(*each) for each in failures] == ["suspect", "suspect", "suspect", "dead"]


@pytest.mark.parametrize("failure", [REFUSED, RESET, TIMED_OUT, RequestFailure("unreachable")])
def test_a_failure_that_this_node_reads_after_its_own_pause_restarts_the_suspicion(failure):
    """The member may have restarted during the pause."""
    suspect = Suspect()
    suspect.fail_at(0, failure)
    suspect.world.node.connect(A, suspect.world.now)  # serves as the next probe
    suspect.is_probing = True
    assert [suspect.fail_at(after_s, failure) for after_s in (30, 31, 41)] == ["suspect", "suspect", "dead"]


def test_one_failed_probe_is_never_a_death_however_long_it_took():
    suspect = Suspect(first_timeout_s=30)
    assert suspect.fail_at(30, RESET) == "suspect"
    assert suspect.fail_at(35, RESET) == "dead"


@pytest.mark.parametrize(("early_s", "status"), [(STEP_S, "suspect"), (0, "dead")])
def test_relays_get_five_seconds_after_the_first_failure(early_s, status):
    suspect = Suspect(first_timeout_s=30)
    suspect.fail_at(30, RESET)
    assert suspect.fail_at(35 - early_s, RESET) == status


@pytest.mark.parametrize(("failure", "dead_after_s"), [(REFUSED, 2 + 1), (TIMED_OUT, 5 + 1)])
@pytest.mark.parametrize(("early_s", "status"), [(STEP_S, "suspect"), (0, "dead")])
def test_both_periods_grow_with_the_members_distance(failure, dead_after_s, early_s, status):
    suspect = Suspect(rtt_s=0.5)
    suspect.fail_at(0, failure)
    suspect.world.mono = suspect.began + dead_after_s - early_s
    suspect.world.node.connect(A, suspect.world.now)  # serves as the next probe
    suspect.is_probing = True
    assert suspect.fail_at(dead_after_s - early_s, failure) == status


def test_an_ack_restarts_the_timeout_and_the_second_makes_the_member_unreachable():
    suspect = Suspect()
    suspect.fail_at(0, TIMED_OUT)
    assert suspect.ack().events == [ev.SuspicionCleared(A)]
    assert suspect.fail_at(6, TIMED_OUT) == "suspect"
    assert suspect.ack().events == [ev.MemberUnreachable(A, B)]


def test_a_peer_may_raise_eight_unconfirmed_suspicions():
    world = NodeHarness(streams={"dialled": 0})
    members = [nth_address(number) for number in range(9)]
    world.admit(B, *members)
    out = world.receive(world.open_outbound(B), *map(encode_suspect, members))
    assert [event.member for event in events_of_type(out, ev.SuspicionReceived)] == members[:8]
