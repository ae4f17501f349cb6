"""A role moves among three simulated hosts through random faults, and every node is asked for its holder."""

from random import Random

import pytest

from gossip.core.views.services import list_instances, select_instances
from gossip.core.wire.address import Address
from gossip.lab.sim.network import isolate
from tests.integration.server.test_directory import OWN, act, make_settings
from tools.scripted_world import ScriptedWorld

DATABASES = [Address(f"10.1.0.{number}", 5001) for number in (1, 2, 3)]
SERVICE = "services.primary={tags={role='db'}, port_tag='writes', single=true}"
ROLE = ["tags.role=db", "checks.primary={run='exec:true', sets_tags={writes=6379}}"]
POLICIES = ["health.fail_open=unsure", "health.fail_open=true", "health.keep_ill=true"]
STEP_S = 0.25
SETTLING_S = 90.0  # a former member is retried with back-off


class Cluster:
    """Three databases and a balancer, which all define the service. `holders` pass their role checks."""

    def __init__(self, seed):
        self.rng = Random(seed)
        self.world = ScriptedWorld(seed)
        self.holders = {DATABASES[0]}
        self.contests = 0  # how often a node would have listed two hosts without `single`
        for address in (OWN, *DATABASES):
            sets = [SERVICE, self.rng.choice(POLICIES), *(ROLE if address in DATABASES else ())]
            self.world.add_node(make_settings(address, *sets), address)

    def ask(self, node, *, single=True):
        now = self.world.read_clock(node)
        views = node.node.views
        service = views.policy.services[0]._replace(single=single)
        instances = list_instances(service, [*views.members(now), *views.tombstones(now)])
        return [each.member.address for each in select_instances(service, instances, views.policy)]

    def run(self, for_s, step_s=STEP_S):
        """Let the role checks report, and assert after each step that no node lists two hosts."""
        for _ in range(round(for_s / step_s)):
            self.world.run_until(self.world.now + step_s)
            for node in self.world.live_nodes():
                tags = {"writes": "6379"} if node.address in self.holders else {}
                act(self.world, node.address, "set_role_tags", tags)
                assert len(self.ask(node)) <= 1
                self.contests += len(self.ask(node, single=False)) > 1

    def disturb(self):
        world = self.world
        host = self.rng.choice([OWN, *DATABASES])
        if not world.nodes[host].alive:
            world.restart(host, keep_snapshot=self.rng.random() < 0.7)
            return
        database = self.rng.choice(DATABASES)
        faults = [
            lambda: self.holders.add(database),  # a promotion, before the former primary knows of it
            lambda: self.holders.add(database),
            lambda: self.holders.intersection_update({database}),
            lambda: world.kill(host, silent=self.rng.random() < 0.5),
            lambda: world.stop(host),
            lambda: act(world, host, "drain", self.rng.choice(["", None])),
            lambda: world.network.filters.append(isolate({host, database})),
            lambda: world.network.heal(world.now),
        ]
        self.rng.choice(faults)()

    def repair(self, holder):
        self.holders = {holder}
        self.world.network.heal(self.world.now)
        for address, node in self.world.nodes.items():
            if not node.alive:
                self.world.restart(address, keep_snapshot=True)
        self.run(STEP_S)
        for address in self.world.nodes:
            act(self.world, address, "drain", None)


@pytest.mark.parametrize("seed", range(5))
def test_no_node_lists_two_hosts_and_each_finds_the_only_holder(seed):
    cluster = Cluster(seed)
    cluster.run(10)
    for holder in DATABASES:
        for _ in range(12):
            cluster.disturb()
            cluster.run(cluster.rng.choice([0.25, 1, 4, 12]))
        cluster.repair(holder)
        cluster.run(SETTLING_S, step_s=3)
        assert [cluster.ask(node) for node in cluster.world.nodes.values()] == [[str(holder)]] * 4
    assert cluster.contests
