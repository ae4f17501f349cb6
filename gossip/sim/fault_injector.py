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
from gossip.sim.meters import Verdicts
from gossip.sim.network import Cut, cut_off
from gossip.sim.roster import Cast
from gossip.sim.scenario import Chosen, Fault, Scenario, Stop, Storm
from gossip.sim.world import World

_LEAVING_S = 1.0  # how long a leaving node has to tell others


class Faults(Struct, eq=False):
    """Schedules the faults of a scenario. Calls `revived` for every node that starts, or starts again."""

    _world: World
    _cast: Cast
    _scenario: Scenario
    _rng: Random
    _verdicts: Verdicts
    _revived: Callable[[Address], None]
    _down: dict[Address, bool] = {}  # nodes that will return, and whether with their data
    _storms: list[Storm] = []
    _over: bool = False

    def begin(self) -> None:
        for fault in self._scenario.faults:
            self._after(fault.at_round, partial(self._begin, fault))

    def heal(self) -> None:
        """End all faults. Nodes that stopped for a while come back, and everybody can reach everybody."""
        self._over = True
        self._world.network.heal(self._world.now)
        for address in list(self._down):
            self._return(address)
        for actor in self._world.actors.values():
            actor.clock.offset_s = 0.0

    def _after(self, rounds: float, call: Callable[[], None]) -> None:
        def unless_over() -> None:
            if not self._over:
                call()

        self._world.at(self._world.now + rounds * self._scenario.settings.gossip.interval_s, unless_over)

    def _begin(self, fault: Fault) -> None:
        network = self._world.network
        match fault:
            case Stop():
                for at, address in enumerate(self._choose(fault)):
                    self._after(at * fault.every_rounds, partial(self._stop, address, fault))
            case faults.Newcomers():
                for at in range(fault.count):
                    self._after(at * fault.every_rounds, lambda: self._revived(self._cast.newcomer().address))
            case faults.Partition():
                cut = cut_off(frozenset(self._choose(fault)), one_way=fault.one_way)
                network.cuts.append(cut)
                self._after(fault.for_rounds, partial(self._end_partition, cut))
            case Storm():
                self._storms.append(fault)
                self._set_links()
                self._after(fault.for_rounds, partial(self._end_storm, fault))
            case faults.Slow():
                self._burden(network.extra_s, fault.delay_s, fault, fault.for_rounds)
            case faults.Clog():
                self._burden(network.bytes_per_s, fault.bytes_per_s, fault, fault.for_rounds)
            case faults.Freeze():
                for address in self._choose(fault):
                    self._world.freeze(address, fault.for_s)
            case faults.ClockJump():
                for address in self._choose(fault):
                    self._world.actors[address].clock.offset_s += fault.jump_s

    def _choose(self, fault: Chosen) -> list[Address]:
        """Choose the nodes that a fault hits. Newcomers are never among them."""
        if fault.rack:
            return self._cast.rack(fault.rack)
        everyone = self._cast.addresses
        count = fault.count or round(fault.share * len(everyone))
        return self._rng.sample(everyone, min(count, len(everyone)))

    def _burden(self, burdens: dict[Address, Any], burden: float, fault: Chosen, for_rounds: float) -> None:
        slow = self._choose(fault)
        burdens |= dict.fromkeys(slow, burden)

        def end() -> None:
            for address in slow:
                burdens.pop(address, None)

        self._after(for_rounds, end)

    def _stop(self, address: Address, fault: Stop) -> None:
        actor = self._world.actors[address]
        if not actor.alive:
            return
        if fault.how == "leave":
            self._verdicts.begin(address)
            self._world.carry_out(actor, actor.node.handle_stop(self._world.instant(actor)))
            actor.timers.clear()
            life = actor.life
            self._world.at(self._world.now + _LEAVING_S, lambda: self._kill(address, fault, life))
        else:
            self._kill(address, fault, actor.life)

    def _kill(self, address: Address, fault: Stop, life: int) -> None:
        world = self._world
        actor = world.actors[address]
        if actor.life != life:
            return
        if fault.how == "leave":
            actor.kept = actor.node.snapshot(world.instant(actor))
        world.kill(address, silent=fault.how == "silent")
        if fault.how != "leave":
            self._verdicts.begin(address)
        if fault.for_rounds:
            self._down[address] = fault.keep
            if self._over:
                self._return(address)
            else:
                self._after(fault.for_rounds, partial(self._return, address))

    def _return(self, address: Address) -> None:
        keep = self._down.pop(address, None)
        if keep is not None:
            self._world.restart(address, keep=keep)
            self._revived(address)

    def _end_partition(self, cut: Cut) -> None:
        self._world.network.cuts.remove(cut)
        self._world.network.healed_at = self._world.now

    def _end_storm(self, fault: Storm) -> None:
        self._storms.remove(fault)
        self._set_links()

    def _set_links(self) -> None:
        """Set the links to their usual losses plus those of every storm."""
        links = self._scenario.links
        for storm in self._storms:
            links = replace(
                links,
                loss=1 - (1 - links.loss) * (1 - storm.loss),
                truncated=1 - (1 - links.truncated) * (1 - storm.truncated),
            )
        self._world.network.links = links
