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


def refute(detector, *times, silent_s=0.0):
    return [detector.observe_refutation(A, at - silent_s, at) for at in times]


def test_a_member_is_flapping_for_as_long_as_it_keeps_refuting():
    detector = FlapDetector()
    assert refute(detector, 0, 11, 22, 33, 44, 45) == [0, 0, 0, 0, 0, 3]
    for now in range(50, 200, 10):
        refute(detector, now)
        assert detector.expire(now) == []
    assert detector.expire(250) == [(A, 205)]


def test_a_gap_ends_a_streak_of_refutations_unless_the_member_was_silent_in_it():
    assert not any(refute(FlapDetector(), *range(0, 300, 12)))
    assert refute(FlapDetector(), 0, 25, 50, silent_s=20) == [0, 0, 3]
