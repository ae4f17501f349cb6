"""The properties of the honest search in situations that once went wrong. `make search` looks for more."""

import pytest

from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import (
    CpuQuota,
    Cut,
    Distance,
    FailingCheck,
    Join,
    LateStart,
    Outage,
    Pause,
    Plan,
    Restart,
    WrongClock,
)
from tools.search.honest.properties import check_plan

PLANS = {
    "a slow member pauses": Plan(
        nodes=16, faults=(CpuQuota((16,), 30, share=0.025), Pause((16,), 33, 4.2)), tail_s=12
    ),
    "a slow member pauses while its observers restart": Plan(
        nodes=24,
        faults=(
            CpuQuota((24,), 8, share=0.025),
            Restart(tuple(range(2, 14)), 9, 4, how="leave", keeps_data=True),
            Pause((24,), 12.8, 4.0),
        ),
        tail_s=12,
    ),
    "a slow member pauses after its site has restarted without data": Plan(
        nodes=36,
        faults=(
            Distance(tuple(range(1, 21)), 0, others=tuple(range(21, 37)), round_trip_s=0.3),
            Restart(tuple(range(1, 21)), 20, 3.1, how="crash"),
            Cut(tuple(range(1, 21)), 20, 7.4, others=tuple(range(21, 37))),
            CpuQuota((13,), 25.5, share=0.025),
            Pause((13,), 28.5, 4.2),
        ),
        tail_s=20,
    ),
    "a slow member pauses while its wrong clock keeps it from having streams": Plan(
        nodes=16,
        faults=(WrongClock((1,), 0, offset_s=90), CpuQuota((1,), 40, share=0.025), Pause((1,), 43, 4.2)),
        tail_s=15,
    ),
    "single links are broken": Plan(
        nodes=36,
        faults=tuple(Cut((node,), 10, others=(node + 1,)) for node in range(1, 36, 2)),
        has_secret=False,
        tail_s=45,
    ),
    "a distant host reboots": Plan(
        nodes=4,
        faults=(
            Distance((4,), 0, others=(1, 2, 3), round_trip_s=0.3),
            Restart((4,), 40, 130, how="leave", keeps_data=True),
        ),
    ),
    "two hosts reject each other at first": Plan(
        nodes=3, faults=(LateStart((3,), 0, 10), Cut((3,), 10, 5, others=(2,), how="unreachable"))
    ),
    "the first node returns without data": Plan(nodes=3, faults=(Restart((1,), 10, 195, how="leave"),)),
    "the first node returns without data, and its clock is wrong while it is dialled": Plan(
        nodes=20,
        faults=(Restart((1,), 10, 3, how="leave"), WrongClock((1,), 13.1, 10, offset_s=300)),
        has_secret=False,
    ),
    "the first node returns after the others have restarted": Plan(
        nodes=3,
        faults=(Restart((1,), 10, 240, how="leave"), Restart((2, 3), 70, 20, how="leave", keeps_data=True)),
    ),
    "a site restarts without data": Plan(
        nodes=4,
        seeds={1: (1,), 2: (1,), 3: (3,), 4: (3,)},
        cluster_name="shop",
        faults=(Join((1,), 6, 0, target=3), Cut((3, 4), 20, 20, others=(1, 2)), Restart((3, 4), 20, 15)),
    ),
    "two sites restart without data behind one partition": Plan(
        nodes=21,
        seeds={node: (1 if node < 13 else 13 if node < 21 else 21,) for node in range(1, 22)},
        faults=(
            Distance((21,), 0, others=tuple(range(1, 21)), round_trip_s=0.5),
            Join((1,), 6, 0, target=13),
            Join((1,), 6, 0, target=21),
            Cut(tuple(range(1, 13)), 30, 40, others=tuple(range(13, 22))),
            Restart(tuple(range(13, 22)), 45, 3, how="crash"),
        ),
        random_seed=5,
    ),
    "one clock is wrong": Plan(nodes=10, faults=(WrongClock((10,), 150, offset_s=300),), tail_s=90),
    "the only seed's clock is wrong at first": Plan(
        nodes=3, faults=(WrongClock((1,), 0, 70.7, offset_s=-300),)
    ),
    "a member pauses behind a broken link": Plan(
        nodes=4, faults=(Cut((1,), 10, others=(4,)), Pause((4,), 14, 4.5)), tail_s=10
    ),
    "a member pauses while a request on a broken link times out": Plan(
        nodes=7,
        faults=(
            Distance((1,), 0, others=(2, 3, 4, 5, 6, 7), round_trip_s=0.15),
            Cut((4,), 40, 14.6, others=(3,)),
            Join((4,), 40.3, 0, target=3),
            Pause((3,), 43.7, 4),
        ),
        seeds={1: (1,), 2: (2,), 3: (2,), 4: (4,), 5: (4,), 6: (4,), 7: (4,)},
        tail_s=10,
    ),
    "the only relay's own link has just been repaired": Plan(
        nodes=4,
        faults=(
            Cut((3,), 40, 93.7, others=(2,)),
            Cut((1,), 42.6, 37.5, others=(4,), how="refused"),
            Cut((2,), 95, 40, others=(4,)),
        ),
        has_secret=False,
        random_seed=51250,
    ),
    "a site returns by a longer route": Plan(
        nodes=6,
        faults=(
            Cut((5, 6), 20, 40, others=(1, 2, 3, 4)),
            Distance((5, 6), 30, others=(1, 2, 3, 4), round_trip_s=0.3),
        ),
    ),
    "a dead member returns with a wrong clock": Plan(
        nodes=3, faults=(WrongClock((1,), 40, offset_s=86_400), Restart((1,), 69.3, 213.8, how="leave"))
    ),
    "join is run over a broken link": Plan(
        nodes=5, faults=(Cut((2,), 10, 20, others=(3,)), Join((2,), 11, 0, target=3))
    ),
    "a node's own link fails twice": Plan(nodes=5, faults=(Outage((5,), 10, 15), Outage((5,), 50, 15))),
    "a node's own link fails during a pull from far away": Plan(
        nodes=4,
        faults=(
            Distance((1, 2), 0, others=(3, 4), round_trip_s=0.3),
            Outage((1,), 40, 24.3),
            Outage((2,), 66.3, 33.6),
        ),
        cluster_name="shop",
        random_seed=50066,
    ),
    "hosts are lost just after a pause, a restart and a restart without data": Plan(
        nodes=20,
        faults=(
            Pause((3,), 10, 4),
            Restart((3,), 14.5, how="power"),
            Restart((4,), 30, 1, keeps_data=True),
            Restart((5,), 30, 1),
            Restart((4, 5), 35, how="power"),
        ),
        tail_s=10,
    ),
    "a throttled node loses half of its members": Plan(
        nodes=24, faults=(CpuQuota((1,), 10, share=0.025), Restart(tuple(range(13, 25)), 15)), tail_s=10
    ),
    "a member runs for 0.2 s in every 9.2 s": Plan(
        nodes=8, faults=(Pause((7,), 10, 4), *(Pause((7,), 14.25 + 9.25 * n, 9) for n in range(11))), tail_s=1
    ),
    "a check fails on a host whose clock is an hour fast": Plan(
        nodes=6, faults=(WrongClock((4,), 10, offset_s=3600), FailingCheck((4,), 20))
    ),
    "the network fails for 4.5 s, five times": Plan(
        nodes=8,
        faults=tuple(Outage(tuple(range(1, 9)), 20 + 20.3 * n, 4.5) for n in range(5)),
        has_secret=False,
        tail_s=10,
    ),
    "a member restarts gracefully behind a broken link": Plan(
        nodes=6, faults=(Cut((3,), 10, others=(4,)), Restart((4,), 30, 40, how="leave", keeps_data=True))
    ),
}


@pytest.mark.parametrize("situation", PLANS)
def test_no_property_is_violated(situation):
    assert [violation.text for violation in check_plan(PLANS[situation])] == []


def test_two_sites_merge_within_a_round_of_a_join_command():
    seeds = {node: (1 if node < 16 else 16,) for node in range(1, 31)}
    world = HonestCluster(Plan(nodes=30, seeds=seeds, faults=(Join((1,), 6, 0, target=16),))).world
    world.run_until(9)
    assert {len(each.node.table) for each in world.live_nodes()} == {29}
