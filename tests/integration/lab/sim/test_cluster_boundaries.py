"""Two unnamed clusters stay apart unless a seed connects them, and one cluster always finds itself again."""

import pytest
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.lab.sim.network import isolate
from tests.support.core.harness import make_settings
from tools.scripted_world import ScriptedWorld

pytestmark = pytest.mark.parametrize("size", [2, 8])
NEW, OTHER = Address("10.0.9.1", 5001), Address("10.0.9.2", 5001)


class Site(ScriptedWorld):
    """A formed cluster of named `hosts`. The first has no seeds, and is the seed of the others."""

    def __init__(self, size: int) -> None:
        super().__init__(seed=size)
        self.warnings: list[ev.Event] = []
        self.observe(lambda _, event, __: self.warnings.append(event), ev.AddressReused)
        self.hosts = [Address(f"10.0.0.{number}", 5001) for number in range(1, size + 1)]
        self.add(self.hosts[0])
        for host in self.hosts[1:]:
            self.add(host, self.hosts[0])
        self.wait(20)

    def add(self, address: Address, *seeds: Address) -> None:
        node = {"name": f"host-{address.host}", "join": tuple(map(str, seeds)), "data_dir": "data"}
        self.add_node(make_settings(node=node), address)

    def configure(self, address: Address, *seeds: Address, name: str = "") -> None:
        """Give a stopped host these seeds, and perhaps another name."""
        settings = self.nodes[address].settings
        node = replace(settings.node, join=tuple(map(str, seeds)), name=name or settings.node.name)
        self.nodes[address].settings = replace(settings, node=node)

    def restart_with(self, address: Address, *seeds: Address) -> None:
        """Restart a running host with its data and these seeds."""
        self.stop(address)
        self.configure(address, *seeds)
        self.restart(address, keep_snapshot=True)

    def end(self, address: Address, how: str) -> None:
        if how == "left":
            self.stop(address)
        else:
            self.kill(address, silent=how == "vanished")

    def wait(self, seconds: float) -> None:
        self.run_until(self.now + seconds)

    def assert_clusters(self, *clusters: list[Address]) -> None:
        self.wait(120)
        seen = {each.address: {each.address, *each.node.table} for each in self.live_nodes()}
        assert seen == {address: set(cluster) for cluster in clusters for address in cluster}


each_end = pytest.mark.parametrize("how", ["left", "crashed", "vanished"])
each_pause = pytest.mark.parametrize("pause_s", [0.3, 20])
with_and_without_data = pytest.mark.parametrize("has_data", [True, False], ids=["data", "no data"])


@each_end
@each_pause
def test_the_first_node_of_another_cluster_gets_a_members_address(size, how, pause_s):
    site = Site(size)
    *others, reused = site.hosts
    site.end(reused, how)
    site.wait(pause_s)
    site.configure(reused, name="stranger")
    site.restart(reused, keep_snapshot=False)
    site.wait(60)
    site.add(NEW, reused)
    site.assert_clusters(others, [reused, NEW])


def test_a_saved_address_does_not_vouch_for_another(size):
    site = Site(size + 1)
    first, *middle, last = site.hosts
    for host in site.hosts:
        site.kill(host)
    for host in site.hosts[1:]:
        site.configure(host, last, name=f"stranger-{host.host}")
        site.restart(host, keep_snapshot=False)
    site.wait(20)
    site.restart(first, keep_snapshot=True)
    site.assert_clusters([first], [*middle, last])


@each_end
def test_a_member_without_data_is_not_readmitted_while_it_joins_another_cluster(size, how):
    site = Site(size)
    *others, mover = site.hosts
    site.add(NEW)
    site.end(mover, how)
    site.configure(mover, NEW)
    site.freeze(NEW, 1.8)
    site.wait(0.3)
    site.restart(mover, keep_snapshot=False)
    site.assert_clusters(others, [mover, NEW])


def test_a_member_joins_a_new_seed_that_answers_late_and_has_members(size):
    site = Site(size)
    host = site.hosts[-1]
    site.restart_with(host, NEW)
    site.add(OTHER)
    site.wait(30)
    site.freeze(host, 1)  # until the seed has met its own member
    site.add(NEW, OTHER)
    site.assert_clusters([*site.hosts, NEW, OTHER])
    assert site.nodes[host].snapshot.seeds == (str(NEW),)


@pytest.mark.parametrize("has_typo", [False, True], ids=["at once", "after a typo"])
def test_a_member_moves_alone_while_its_former_seed_runs(size, has_typo):
    site = Site(size)
    *others, mover = site.hosts
    site.add(NEW)
    site.add(OTHER, NEW)
    site.wait(5)
    if has_typo:
        site.restart_with(mover, Address("10.0.9.99", 5001))
        site.wait(20)
    site.restart_with(mover, NEW)
    site.assert_clusters(others, [mover, NEW, OTHER])


@each_end
@each_pause
@with_and_without_data
@pytest.mark.parametrize("who", ["first node", "with seeds", "without seeds", "with a dead seed"])
def test_a_restarted_member_rejoins(size, how, pause_s, has_data, who):
    site = Site(size)
    host = site.hosts[0 if who == "first node" else -1]
    site.end(host, how)
    if who == "without seeds":
        site.configure(host)
    elif who == "with a dead seed":
        site.configure(host, NEW)
    site.wait(pause_s)
    site.restart(host, keep_snapshot=has_data)
    site.assert_clusters(site.hosts)
    assert not site.warnings


@each_end
@pytest.mark.parametrize("index", [0, -1], ids=["first node", "with seeds"])
def test_a_replacement_with_another_name_joins_through_a_seed(size, how, index):
    site = Site(size)
    host = site.hosts[index]
    site.end(host, how)
    site.wait(20)
    site.configure(host, *site.hosts[:index][:1], name="replacement")
    site.restart(host, keep_snapshot=False)
    site.assert_clusters(site.hosts)


@each_end
@pytest.mark.parametrize("with_data", [slice(None), slice(0), slice(1), slice(1, None)], ids=str)
@pytest.mark.parametrize("order", [1, -1], ids=["seed first", "seed last"])
def test_a_whole_cluster_restarts(size, how, with_data, order):
    site = Site(size)
    for host in site.hosts:
        site.end(host, how)
    for host in site.hosts[::order]:
        site.wait(5)
        site.restart(host, keep_snapshot=host in site.hosts[with_data])
    site.assert_clusters(site.hosts)


@pytest.mark.parametrize("has_joined", [True, False], ids=["a member", "alone"])
def test_a_cluster_restarts_with_a_new_seed_that_starts_last(size, has_joined):
    site = Site(size)
    for host in site.hosts:
        site.restart_with(host, NEW)
    site.wait(30)
    site.add(NEW, *site.hosts[:has_joined])
    site.assert_clusters([*site.hosts, NEW])


@pytest.mark.parametrize("restarts", [False, True], ids=["all keep running", "one loses its data"])
def test_a_partition_heals(size, restarts):
    site = Site(size)
    near, far = site.hosts[: size // 2], site.hosts[size // 2 :]
    site.network.filters.append(isolate(near))
    site.assert_clusters(near, far)
    if restarts:
        site.kill(far[-1])
        site.restart(far[-1], keep_snapshot=False)
        site.wait(60)
    site.network.heal(site.now)
    site.assert_clusters(site.hosts)
