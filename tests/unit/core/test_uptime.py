"""The bound on a member's monotonic clock: every error makes a reading look older."""

import pytest

from gossip.core.uptime import UptimeBound, tighten_bound
from gossip.core.wire.messages import Uptime

BOUND = UptimeBound(Uptime(1, 10_000_000), 50.0)


@pytest.mark.parametrize(("ms", "earliest"), [(10_000_000, 50), (20_000_000, 10_050 - 2), (0, -9950 - 2)])
def test_drift_counts_against_later_and_earlier_readings(ms, earliest):
    assert BOUND.earliest_time(Uptime(1, ms)) == pytest.approx(earliest)


def test_a_reading_of_another_process_has_no_time():
    assert BOUND.earliest_time(Uptime(2, 10_000_000)) is None


@pytest.mark.parametrize(
    ("bound", "run", "began", "now", "at"),
    [
        (None, 1, 57.0, 61.0, 57.0),
        (BOUND, 1, 57.0, 61.0, 59.998),
        (BOUND, 1, 60.5, 61.0, 60.5),
        (BOUND, 2, 57.0, 61.0, 57.0),
        (BOUND, 1, 57.0, 59.0, 57.0),
    ],
    ids=["first reply", "slow reply", "quick reply", "another process", "this clock paused"],
)
def test_a_reply_leaves_the_tightest_bound_that_can_be_true(bound, run, began, now, at):
    reading = Uptime(run, 10_010_000)
    assert tighten_bound(bound, reading, began, now) == (reading, pytest.approx(at))
