"""Each term of the verdict, with and without its reason."""

from math import inf
from random import Random

import pytest

from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import Evidence, PeerProtocol
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import A, native_member

FROZEN = ("timeout", True)
LOST = ("timeout", False)
STOPPED = ("refused", False)


class Detector(FailureDetector):
    """A detector with the one member A."""

    def __init__(self):
        super().__init__(LiveSettings(Settings()), Random(1))
        self.member = native_member(A)

    def fail(self, failure, began, now):
        reason, has_connected = failure
        return self.handle_probe_failure(self.member, reason, began, now, has_connected=has_connected)

    def find_verdict(self, failure, began):
        """Let a probe fail every 1/8 s from `began` on, and return the time of the verdict."""
        times = (began + step / 8 for step in range(800))
        return next((at for at in times if self.fail(failure, at, at) is Evidence.SUSPICION_TIMEOUT), inf)

    def become_unreachable(self, failure):
        """Let a probe and its recheck fail, each followed by an ack. The second ack arrives at 3 s."""
        for at in (0.0, 3.0):
            self.fail(failure, at, at)
            self.handle_proof_of_life(self.member, Evidence.ACK, at)


@pytest.mark.parametrize("first_probe_s", [0.125, 2.0])
def test_silence_counts_from_the_indirect_probe_and_the_last_probe_ends_at_the_verdict(first_probe_s):
    detector = Detector()
    detector.fail(FROZEN, 0.0, first_probe_s)
    assert detector.probe_timeout_s(A, first_probe_s + 4) == 1.0
    assert detector.find_verdict(FROZEN, first_probe_s) == first_probe_s + 5


@pytest.mark.parametrize(("failure", "dead_at"), [(FROZEN, 7.0), (LOST, 7.0), (STOPPED, 2.0)])
def test_local_lag_extends_a_silence_but_not_refusals(failure, dead_at):
    detector = Detector()
    detector.lag.peak_delay_s, detector.lag.cluster_size = 1.1, 4
    assert detector.find_verdict(failure, 0.0) == dead_at


@pytest.mark.parametrize("is_suspected", [True, False])
def test_lag_that_has_ended_counts_only_while_a_suspicion_is_open(is_suspected):
    detector = Detector()
    for second in range(3):
        detector.observe_timer_lag(0.9, second)
    if is_suspected:
        detector.suspect(detector.member, 2.0)
    for second in range(3, 10):
        detector.observe_timer_lag(0.0, second)
    assert detector.lag.is_overloaded is is_suspected


@pytest.mark.parametrize(("failure", "dead_at"), [(FROZEN, 10.0), (LOST, 5.0), (STOPPED, 2.0)])
def test_a_busy_member_gets_grace_only_while_its_host_accepts_connections(failure, dead_at):
    detector = Detector()
    detector.mark_busy(detector.member, 0.0)
    assert detector.find_verdict(failure, 0.0) == dead_at


def test_the_grace_period_ends_when_the_host_stops_accepting_connections():
    detector = Detector()
    detector.mark_busy(detector.member, 0.0)
    detector.fail(FROZEN, 0.0, 0.0)
    assert detector.find_verdict(LOST, 6.0) == 6.0


def test_the_grace_period_counts_from_the_first_probe_that_connects_and_only_once():
    detector = Detector()
    detector.mark_busy(detector.member, 0.0)
    for at, failure in enumerate((LOST, LOST, FROZEN, LOST)):
        detector.fail(failure, at, at)
    assert detector.find_verdict(FROZEN, 4.0) == 12.0


def test_local_lag_lengthens_the_grace_period_and_together_they_add_at_most_fifty_seconds():
    detector = Detector()
    detector.lag.peak_delay_s, detector.lag.cluster_size = 100.0, 4
    detector.mark_busy(detector.member, 0.0)
    assert detector.find_verdict(FROZEN, 0.0) == 5 + 25 + 25


@pytest.mark.parametrize(
    ("failure", "after_s", "silent_s"), [(LOST, 80, 15.0), (LOST, 100, 5.0), (FROZEN, 80, 5.0)]
)
def test_a_link_stays_weak_for_a_hundred_seconds_even_after_a_reply(failure, after_s, silent_s):
    detector = Detector()
    detector.become_unreachable(failure)
    detector.clear_suspicion(detector.member)
    assert detector.find_verdict(LOST, 3.0 + after_s) == 3.0 + after_s + silent_s


def test_refusals_count_like_silence_once_a_proof_of_life_has_followed_one():
    detector = Detector()
    detector.fail(STOPPED, 0.0, 0.0)
    detector.handle_proof_of_life(detector.member, Evidence.ACK, 0.5)
    assert detector.find_verdict(STOPPED, 3.0) == 8.0


def test_a_member_that_was_only_slow_is_dead_after_two_seconds_of_refusals():
    detector = Detector()
    detector.fail(FROZEN, 0.0, 0.0)
    detector.handle_proof_of_life(detector.member, Evidence.REFUTATION, 0.5)
    assert detector.find_verdict(STOPPED, 1.0) == 3.0


def test_the_probes_of_a_busy_member_are_spread_out():
    pauses_s = {}
    for is_busy in (False, True):
        detector = Detector()
        detector.mark_busy(detector.member, 0.0 if is_busy else -inf)
        pauses_s[is_busy] = []
        for _ in range(20):
            detector.fail(FROZEN, 0.0, 1.0)
            pauses_s[is_busy].append(detector.next_due() - 1.0)
    assert max(pauses_s[False]) == 0
    assert 2.0 < max(pauses_s[True]) <= 2.5


@pytest.mark.parametrize(("is_busy", "dead_at"), [(False, 6.125), (True, 10.25)])
def test_a_long_request_that_serves_as_the_first_probe_delays_the_verdict_only_until_a_second_failure(
    is_busy, dead_at
):
    detector = Detector()
    detector.mark_busy(detector.member, 0.0 if is_busy else -inf)
    detector.suspect(detector.member, 0.0)
    detector.adopt_request(A, 0.0)
    detector.repeat_indirect_probes(0.25)
    assert detector.take_indirect_probe_targets() == [A]
    assert detector.find_verdict(FROZEN, 6.0) == dead_at


@pytest.mark.parametrize("situation", ["a legacy peer", "a settled suspicion", "the relays were just asked"])
def test_an_open_request_causes_no_indirect_probe_for(situation):
    detector = Detector()
    detector.suspect(detector.member, 0.0)
    if situation == "a legacy peer":
        detector.member.protocol = PeerProtocol.LEGACY
    elif situation == "a settled suspicion":
        detector.handle_proof_of_life(detector.member, Evidence.ACK, 0.0)
    else:
        detector.fail(FROZEN, 0.0, 0.0)
    detector.take_indirect_probe_targets()
    detector.adopt_request(A, 0.0)
    detector.repeat_indirect_probes(1.0)
    assert detector.take_indirect_probe_targets() == []


def test_a_new_trigger_does_not_bring_the_next_probe_of_a_suspect_forward():
    detector = Detector()
    detector.fail(STOPPED, 0.0, 0.0)
    detector.suspect(detector.member, 0.5)
    assert detector.next_due() == 2.0


def test_the_probe_after_a_shed_one_is_long_and_leaves_a_settled_suspicion_settled():
    detector = Detector()
    detector.suspect(detector.member, 0.0)
    detector.handle_proof_of_life(detector.member, Evidence.ACK, 0.0)
    detector.restart_suspicion(A, 0.0, probe_at=detector.congestion.excuse_shed(A, 0.0, 0.0, inf))
    assert (detector.probe_timeout_s(A, 0.25), detector.has_open_suspicion(A)) == (5.0, False)


@pytest.mark.parametrize("peak_delay_s", [0.0, 10.1])
def test_local_lag_postpones_the_next_indirect_probe_the_recheck_and_new_accusations(peak_delay_s):
    detector = Detector()
    detector.lag.peak_delay_s, detector.lag.cluster_size = peak_delay_s, 4
    allowance_s = 20 if peak_delay_s else 0
    detector.fail(LOST, -1.0, 0.0)
    assert detector.member.suspicion.next_indirect_probe_at == 2.5 + allowance_s
    detector.handle_proof_of_life(detector.member, Evidence.ACK, 0.0)
    assert detector.next_due() == pytest.approx(2 + allowance_s, abs=0.4)
    assert detector.proof_spread_at(detector.member) == 1.25 + allowance_s / 2


def test_a_lost_host_gets_a_last_try_that_does_not_delay_the_verdict():
    detector = Detector()
    detector.fail(LOST, -0.5, 0.0)
    last_try_at = detector.probe_timeout_s(A, 0.0)
    assert 4.5 <= last_try_at < 4.52
    detector.fail(LOST, 0.0, last_try_at)
    assert (detector.next_due() <= last_try_at, detector.probe_timeout_s(A, last_try_at)) == (True, 0.5)
    assert detector.fail(LOST, last_try_at, last_try_at + 0.5) is Evidence.SUSPICION_TIMEOUT


def test_an_old_attempt_to_connect_decides_nothing():
    """The outage began during the first probe, so the second one was as long as for a frozen process."""
    detector = Detector()
    detector.fail(FROZEN, -0.5, 0.0)
    assert detector.fail(LOST, 0.0, 5.0) is Evidence.PROBE_FAILURE
    assert detector.fail(LOST, 5.0, 5.5) is Evidence.SUSPICION_TIMEOUT


@pytest.mark.parametrize("first", [LOST, FROZEN])
def test_silence_counts_from_when_the_host_accepts_connections_again_but_only_once(first):
    detector = Detector()
    for at, failure in enumerate((first, LOST, FROZEN, LOST)):
        detector.fail(failure, at, at)
    assert detector.find_verdict(FROZEN, 4.0) == 7.0


@pytest.mark.parametrize(
    ("failure", "is_joining", "peak_delay_s", "window", "dead_at"),
    [
        (FROZEN, True, 1.1, 1, 55.0),
        (LOST, True, 1.1, 1, 6.0),
        (FROZEN, False, 1.1, 1, 6.0),
        (FROZEN, True, 0.0, 1, 5.0),
        (FROZEN, True, 1.1, 12, 6.0),
    ],
)
def test_an_overloaded_node_that_is_joining_assumes_the_longest_delays(
    failure, is_joining, peak_delay_s, window, dead_at
):
    detector = Detector()
    detector.tick(0.0, members=1, waiting=0, has_found_cluster=lambda: not is_joining)
    detector.congestion.window = window
    detector.lag.peak_delay_s, detector.lag.cluster_size = peak_delay_s, 2
    assert detector.find_verdict(failure, 0.0) == dead_at


def test_a_distant_hosts_long_probe_leaves_no_gap_before_the_last_try():
    detector = Detector()
    detector.timeouts.observe_rtt(A, -1.0, -0.5)
    detector.fail(LOST, -2.0, 0.0)
    last_try_at = detector.probe_timeout_s(A, 0.0)
    detector.fail(LOST, 0.0, last_try_at)
    dead_at = last_try_at + detector.probe_timeout_s(A, last_try_at)
    assert detector.fail(LOST, last_try_at, dead_at) is Evidence.SUSPICION_TIMEOUT
    assert dead_at == pytest.approx(5 + 3, abs=0.02)


def test_a_member_that_an_ack_has_revived_is_not_taken_for_reachable():
    detector = Detector()
    detector.handle_rejoin_by_ack(detector.member, 0.0)
    assert (detector.is_reachable(A), detector.next_due()) == (False, 0.0)


@pytest.mark.parametrize(
    ("reason", "has_connected"),
    [("refused", False), ("unreachable", False), ("eperm", False), ("reset", True), ("tls_no_answer", True)],
)
def test_only_a_failure_after_the_tcp_handshake_shows_that_the_host_is_up(reason, has_connected):
    assert RequestFailure(reason).has_connected is has_connected
