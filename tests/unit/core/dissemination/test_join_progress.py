"""Which nodes count as part of their cluster, depending on who is whose seed."""

from __future__ import annotations

import pytest

from tests.support.core.starts import StartingWorld


def list_joined(nodes):
    return [each.node.views.status().is_in_cluster for each in nodes]


@pytest.mark.parametrize("gap_s", [0, 40])
@pytest.mark.parametrize(
    "seeds",
    [
        [(), (1,), (2,)],
        [(1,), (1,), (1,)],
        [(1, 2, 3, 9)] * 3,
        [(2, 3), (1, 3), (1, 2)],
        [(2,), (3,), (1,)],
        [(2,), (1,), (1,)],
        [(2,), (3,), ()],
    ],
)
def test_nodes_whose_seeds_run_all_join(seeds, gap_s):
    world = StartingWorld(seed=1)
    nodes = []
    for number, own_seeds in enumerate(seeds, 1):
        world.run_for(gap_s)
        nodes.append(world.start(number, seeds=own_seeds))
    world.run_for(10)
    assert list_joined(nodes) == [True] * 3


def test_workers_join_only_once_their_daemon_has():
    world = StartingWorld(seed=1)
    nodes = [world.start(2), world.start(3, seeds=(2,)), world.start(4, seeds=(2,))]
    world.run_for(60)
    assert list_joined(nodes) == [False] * 3
    world.start(1, seeds=())
    world.run_for(10)
    assert list_joined(nodes) == [True] * 3
