"""Create the nodes of a scenario: their addresses, racks, clocks and settings, and which of them lie."""

from random import Random

from msgspec.structs import replace

from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.membership.local_node import Identity
from gossip.core.snapshot import PersistedMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.record import Record, sign_record
from gossip.lab.sim.clock import NodeClock
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.scenario import Scenario, Stop
from gossip.lab.sim.world import SimulatedWorld

_DATA_DIR = "kept"  # never opened; a non-empty value makes the core request snapshots


def make_node_address(number: int) -> Address:
    """Return the address of node `number`, counting from 1. Each node has its own IP."""
    return Address(f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 5001)


class Roster:
    """A scenario's initial nodes, assigned to racks round-robin. `liars` are those that will attack."""

    def __init__(self, world: SimulatedWorld, scenario: Scenario, rng: Random) -> None:
        self._world = world
        self._scenario = scenario
        self._rng = rng
        self._node_count = scenario.nodes
        # Snapshots are expensive here, so nodes take them only if one of them restarts with its data.
        self._needs_snapshots = any(isinstance(fault, Stop) and fault.keep for fault in scenario.faults)
        self.addresses = [make_node_address(number) for number in range(1, scenario.nodes + 1)]
        self.liars = set(self._draw_across_racks(scenario.liar_count))

    def start(self) -> list[SimNode]:
        """Start and return all nodes: with full tables, or having to join, as `Scenario.start` says."""
        scenario = self._scenario
        clocks = [self._draw_clock() for _ in self.addresses]
        if scenario.start == "joining":
            return [
                self._add_node(each, None, clock) for each, clock in zip(self.addresses, clocks, strict=True)
            ]
        signatures = self._world.signatures
        node = scenario.settings.node
        records: list[tuple[Record, Identity]] = []
        for address, clock in zip(self.addresses, clocks, strict=True):
            secret = signatures.new_secret()
            time_ms = int(1000 * clock.read(0.0).wall)
            bound = self._binding_of(address)
            record = sign_record(
                address,
                time_ms,
                node.state,
                bound.name,
                bound.tags,
                node.cluster,
                secret,
                signatures,
                started_at=time_ms // 1000,
            )
            # One millisecond earlier, so that the node's first record is the one that its peers hold.
            records.append((record, Identity(secret, time_ms - 1)))
        known = tuple(
            PersistedMember(record.entry, record, "join", self._binding_of(record.address))
            for record, _ in records
        )
        nodes = [
            self._add_node(record.address, Snapshot(record.address, identity, known, ()), clock)
            for (record, identity), clock in zip(records, clocks, strict=True)
        ]
        for sim_node in nodes:
            sim_node.node.membership.assume_alive()
        return nodes

    def add_newcomer(self) -> SimNode:
        """Start an additional honest node that has to join. It is not added to `addresses`."""
        self._node_count += 1
        return self._add_node(make_node_address(self._node_count), None, self._draw_clock())

    def list_rack(self, number: int) -> list[Address]:
        """Return the nodes in a rack. Racks are numbered from 1."""
        return self.addresses[number - 1 :: self._scenario.racks]

    def _add_node(self, address: Address, snapshot: Snapshot | None, clock: NodeClock) -> SimNode:
        """Derive a node's settings from the scenario's, and start the node."""
        # Join through three nodes that are far apart, so that a lost rack rarely takes all three.
        third = max(1, len(self.addresses) // 3)
        seeds = [other for other in self.addresses[::third][:3] if other != address]
        honest = next(other for other in self.addresses if other not in self.liars)
        # If all its seeds were liars, they could eclipse the node, and no protocol could prevent that.
        if honest != address and self.liars.issuperset(seeds):
            seeds.append(honest)
        common = self._scenario.settings
        data_dir = _DATA_DIR if self._needs_snapshots else ""
        join = tuple(map(str, seeds))
        node = replace(common.node, listen=str(address), advertise="", join=join, data_dir=data_dir)
        # An eclipse attack targets an honest member.
        is_eclipse = STRATEGIES[self._scenario.attack].is_eclipse
        victim = str(honest) if is_eclipse else self._scenario.victim
        adversary = replace(common.adversary, on=False, victim=victim)
        # Nobody runs `explain` here, and its history takes a third of the time when many nodes lie.
        explain = replace(common.explain, history=0)
        settings = replace(common, node=node, adversary=adversary, explain=explain)
        return self._world.add_node(settings, address, snapshot, clock, self._binding_of(address))

    def _binding_of(self, address: Address) -> Binding:
        return Binding(f"host-{address.host}", {"role": "web"}) if self._scenario.has_passes else UNBOUND

    def _draw_clock(self) -> NodeClock:
        """Return a clock with a random offset and drift within the scenario's limits."""
        clocks = self._scenario.clocks
        offset_s = self._rng.uniform(-clocks.offset_s, clocks.offset_s)
        return NodeClock(offset_s, self._rng.uniform(-clocks.drift, clocks.drift))

    def _draw_across_racks(self, count: int) -> list[Address]:
        """Draw nodes at random, spread evenly over the racks."""
        racks = [self.list_rack(number) for number in range(1, self._scenario.racks + 1)]
        for rack in racks:
            self._rng.shuffle(rack)
        return [rack[at] for at in range(len(racks[0])) for rack in racks if at < len(rack)][:count]
