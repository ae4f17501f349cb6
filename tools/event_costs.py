"""Simulate what joins, restarts and the loss of a rack cost a cluster with a secret. See `tools/figures.py`.

Each host has a core of its own, and handshakes take CPU time (`tools/cpu_model`). The cluster begins
with full member tables, because forming one of 1,000 nodes takes a million simulated handshakes.
"""

from collections.abc import Iterator, Sequence
from itertools import permutations
from math import inf
from random import Random
from typing import NamedTuple

from gossip.core.events import Event, MemberBlacklisted
from gossip.core.settings import Settings, TlsSettings
from gossip.core.wire.address import Address
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Links, Scenario
from tools.cpu_model.cpu import CpuLimit
from tools.cpu_model.world import CpuLimitedWorld

_LAN = Links(delay_low_s=0.0001, delay_high_s=0.001)
_SECURED = Settings(tls=TlsSettings(secret=("cluster.secret",), mode="require"))
_RETURN_S, _RETURN_S_PER_NODE = 2.0, 0.015  # a member costs the returning host two handshakes, or 7 ms
_DETECTION_S = 15.0  # as ARCHITECTURE.md promises
_DOWN_S, _REST_S, _STEP_S, _TIMEOUT_S = 1.0, 12.0, 0.1, 120.0


class EventCost(NamedTuple):
    """The time until all running nodes list exactly each other, and the CPU time of an affected host."""

    event: str
    took_s: float
    target_s: float
    cpu_s: float
    false_deaths: int


class SecuredCluster:
    """A settled cluster, in which `play` causes one event after another."""

    def __init__(self, nodes: int, seed: int) -> None:
        self.world = CpuLimitedWorld(seed, _LAN, cpu_limit=CpuLimit(cores=nodes + 1, start_s=0.0))
        self._rng = Random(seed)
        self._roster = Roster(self.world, Scenario(nodes=nodes, settings=_SECURED), self._rng)
        cores = [each.node for each in self._roster.start()]
        for core, peer in permutations(cores, 2):  # or every node would begin by flooding its start time
            record = peer.local_record
            core.table.update(core.table.members[record.address], record.entry, record)
        self._false_deaths = 0
        self.world.observe(self._count_false_death, MemberBlacklisted)
        self._wait(_REST_S)

    def play(self) -> Iterator[EventCost]:
        """Yield the cost of each event as soon as it is known."""
        world = self.world
        addresses = self._roster.addresses
        return_s = _RETURN_S + _RETURN_S_PER_NODE * len(addresses)
        with_data, without_data, *rack = self._rng.sample(addresses, 2 + len(addresses) // 10)

        yield self._measure("a join", [self._roster.add_newcomer().address], return_s)
        for event, host in (("a restart", with_data), ("a restart without data", without_data)):
            world.stop(host)
            self._wait(_DOWN_S)
            world.restart(host, keep_snapshot=host == with_data)
            yield self._measure(event, [host], return_s)
        for host in rack:
            world.kill(host, silent=True)
        yield self._measure("a tenth is lost", rack, _DETECTION_S)
        for host in rack:
            world.restart(host, keep_snapshot=False)
        yield self._measure("that tenth returns", rack, return_s)

    def measure_idle_traffic(self) -> float:
        """Return the bytes that a node reads per second over a minute, without heartbeats, TLS and TCP."""
        before = self.world.total_bytes
        self._wait(60)
        return (self.world.total_bytes - before) / 60 / self.world.alive_count

    def _measure(self, event: str, hosts: Sequence[Address], target_s: float) -> EventCost:
        """Run until the nodes agree, and then a while longer, because a false death comes late."""
        world = self.world
        began = world.now
        used_before_s = self._read_cpu_s(hosts)
        self._false_deaths = 0
        while not self._all_agree() and world.now < began + _TIMEOUT_S:
            self._wait(_STEP_S)
        took_s = world.now - began if self._all_agree() else inf
        cpu_s = self._read_cpu_s(hosts) - used_before_s
        self._wait(_REST_S)
        return EventCost(event, took_s, target_s, cpu_s, self._false_deaths)

    def _all_agree(self) -> bool:
        nodes = [each.node for each in self.world.live_nodes()]
        return all(len(node.table) == len(nodes) - 1 and not node.membership.restored for node in nodes)

    def _read_cpu_s(self, hosts: Sequence[Address]) -> float:
        return sum(self.world.cpus.used_s[host] for host in hosts) / len(hosts)

    def _count_false_death(self, _observer: SimNode, event: Event, _at: float) -> None:
        assert isinstance(event, MemberBlacklisted)
        self._false_deaths += event.reason != "left" and self.world.nodes[event.member].alive

    def _wait(self, seconds: float) -> None:
        self.world.run_until(self.world.now + seconds)
