"""Which members come and go all the time."""

from gossip.core.detection.flapping import FlapDetector
from tests.support.core.harness import nth_address

A, B = nth_address(1), nth_address(2)


def changes(steadiness, *times, member=A):
    return [steadiness.changed(member, at) for at in times]


def test_three_changes_within_five_minutes_make_a_member_unsteady_once():
    steadiness = FlapDetector()
    assert changes(steadiness, 0, 100, 299, 300) == [0, 0, 3, 0]
    assert (steadiness.flapping_count, steadiness.flapping_since(A), steadiness.flapping_since(B)) == (
        1,
        299,
        None,
    )


def test_a_change_now_and_then_makes_nobody_unsteady():
    assert not any(changes(FlapDetector(), *range(0, 10_000, 200)))


def test_it_is_steady_after_a_quiet_minute_and_after_a_relapse_later_and_later():
    steadiness, now, waits = FlapDetector(), 0.0, []
    for _ in range(6):
        while not steadiness.observe_transition(A, now):
            now += 1
        began = now
        while not (settled := steadiness.expire(now)):
            now += 1
        assert settled == [(A, now - began)]
        waits.append(now - began)
    assert waits == [60, 120, 240, 480, 600, 600]


def test_what_is_long_ago_is_forgotten():
    steadiness = FlapDetector()
    changes(steadiness, 0, 1, 2)
    assert [len(steadiness.expire(now)) for now in (61, 62, 400, 1000)] == [0, 1, 0, 0]
    assert changes(steadiness, 1001, 1002, 1003) == [0, 0, 3]
    assert [len(steadiness.expire(now)) for now in (1062, 1063)] == [0, 1]
