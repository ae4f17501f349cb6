"""Inject a scenario's faults into a running world, and end them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.lab.sim.meters import DetectionMeter
from gossip.lab.sim.network import LinkFilter, isolate
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import (
    ClockJump,
    Clog,
    Fault,
    Freeze,
    Newcomers,
    Partition,
    Scenario,
    Slow,
    Stop,
    Storm,
    TargetedFault,
)
from gossip.lab.sim.world import SimulatedWorld

_LEAVING_S = 1.0  # how long a leaving node has to notify its peers


@dataclass(eq=False)
class FaultInjector:
    """Starts and ends a scenario's faults. Calls `on_node_started` for each new or restarted node."""

    world: SimulatedWorld
    roster: Roster
    scenario: Scenario
    rng: Random
    detection: DetectionMeter
    on_node_started: Callable[[Address], None]
    # The nodes that will restart, and whether from their snapshots.
    _down: dict[Address, bool] = field(default_factory=dict)
    _storms: list[Storm] = field(default_factory=list)
    _over: bool = False  # whether the fault phase has ended

    def schedule_faults(self) -> None:
        """Schedule all faults, counting their `at_round` from now."""
        for fault in self.scenario.faults:
            self._schedule(fault.at_round, partial(self._inject, fault))

    def heal(self) -> None:
        """End the fault phase: heal the network, restart temporarily stopped nodes, reset clock offsets."""
        self._over = True
        self.world.network.heal(self.world.now)
        for address in list(self._down):
            self._restart(address)
        for sim_node in self.world.nodes.values():
            sim_node.clock.offset_s = 0.0

    def _schedule(self, rounds: float, callback: Callable[[], None]) -> None:
        """Run a callback after `rounds` rounds, unless the fault phase has ended by then."""

        def unless_over() -> None:
            if not self._over:
                callback()

        self.world.call_at(self.world.now + rounds * self.scenario.settings.gossip.interval_s, unless_over)

    def _inject(self, fault: Fault) -> None:
        """Start one fault now, and schedule its end if it has one."""
        network = self.world.network
        match fault:
            case Stop():
                for at, address in enumerate(self._choose_targets(fault)):
                    self._schedule(at * fault.every_rounds, partial(self._stop, address, fault))
            case Newcomers():
                for at in range(fault.count):
                    self._schedule(
                        at * fault.every_rounds,
                        lambda: self.on_node_started(self.roster.add_newcomer().address),
                    )
            case Partition():
                link_filter = isolate(frozenset(self._choose_targets(fault)), one_way=fault.one_way)
                network.filters.append(link_filter)
                self._schedule(fault.for_rounds, partial(self._end_partition, link_filter))
            case Storm():
                self._storms.append(fault)
                self._apply_storms()
                self._schedule(fault.for_rounds, partial(self._end_storm, fault))
            case Slow():
                self._degrade_links(network.extra_s, fault.delay_s, fault)
            case Clog():
                self._degrade_links(network.bytes_per_s, fault.bytes_per_s, fault)
            case Freeze():
                for address in self._choose_targets(fault):
                    self.world.freeze(address, fault.for_s)
            case ClockJump():
                for address in self._choose_targets(fault):
                    self.world.nodes[address].clock.offset_s += fault.jump_s

    def _choose_targets(self, fault: TargetedFault) -> list[Address]:
        """Choose the nodes that a fault affects, from the initial nodes only."""
        if fault.rack:
            return self.roster.list_rack(fault.rack)
        everyone = self.roster.addresses
        count = fault.count or round(fault.share * len(everyone))
        return self.rng.sample(everyone, min(count, len(everyone)))

    def _degrade_links(self, limits: dict[Address, Any], limit: float, fault: Slow | Clog) -> None:
        """Set `limits[address] = limit` for each target of the fault, while the fault lasts."""
        targets = self._choose_targets(fault)
        limits |= dict.fromkeys(targets, limit)

        def end() -> None:
            for address in targets:
                limits.pop(address, None)

        self._schedule(fault.for_rounds, end)

    def _stop(self, address: Address, fault: Stop) -> None:
        """Stop a live node. For a graceful leave, give it a moment to announce that first."""
        sim_node = self.world.nodes[address]
        if not sim_node.alive:
            return
        if fault.how == "leave":
            self.detection.track_death(address)
            self.world.handle(sim_node, sim_node.node.handle_stop)
            sim_node.timers.clear()
            generation = sim_node.generation
            self.world.call_at(self.world.now + _LEAVING_S, lambda: self._kill(address, fault, generation))
        else:
            self._kill(address, fault, sim_node.generation)

    def _kill(self, address: Address, fault: Stop, generation: int) -> None:
        """Kill a node unless it has stopped since `generation`, and schedule its restart if any."""
        world = self.world
        sim_node = world.nodes[address]
        if sim_node.generation != generation:
            return
        if fault.how == "leave":
            sim_node.snapshot = sim_node.node.snapshot(world.read_clock(sim_node))
        world.kill(address, silent=fault.how == "silent")
        if fault.how != "leave":
            self.detection.track_death(address)
        if fault.for_rounds:
            self._down[address] = fault.keep
            if self._over:
                self._restart(address)
            else:
                self._schedule(fault.for_rounds, partial(self._restart, address))

    def _restart(self, address: Address) -> None:
        """Restart a node if it is still waiting for its restart."""
        keep = self._down.pop(address, None)
        if keep is not None:
            self.world.restart(address, keep_snapshot=keep)
            self.on_node_started(address)

    def _end_partition(self, link_filter: LinkFilter) -> None:
        """Remove a partition's filter, and record when the network healed."""
        self.world.network.filters.remove(link_filter)
        self.world.network.healed_at = self.world.now

    def _end_storm(self, fault: Storm) -> None:
        self._storms.remove(fault)
        self._apply_storms()

    def _apply_storms(self) -> None:
        """Set the links to their usual losses plus those of every storm."""
        links = self.scenario.links
        for storm in self._storms:
            links = replace(
                links,
                loss=1 - (1 - links.loss) * (1 - storm.loss),
                truncated=1 - (1 - links.truncated) * (1 - storm.truncated),
            )
        self.world.network.links = links
