"""A node's one measurement of its own lag."""

import pytest

from gossip.core.detection.local_lag import LocalLag


def test_the_allowance_needs_repeated_lag_and_is_bounded_and_fades():
    lag = LocalLag()
    lag.cluster_size = 200
    lag.observe(5.0, 10.0)  # one pause holds up both timers
    lag.observe(4.0, 10.001)
    assert lag.allowance_s == 0
    lag.observe(0.9, 13.0)
    assert lag.allowance_s == 25
    for second in range(14, 30):
        lag.observe(0.001, second)
    assert lag.allowance_s == 25
    for second in range(30, 140):
        lag.observe(0.001, second)
    assert lag.allowance_s == 0


@pytest.mark.parametrize(("every_fifth_late_s", "is_overloaded"), [(0.001, False), (0.05, True)])
def test_an_overload_ends_when_all_timers_of_a_half_life_are_on_time(every_fifth_late_s, is_overloaded):
    lag = LocalLag()
    lag.cluster_size = 40  # a half-life of 8 s
    for second in range(5):
        lag.observe(0.25, second)
    for second in range(5, 13):
        lag.observe(0.001 if second % 5 else every_fifth_late_s, second)
    lag.forget_ended_overload(12)
    assert lag.is_overloaded
    lag.forget_ended_overload(13)
    assert lag.is_overloaded is is_overloaded


@pytest.mark.parametrize(
    ("late_s", "nodes", "allowance_s"), [(0.025, 100, 0), (0.05, 20, 1), (0.05, 100, 5), (0.05, 1000, 10)]
)
def test_the_allowance_grows_with_the_lag_and_the_cluster(late_s, nodes, allowance_s):
    lag = LocalLag()
    lag.cluster_size = nodes
    for second in range(2):
        lag.observe(late_s, second)
    assert lag.allowance_s == pytest.approx(allowance_s)
