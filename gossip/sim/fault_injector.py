"""TODO: split from gossip/sim/simulation.py."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.sim import scenario as faults
from gossip.sim.meters import DetectionMeter
from gossip.sim.network import LinkFilter, isolate
from gossip.sim.roster import Roster
from gossip.sim.scenario import Fault, Scenario, Stop, Storm, TargetedFault
from gossip.sim.world import World

_LEAVING_S = 1.0  # how long a leaving node has to tell others


class FaultInjector(Struct, eq=False):
    """Schedules the faults of a scenario. Calls `revived` for every node that starts, or starts again."""

    _world: World
    _roster: Roster
    _scenario: Scenario
    _rng: Random
    _detection: DetectionMeter
    _on_node_started: Callable[[Address], None]
    _down: dict[Address, bool] = {}  # nodes that will return, and whether with their data
    _storms: list[Storm] = []
    _over: bool = False

    def schedule_faults(self) -> None:
        for fault in self._scenario.faults:
            self._schedule(fault.at_round, partial(self._inject, fault))

    def heal(self) -> None:
        """End all faults. Nodes that stopped for a while come back, and everybody can reach everybody."""
        self._over = True
        self._world.network.heal(self._world.now)
        for address in list(self._down):
            self._restart(address)
        for actor in self._world.nodes.values():
            actor.clock.offset_s = 0.0

    def _schedule(self, rounds: float, call: Callable[[], None]) -> None:
        def unless_over() -> None:
            if not self._over:
                call()

        self._world.call_at(self._world.now + rounds * self._scenario.settings.gossip.interval_s, unless_over)

    def _inject(self, fault: Fault) -> None:
        network = self._world.network
        match fault:
            case Stop():
                for at, address in enumerate(self._choose_targets(fault)):
                    self._schedule(at * fault.every_rounds, partial(self._stop, address, fault))
            case faults.Newcomers():
                for at in range(fault.count):
                    self._schedule(
                        at * fault.every_rounds,
                        lambda: self._on_node_started(self._roster.add_newcomer().address),
                    )
            case faults.Partition():
                cut = isolate(frozenset(self._choose_targets(fault)), one_way=fault.one_way)
                network.filters.append(cut)
                self._schedule(fault.for_rounds, partial(self._end_partition, cut))
            case Storm():
                self._storms.append(fault)
                self._apply_storms()
                self._schedule(fault.for_rounds, partial(self._end_storm, fault))
            case faults.Slow():
                self._degrade_links(network.extra_s, fault.delay_s, fault, fault.for_rounds)
            case faults.Clog():
                self._degrade_links(network.bytes_per_s, fault.bytes_per_s, fault, fault.for_rounds)
            case faults.Freeze():
                for address in self._choose_targets(fault):
                    self._world.freeze(address, fault.for_s)
            case faults.ClockJump():
                for address in self._choose_targets(fault):
                    self._world.nodes[address].clock.offset_s += fault.jump_s

    def _choose_targets(self, fault: TargetedFault) -> list[Address]:
        """Choose the nodes that a fault hits. Newcomers are never among them."""
        if fault.rack:
            return self._roster.list_rack(fault.rack)
        everyone = self._roster.addresses
        count = fault.count or round(fault.share * len(everyone))
        return self._rng.sample(everyone, min(count, len(everyone)))

    def _degrade_links(
        self, burdens: dict[Address, Any], burden: float, fault: TargetedFault, for_rounds: float
    ) -> None:
        slow = self._choose_targets(fault)
        burdens |= dict.fromkeys(slow, burden)

        def end() -> None:
            for address in slow:
                burdens.pop(address, None)

        self._schedule(for_rounds, end)

    def _stop(self, address: Address, fault: Stop) -> None:
        actor = self._world.nodes[address]
        if not actor.alive:
            return
        if fault.how == "leave":
            self._detection.track_death(address)
            self._world.apply_output(actor, actor.node.handle_stop(self._world.read_clock(actor)))
            actor.timers.clear()
            life = actor.generation
            self._world.call_at(self._world.now + _LEAVING_S, lambda: self._kill(address, fault, life))
        else:
            self._kill(address, fault, actor.generation)

    def _kill(self, address: Address, fault: Stop, life: int) -> None:
        world = self._world
        actor = world.nodes[address]
        if actor.generation != life:
            return
        if fault.how == "leave":
            actor.snapshot = actor.node.snapshot(world.read_clock(actor))
        world.kill(address, silent=fault.how == "silent")
        if fault.how != "leave":
            self._detection.track_death(address)
        if fault.for_rounds:
            self._down[address] = fault.keep
            if self._over:
                self._restart(address)
            else:
                self._schedule(fault.for_rounds, partial(self._restart, address))

    def _restart(self, address: Address) -> None:
        keep = self._down.pop(address, None)
        if keep is not None:
            self._world.restart(address, keep_snapshot=keep)
            self._on_node_started(address)

    def _end_partition(self, cut: LinkFilter) -> None:
        self._world.network.filters.remove(cut)
        self._world.network.healed_at = self._world.now

    def _end_storm(self, fault: Storm) -> None:
        self._storms.remove(fault)
        self._apply_storms()

    def _apply_storms(self) -> None:
        """Set the links to their usual losses plus those of every storm."""
        links = self._scenario.links
        for storm in self._storms:
            links = replace(
                links,
                loss=1 - (1 - links.loss) * (1 - storm.loss),
                truncated=1 - (1 - links.truncated) * (1 - storm.truncated),
            )
        self._world.network.links = links
