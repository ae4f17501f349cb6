"""How long a starting node waits for its member list."""

import pytest

from gossip.core.dissemination.completeness import Awaited, Completeness


def find_end_s(count_answered, in_sync_at=None):
    completeness = Completeness(0.0)
    for now in range(1000):
        completeness.update(count_answered(now), None if now == in_sync_at else Awaited.MEMBERS, now)
        if completeness.find_awaited(now) is None:
            return now
    return None


@pytest.mark.parametrize(
    ("count_answered", "end_s"),
    [
        pytest.param(lambda now: 0, 30, id="alone"),
        pytest.param(lambda now: 3, 6, id="invented candidates"),
        pytest.param(lambda now: 1 + now, 6, id="a trickle of aliases"),
        pytest.param(lambda now: min(100 * now, 10_000), 106, id="a large cluster"),
        pytest.param(lambda now: 1 + 10 * now, 300, id="endless members"),
    ],
)
def test_only_members_that_answer_prolong_the_wait(count_answered, end_s):
    assert find_end_s(count_answered) == end_s


def test_the_wait_ends_as_soon_as_nothing_is_left_to_fetch():
    assert find_end_s(lambda now: 3, in_sync_at=1) == 1


def test_the_deadline_moves_by_the_time_for_which_the_clock_has_stopped():
    completeness = Completeness(0.0)
    completeness.update(1, Awaited.MEMBERS, 0.0, clock_stops_at=2.0)
    assert completeness.find_awaited(299.0) is Awaited.MEMBERS
    assert completeness.find_awaited(300.0) is None
    completeness.update(1, Awaited.MEMBERS, 50.0)
    assert completeness.find_awaited(53.9) is Awaited.MEMBERS
    assert completeness.find_awaited(54.0) is None


def test_only_a_late_first_peer_begins_another_wait():
    completeness = Completeness(0.0)
    completeness.update(1, Awaited.MEMBERS, 100.0)
    assert completeness.find_awaited(100.0) is Awaited.MEMBERS
    for answered in (50, 0, 100):
        completeness.update(answered, Awaited.MEMBERS, 200.0)
        assert completeness.find_awaited(200.0) is None
