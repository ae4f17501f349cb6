"""The first list that a starting node calls complete has every running member, and does not come late."""

import re

import pytest

from gossip.core.settings import Settings
from gossip.lab.sim.network import block_between
from tests.support.core.starts import StartingWorld
from tests.support.simulated_nodes import start_cluster
from tools.cpu_model.cpu import CpuLimit
from tools.cpu_model.world import CpuLimitedWorld

ROUND_S = 3.1  # the first node of a cluster reads a table in its first round
DEADLINE_S = 6.2


@pytest.fixture(params=range(3))
def world(request):
    return StartingWorld(request.param)


def restart(world, nodes, down_s, *, keep_snapshot=False):
    for each in nodes:
        world.stop(each.address)
    world.run_for(down_s)
    return [world.restart(each.address, keep_snapshot=keep_snapshot) for each in nodes]


def assert_answer(world, nodes, size, within_s):
    answer = world.await_answer(*nodes)
    assert answer.nodes == size
    assert answer.after_s < within_s


# Never a fraction.


@pytest.mark.parametrize(("size", "fresh", "down_s"), [(2, 1, 1), (3, 2, 45), (10, 2, 0), (10, 7, 5)])
def test_nodes_that_restart_with_their_seed_wait_for_the_running_members(world, size, fresh, down_s):
    assert_answer(world, restart(world, world.form(size)[:fresh], down_s), size, ROUND_S)


def test_a_fresh_peer_of_a_release_without_stages_does_not_vouch(world):
    seed, other, *_ = world.form(5)
    seed.reply_filter = lambda reply: re.sub(rb" (idle|probing)\n$", b"\n", reply)
    restart(world, [seed, other], 3)
    assert_answer(world, [other], 5, ROUND_S)


def test_a_chain_of_fresh_nodes_waits_until_it_reaches_the_cluster(world):
    world.form(6)
    chain = []
    for number in (9, 8, 7):  # each starts before its seed
        chain.append(world.start(number, seeds=[number - 1]))
        world.run_for(0.1)
    answer = world.await_answer(*chain)
    assert answer.nodes > 6
    assert answer.after_s < DEADLINE_S


def test_a_busy_host_waits_for_all_members_and_so_does_a_node_that_joins_through_it():
    class BusyWorld(StartingWorld, CpuLimitedWorld):
        pass

    world = BusyWorld(0, cpu_limit=CpuLimit(cores=64, start_s=0.001))
    start_cluster(world, Settings(), 60)
    world.run_for(3)
    busy = world.start(61)
    world.cpus.set_quota(busy.address, 0.006)
    follower = world.start(62, seeds=[61])
    assert world.await_answer(follower).nodes == 62
    assert world.await_answer(busy).nodes > 60


def test_a_stall_does_not_use_up_the_wait(world):
    world.form(5)
    node = world.start(6)
    while not node.node.table:
        world.run_for(0.001)
    world.freeze(node.address, 8)
    assert world.await_answer(node).nodes == 6


def test_the_budget_for_legacy_peers_does_not_use_up_the_wait(world):
    world.add_legacy_peers(range(1, 71))
    assert world.await_answer(world.start(71, "gossip.interval_s=10")).nodes == 71


def test_members_that_are_dead_only_in_the_snapshot_are_awaited(world):
    *others, node = world.form(6)
    world.network.filters.append(block_between({node.address}, {each.address for each in others}))
    world.streams.watch_for_silence()
    world.run_for(40)
    assert not node.node.table
    world.network.heal(world.now)
    assert_answer(world, restart(world, [node], 0, keep_snapshot=True), 6, DEADLINE_S)


# Never late.


def test_a_lone_node_waits_half_a_minute(world):
    assert world.await_answer(world.start(1)) == (pytest.approx(30, abs=0.1), 1)


@pytest.mark.parametrize(("size", "seeds"), [(2, [1]), (3, [1]), (3, [1, 2, 3]), (3, [1, 99])])
def test_a_new_cluster_answers_within_a_round(world, size, seeds):
    assert_answer(world, [world.start(1 + each, seeds=seeds) for each in range(size)], size, ROUND_S)


def test_a_seed_that_has_been_alone_for_a_while_delays_nobody(world):
    world.form(1)
    assert_answer(world, [world.start(2)], 2, 0.5)


@pytest.mark.parametrize(("keep_snapshot", "within_s"), [(True, 0.5), (False, ROUND_S)])
def test_a_whole_cluster_restarts(world, keep_snapshot, within_s):
    assert_answer(world, restart(world, world.form(5), 3, keep_snapshot=keep_snapshot), 5, within_s)


@pytest.mark.parametrize("gone", [0, 1], ids=["the seed", "another member"])
def test_a_former_member_that_is_switched_off_is_not_awaited(world, gone):
    nodes = world.form(4)
    world.stop(nodes[gone].address)
    nodes[gone].silent = True
    world.run_for(1)
    assert_answer(world, restart(world, nodes[-1:], 15, keep_snapshot=True), 3, 0.5)


@pytest.mark.parametrize("silent", [False, True])
def test_invented_candidates_do_not_move_the_deadline(world, silent):
    liar, *_ = world.form(4)
    invented = world.add_legacy_peers(range(100, 300), alive=False, silent=silent)
    liar.reply_filter = lambda reply: reply.replace(b"#uptime", invented + b"#uptime")
    assert_answer(world, [world.start(5)], 5, DEADLINE_S)


@pytest.mark.parametrize(("size", "within_s"), [(1, DEADLINE_S), (3, 0.5)])
def test_a_seed_that_claims_to_be_waiting_for_ever(world, size, within_s):
    liar, *_ = world.form(size)
    liar.reply_filter = lambda reply: re.sub(rb"(#uptime \d+) .*", rb"\1 0 probing", reply)
    assert_answer(world, [world.start(size + 1)], size + 1, within_s)


@pytest.mark.parametrize("seed", range(12))
def test_a_node_that_has_waited_for_its_seed_does_not_accept_its_empty_list(seed):
    world = StartingWorld(seed)
    first, *_ = world.form(4)
    world.stop(first.address)
    world.run_for(1)
    newcomer = world.start(9)
    world.run_for(2 + seed / 10)
    world.restart(first.address, keep_snapshot=False)
    assert world.await_answer(newcomer).nodes == 5
