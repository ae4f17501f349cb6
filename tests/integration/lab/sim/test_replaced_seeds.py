"""A cluster stays whole when its seed is replaced, and blames nobody when a lost host's IP is reused."""

import pytest
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.states import MemberState
from gossip.core.wire.address import Address
from gossip.lab.sim.clock import NodeClock
from gossip.lab.sim.node import Endpoint
from gossip.lab.sim.scenario import Scenario
from tools.search.seeds import BALANCER, SEED_NAME, SeedWorld
from tools.search.setups import apply_setup

pytestmark = [
    pytest.mark.parametrize("size", [2, 8]),
    pytest.mark.parametrize("setup", ["plain", "production"]),
]
with_and_without_restart = pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
SEED, NEW_SEED = Address("10.0.0.1", 5001), Address("10.0.9.1", 5001)


class WebServer(Endpoint):
    def build_reply(self, client_ip, request, now):
        return b"HTTP/1.1 400 Bad Request\r\nServer: nginx\r\nConnection: close\r\n\r\n"


class Site(SeedWorld):
    """A formed cluster. `SEED` has no seeds, and the other `hosts` reach it through `join`."""

    def __init__(self, size: int, setup: str, join: Address | str = SEED) -> None:
        super().__init__(size)
        self.settings = apply_setup(Scenario(), setup).settings
        self.events: list[ev.Event] = []
        self.observe(lambda _, event, __: self.events.append(event))
        self.hosts = [Address(f"10.0.0.{number}", 5001) for number in range(2, size + 1)]
        self.add(SEED)
        self.named = [SEED]
        self.forward(BALANCER, SEED)
        for host in self.hosts:
            self.add(host, str(join))
        self.run_for(20)
        self.assert_cluster(SEED, *self.hosts)

    def add(self, address: Address, *join: str) -> None:
        node = replace(self.settings.node, name=f"host-{address.host}", join=join, data_dir="data")
        self.add_node(replace(self.settings, node=node), address)

    def restart_host(self, host: Address, *join: str) -> None:
        """Restart a host with its data, and with other seeds if any are given."""
        self.stop(host)
        sim_node = self.nodes[host]
        node = replace(sim_node.settings.node, join=join or sim_node.settings.node.join)
        sim_node.settings = replace(sim_node.settings, node=node)
        self.restart(host, keep_snapshot=True)
        self.run_for(5)

    def start_web_server(self, address: Address) -> None:
        """Give the address of a stopped host to a web server."""
        del self._routes[address]
        self.add_guest(WebServer(address, self.settings, NodeClock()))

    def find(self, *kinds: type[ev.Event]) -> list[ev.Event]:
        return [event for event in self.events if isinstance(event, kinds)]

    def list_failing(self) -> list[Address]:
        """Return the hosts that report a failing seed."""
        return [host for host in self.hosts if self.nodes[host].node.views.status().seed_failures]

    def assert_cluster(self, *members: Address) -> None:
        seen = {each.address: {each.address, *each.node.table} for each in self.live_nodes()}
        assert seen == {address: {*members} for address in members}


@pytest.mark.parametrize("is_silent", [False, True], ids=["crashed", "vanished"])
def test_hosts_keep_their_keys_and_members_while_a_lost_seed_is_replaced(size, setup, is_silent):
    site = Site(size, setup)
    keys = [site.nodes[host].node.local_record.key for host in site.hosts]
    site.kill(SEED, silent=is_silent)
    site.add(NEW_SEED)
    site.run_for(20)
    for host in site.hosts:
        site.restart_host(host, str(NEW_SEED))
        site.run_for(10)
        site.assert_cluster(NEW_SEED, *site.hosts)
    assert [site.nodes[host].node.local_record.key for host in site.hosts] == keys


@pytest.mark.parametrize(("is_lost", "within_s"), [(True, 20), (False, 32)], ids=["lost", "still running"])
def test_a_new_seed_is_found_under_the_former_seeds_name(size, setup, is_lost, within_s):
    site = Site(size, setup, SEED_NAME)
    site.run_for(200)  # for the back-off to grow
    if is_lost:
        site.kill(SEED)
    site.add(NEW_SEED)
    site.named = [NEW_SEED]
    site.run_for(within_s)
    site.assert_cluster(NEW_SEED, *site.hosts, *([] if is_lost else [SEED]))


@with_and_without_restart
def test_a_new_seed_is_found_at_the_lost_seeds_floating_ip(size, setup, restarts):
    site = Site(size, setup)
    site.kill(SEED)
    site.run_for(20)
    for host in site.hosts if restarts else ():
        site.restart_host(host)
    site.add(NEW_SEED)
    site.forward(SEED, NEW_SEED)
    site.run_for(30)
    site.assert_cluster(NEW_SEED, *site.hosts)
    assert not site.list_failing()


@with_and_without_restart
def test_a_seed_behind_a_balancer_fails_only_while_it_is_down(size, setup, restarts):
    site = Site(size, setup, BALANCER)
    for host in site.hosts if restarts else ():
        site.restart_host(host)
    site.run_for(30)
    assert not site.find(ev.JoinFailed)

    site.kill(SEED)
    site.run_for(11)
    assert site.list_failing() == site.hosts

    site.add(NEW_SEED)
    site.forward(BALANCER, NEW_SEED)
    site.run_for(20)
    site.assert_cluster(NEW_SEED, *site.hosts)
    assert not site.list_failing()


@with_and_without_restart
@pytest.mark.parametrize("after_s", [0, 1, 2, 4])
def test_a_lost_host_is_dead_although_a_web_server_answers_at_its_ip(size, setup, restarts, after_s):
    site = Site(size, setup)
    *others, lost = SEED, *site.hosts
    if restarts:
        site.restart_host(SEED)
    site.kill(lost, silent=True)
    site.run_for(after_s)
    site.start_web_server(lost)
    site.run_for(20)
    assert {site.nodes[host].node.membership.state_of(lost) for host in others} == {MemberState.DEAD}
    assert all(strike.strikes == 1 for strike in site.find(ev.StrikeGiven))
