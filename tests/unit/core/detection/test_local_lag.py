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


@pytest.mark.parametrize(
    ("late_s", "nodes", "allowance_s"), [(0.025, 100, 0), (0.05, 20, 1), (0.05, 100, 5), (0.05, 1000, 10)]
)
def test_the_allowance_grows_with_the_lag_and_the_cluster(late_s, nodes, allowance_s):
    lag = LocalLag()
    lag.cluster_size = nodes
    for second in range(2):
        lag.observe(late_s, second)
    assert lag.allowance_s == pytest.approx(allowance_s)
