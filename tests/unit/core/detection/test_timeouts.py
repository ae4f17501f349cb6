"""How long a node waits for answers follows how long they take now, and no longer."""

from __future__ import annotations

from random import Random

import pytest

from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.detection.timeouts import AdaptiveTimeouts
from gossip.core.settings import LiveSettings, Settings
from tests.support.core.harness import A, nth_address

SETTINGS = LiveSettings(Settings())


def answer(patience: AdaptiveTimeouts, took_s: float, ended: float, peers: range) -> None:
    for number in peers:
        patience.observe_rtt(nth_address(number), ended - took_s, ended)


def test_a_slow_start_is_forgotten_within_seconds() -> None:
    patience = AdaptiveTimeouts(SETTINGS)
    answer(patience, 0.8, 10.0, range(20))
    assert patience.suspicion_timeout_s(10.0) == pytest.approx(5.0 + 2 * (3.2 - 0.5))
    assert patience.probe_timeout_s(nth_address(0), 10.0) == pytest.approx(3.2)
    for second in (12.0, 15.0):  # two rounds
        answer(patience, 0.001, second, range(1))
    assert patience.suspicion_timeout_s(15.1) == 5.0
    assert patience.probe_jitter_s(15.1) == 0.05
    assert patience.probe_timeout_s(nth_address(1), 45.0) == pytest.approx(1.6)  # it may be far away
    assert patience.pull_timeout_s(nth_address(1), 45.0) == 2.0


def test_a_distant_peer_is_given_its_time_whenever_it_was_asked_last() -> None:
    patience = AdaptiveTimeouts(SETTINGS)
    answer(patience, 0.7, 1.0, range(1))
    answer(patience, 0.6, 2.0, range(1))
    answer(patience, 0.001, 3.0, range(1, 16))
    assert patience.probe_timeout_s(nth_address(0), 3600.0) == pytest.approx(1.2)
    assert patience.probe_timeout_s(nth_address(1), 3600.0) == 0.15


def test_a_few_slow_peers_make_nobody_patient_with_the_rest() -> None:
    patience = AdaptiveTimeouts(SETTINGS)
    answer(patience, 0.001, 10.0, range(5))
    answer(patience, 2.0, 10.0, range(5, 9))
    assert patience.probe_timeout_s(nth_address(0), 10.0) == 0.15
    assert patience.probe_timeout_s(nth_address(5), 10.0) == 4.0
    assert patience.suspicion_timeout_s(10.0) == 5.0


def test_silence_begins_with_the_suspicion_that_led_to_the_first_try() -> None:
    for waited_s, dies_at in ((0.5, 5.0), (10.0, 14.0)):  # a try that had to wait for long tells less
        detector = FailureDetector(SETTINGS, Random(1))
        detector.suspect(A, 0.0)
        assert not detector.handle_probe_failure(A, "timeout", waited_s, waited_s + 0.15, is_legacy=False)
        assert detector.probe_timeout_s(A, dies_at - 1.0) == pytest.approx(1.0)
        assert not detector.handle_probe_failure(A, "timeout", waited_s + 0.2, dies_at - 0.1, is_legacy=False)
        assert detector.handle_probe_failure(A, "timeout", dies_at - 0.1, dies_at, is_legacy=False)


def test_a_member_that_showed_that_it_lives_gets_more_time_for_its_next_answer() -> None:
    detector = FailureDetector(SETTINGS, Random(1))
    detector.suspect(A, 0.0)
    assert detector.probe_timeout_s(A, 0.0) == 0.15
    assert not detector.handle_probe_failure(A, "timeout", 0.0, 0.15, is_legacy=False)
    detector.handle_ack(A, 0.2, 0.3)
    assert detector.probe_timeout_s(A, 2.5) == 2.0
