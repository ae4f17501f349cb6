"""A host that can serve again is soon listed by every node, whatever was tried just before."""

import pytest

from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import LateStart, Plan, Restart, WrongClock


def is_listed_everywhere(cluster, node):
    address = cluster.addresses[node]
    return all(address in each.node.table for each in cluster.world.live_nodes(exclude={address}))


@pytest.mark.parametrize("keeps_data", [False, True])
@pytest.mark.parametrize("interval_s", [3, 60])
def test_hosts_that_boot_just_after_their_neighbours_do_not_wait(keeps_data, interval_s):
    faults = tuple(Restart((node,), 20, 10 + node, keeps_data=keeps_data) for node in (5, 6, 7))
    cluster = HonestCluster(Plan(nodes=24, faults=faults, interval_s=interval_s))
    for fault in faults:
        cluster.world.run_until(fault.until_s + 0.9)
        assert is_listed_everywhere(cluster, *fault.nodes)


@pytest.mark.parametrize("offset_s", [3600, -3600])
@pytest.mark.parametrize("for_s", [30, 33, 36])
def test_a_newcomer_is_admitted_within_a_tick_after_its_clock_is_corrected(offset_s, for_s):
    faults = (LateStart((6,), 0, 10), WrongClock((6,), 0, for_s, offset_s=offset_s))
    cluster = HonestCluster(Plan(nodes=6, faults=faults, has_secret=False))
    cluster.world.run_until(for_s)
    assert not is_listed_everywhere(cluster, 6)
    cluster.world.run_until(for_s + 3.5)
    assert is_listed_everywhere(cluster, 6)
