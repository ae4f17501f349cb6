"""Adaptive timeouts follow current round-trip times."""

from __future__ import annotations

from random import Random

import pytest

from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.detection.timeouts import AdaptiveTimeouts
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import Evidence
from tests.support.core.harness import A, native_member, nth_address

SETTINGS = LiveSettings(Settings())


def observe_replies(timeouts: AdaptiveTimeouts, took_s: float, ended: float, peers: range) -> None:
    for number in peers:
        timeouts.observe_rtt(nth_address(number), ended - took_s, ended)


def test_a_slow_start_is_forgotten_within_seconds() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS)
    observe_replies(timeouts, 0.8, 10.0, range(20))
    assert timeouts.extension_s(A, 10.0) == pytest.approx(2 * (3.2 - 0.5))
    assert timeouts.probe_timeout_s(nth_address(0), 10.0) == pytest.approx(3.2)
    observe_replies(timeouts, 0.001, 12.0, range(1))  # two rounds
    observe_replies(timeouts, 0.001, 15.0, range(2, 3))
    assert timeouts.extension_s(A, 15.1) == 0
    assert timeouts.probe_jitter_s(15.1) == 0.05
    assert timeouts.probe_timeout_s(nth_address(1), 45.0) == pytest.approx(1.6)  # it may be far away
    assert timeouts.pull_timeout_s(nth_address(1), 45.0) == 2.0


def test_a_distant_peer_is_given_its_time_whenever_it_was_asked_last() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS)
    observe_replies(timeouts, 0.7, 1.0, range(1))
    observe_replies(timeouts, 0.6, 2.0, range(1))
    observe_replies(timeouts, 0.001, 3.0, range(1, 16))
    assert timeouts.probe_timeout_s(nth_address(0), 3600.0) == pytest.approx(1.2)
    assert timeouts.probe_timeout_s(nth_address(1), 3600.0) == 0.15


def test_a_reply_under_local_overload_can_lower_a_known_distance_but_not_set_one() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS)
    timeouts.observe_rtt(A, 0.0, 2.0, is_overloaded=True)
    assert timeouts.allow_for_distance(A, 0.5) == SETTINGS.current.pull.pull_timeout_s
    timeouts.observe_rtt(A, 2.0, 3.0)
    timeouts.observe_rtt(A, 3.0, 3.5, is_overloaded=True)
    observe_replies(timeouts, 0.001, 10.0, range(10))
    assert timeouts.extension_s(A, 10.0) == 1.0


def test_a_few_slow_peers_do_not_raise_the_timeouts_of_the_rest() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS)
    observe_replies(timeouts, 0.001, 10.0, range(5))
    observe_replies(timeouts, 2.0, 10.0, range(5, 9))
    assert timeouts.probe_timeout_s(nth_address(0), 10.0) == 0.15
    assert timeouts.probe_timeout_s(nth_address(5), 10.0) == 4.0
    assert timeouts.extension_s(nth_address(0), 10.0) == 0


@pytest.mark.parametrize(
    ("first_probe_s", "accused_at", "dies_at"),
    [(0.15, None, 5.15), (2.0, None, 7.0), (2.0, 0.5, 5.5), (5.0, 0.5, 7.0)],
)
def test_a_member_must_be_silent_towards_other_nodes_too(first_probe_s, accused_at, dies_at):
    """The first probe may have failed on a broken link. An accusation never leaves the relays under 2 s."""
    detector = FailureDetector(SETTINGS, Random(1))
    member = native_member(A)
    if accused_at is not None:
        detector.handle_peer_suspicion(member, nth_address(9), accused_at)
    assert detector.handle_probe_failure(member, "timeout", 0.0, first_probe_s) is Evidence.PROBE_FAILURE
    assert detector.probe_timeout_s(A, dies_at - 1.0) == pytest.approx(1.0)
    evidence = detector.handle_probe_failure(member, "timeout", first_probe_s, dies_at - 0.1)
    assert evidence is Evidence.PROBE_FAILURE
    evidence = detector.handle_probe_failure(member, "timeout", dies_at - 0.1, dies_at)
    assert evidence is Evidence.SUSPICION_TIMEOUT


@pytest.mark.parametrize(
    ("has_replied", "acks", "timeout_s"), [(True, 1, 2.0), (False, 1, 5.0), (True, 2, 5.0)]
)
def test_a_member_that_acked_gets_a_longer_probe_timeout(has_replied, acks, timeout_s) -> None:
    """It gets `pull_timeout_s` if its distance is unknown, or may have grown."""
    detector = FailureDetector(SETTINGS, Random(1))
    if has_replied:
        detector.timeouts.observe_rtt(A, -0.001, 0.0)
    member = native_member(A)
    detector.suspect(member, 0.0)
    assert detector.probe_timeout_s(A, 0.0) == 0.15
    for at in range(acks):
        assert detector.handle_probe_failure(member, "timeout", at, at + 0.15) is Evidence.PROBE_FAILURE
        detector.handle_ack(member, at + 0.2, at + 0.3)
    assert detector.probe_timeout_s(A, 2.5) == timeout_s


def test_slow_replies_from_near_members_extend_only_the_wait_for_a_silent_one():
    timeouts = AdaptiveTimeouts(SETTINGS)
    for number in range(5):
        timeouts.observe_rtt(nth_address(number), 1.0, 1.01)
        timeouts.observe_rtt(nth_address(number), 2.0, 2.5)
    assert timeouts.extension_s(nth_address(0), 3.0) == pytest.approx(3.0)
    assert timeouts.distance_extension_s(nth_address(0), 3.0) == 0


def test_a_near_member_gets_more_time_if_most_relays_are_distant():
    timeouts = AdaptiveTimeouts(SETTINGS)
    timeouts.observe_rtt(nth_address(0), 1.0, 1.01)
    for number in range(1, 5):
        timeouts.observe_rtt(nth_address(number), 1.0, 2.0)
    assert not timeouts.is_distant(nth_address(0))
    assert timeouts.distance_extension_s(nth_address(0), 3.0) == pytest.approx(3.0)


@pytest.mark.parametrize(
    ("dialled", "accepted", "extension_s"),
    [("fffn", "", 3.0), ("ffnn", "", 0), ("ffff", "nnnn", 0), ("nnnn", "ffffff", 0), ("", "", 0)],
    ids=["most are far", "half are far", "near clients", "far clients", "no streams"],
)
def test_a_near_member_gets_more_time_if_the_neighbours_are_at_a_small_distant_site(
    dialled, accepted, extension_s
):
    timeouts = AdaptiveTimeouts(SETTINGS)
    observe_replies(timeouts, 1.0, 2.0, range(40, 50))
    observe_replies(timeouts, 0.01, 2.0, range(40))
    numbers = {"n": iter(range(1, 40)), "f": iter(range(40, 50))}
    neighbours = [nth_address(next(numbers[site])) for site in dialled + accepted]
    timeouts.observe_neighbours(neighbours, neighbours[: len(dialled)])
    assert timeouts.distance_extension_s(nth_address(0), 3.0) == pytest.approx(extension_s)


@pytest.mark.parametrize(
    ("took_s", "at", "is_late"),
    [
        ([1.5], 20.0, True),
        ([1.5, 1.5], 20.0, False),
        ([0.5, 1.5], 20.0, False),
        ([0.5, 1.6], 20.0, True),
        ([0.5, 1.6], 40.0, False),
        ([0.5, 3, 0.6], 20.0, False),
    ],
)
def test_a_peer_is_late_for_half_a_minute_after_a_reply_that_distance_does_not_explain(took_s, at, is_late):
    timeouts = AdaptiveTimeouts(SETTINGS)
    for each in took_s:
        timeouts.observe_rtt(A, 10.0 - each, 10.0)
    assert timeouts.replied_late(A, before=at) is is_late
