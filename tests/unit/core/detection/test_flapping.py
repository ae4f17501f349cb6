"""Flap detection: members that die and rejoin repeatedly."""

from gossip.core.detection.flapping import FlapDetector
from tests.support.core.harness import nth_address

A, B = nth_address(1), nth_address(2)


def changes(detector, *times, member=A):
    return [detector.observe_transition(member, at) for at in times]


def test_three_transitions_within_five_minutes_start_flapping_once():
    detector = FlapDetector()
    assert changes(detector, 0, 100, 299, 300) == [0, 0, 3, 0]
    assert (detector.flapping_count, detector.flapping_since(A), detector.flapping_since(B)) == (
        1,
        299,
        None,
    )


def test_occasional_transitions_are_not_flapping():
    assert not any(changes(FlapDetector(), *range(0, 10_000, 200)))


def test_flapping_ends_after_a_quiet_minute_and_later_after_each_relapse():
    detector, now, waits = FlapDetector(), 0.0, []
    for _ in range(6):
        while not detector.observe_transition(A, now):
            now += 1
        began = now
        while not (settled := detector.expire(now)):
            now += 1
        assert settled == [(A, now - began)]
        waits.append(now - began)
    assert waits == [60, 120, 240, 480, 600, 600]


def test_old_histories_are_dropped():
    detector = FlapDetector()
    changes(detector, 0, 1, 2)
    assert [len(detector.expire(now)) for now in (61, 62, 400, 1000)] == [0, 1, 0, 0]
    assert changes(detector, 1001, 1002, 1003) == [0, 0, 3]
    assert [len(detector.expire(now)) for now in (1062, 1063)] == [0, 1]


def test_a_silence_is_a_transition_once_a_third_of_the_last_minute_was_silent():
    detector = FlapDetector()
    assert [detector.observe_silence(A, 7.0, now) for now in (10, 20, 30, 40)] == [False, False, True, True]
    assert not detector.observe_silence(B, 7.0, 40)
    assert not detector.observe_silence(A, 7.0, 90)
