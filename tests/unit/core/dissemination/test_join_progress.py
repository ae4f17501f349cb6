"""Which nodes count as part of their cluster, depending on who is whose seed."""

import pytest
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.core.wire.address import Address
from gossip.lab.sim.roster import make_node_address as address_of
from tests.support.core.starts import StartingWorld

FLOATING_IP = "10.7.0.1"


def on_one_host(number):
    return Address(address_of(1).host, 6000 + number)


def start(world, address, seeds, *settings):
    sets = [f"node.listen={address}", f"node.join={[str(each) for each in seeds]}", *settings]
    return world.add_node(load_settings(sets=sets), address)


class ForwardingWorld(StartingWorld):
    """Requests to `FLOATING_IP` reach the first host."""

    def send_request(self, client, request, done):
        peer = request.peer
        if peer.host == FLOATING_IP:
            request = replace(request, peer=Address(address_of(1).host, peer.port))
        return super().send_request(client, request, done)


def list_joined(nodes):
    return [each.node.views.status().is_in_cluster for each in nodes]


@pytest.mark.parametrize("locate", [address_of, on_one_host])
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
def test_nodes_whose_seeds_run_all_join(seeds, gap_s, locate):
    world = StartingWorld(seed=1)
    nodes = []
    for number, own_seeds in enumerate(seeds, 1):
        world.run_for(gap_s)
        nodes.append(start(world, locate(number), map(locate, own_seeds)))
    world.run_for(10)
    assert list_joined(nodes) == [True] * 3


def test_workers_join_only_once_their_daemon_has():
    world = StartingWorld(seed=1)
    nodes = [start(world, on_one_host(1), [address_of(2)])]
    nodes += [start(world, on_one_host(each), [on_one_host(1)]) for each in (2, 3)]
    world.run_for(60)
    assert list_joined(nodes) == [False] * 3
    world.start(2, seeds=())
    world.run_for(10)
    assert list_joined(nodes) == [True] * 3


def test_hosts_join_although_the_first_lists_only_a_retired_seed():
    world = StartingWorld(seed=1)
    nodes = [world.start(1, seeds=(9,)), world.start(2), world.start(3)]
    world.run_for(10)
    assert list_joined(nodes) == [True] * 3


@pytest.mark.parametrize("settings", [(), ("tls.mode=require",)])
@pytest.mark.parametrize("seeds", [[1], [1, 1, 1], [2, 1], [2, 3, 1]])
def test_a_seed_may_be_named_by_an_address_that_it_does_not_advertise(seeds, settings):
    world = ForwardingWorld(seed=1)
    nodes = [
        start(world, on_one_host(number), [Address(FLOATING_IP, on_one_host(seed).port)], *settings)
        for number, seed in enumerate(seeds, 1)
    ]
    world.run_for(15)
    assert all(list_joined(nodes))


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_seed_with_a_snapshot_returns_while_the_other_seed_is_down(is_silent):
    world = StartingWorld(seed=1)
    for number in (1, 2):
        world.start(number, "node.data_dir=/var/lib/gossipd", seeds=(1, 2))
    world.run_for(60)
    world.kill(address_of(2), silent=is_silent)
    world.kill(address_of(1))
    nodes = [world.restart(address_of(1), keep_snapshot=True), start(world, on_one_host(1), [address_of(1)])]
    world.run_for(15)
    assert list_joined(nodes) == [True] * 2
