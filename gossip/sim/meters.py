"""Measures a run: how fast news travels, how fast deaths are noticed, and which honest nodes are punished."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.sim.invariants import UPDATE_EVENTS, GroundTruth
from gossip.sim.node import SimNode
from gossip.sim.world import World

SHARES = (0.98, 0.99)


@dataclass(slots=True, eq=False)
class TrackedChange:
    """One change of state: who made it and when, which honest nodes know it, and how many seconds it took.

    `honest` is how many lived then, `share_s` how long it took until each share of SHARES knew, and
    `heard_s` after how long each of the others heard of it.
    """

    origin: Address
    time_ms: int
    began: float
    honest: int
    informed: set[Address] = field(default_factory=set)
    share_s: dict[float, float] = field(default_factory=dict)
    received_s: dict[Address, float] = field(default_factory=dict)
    took_s: float | None = None


class DisseminationMeter:
    """Measures how long it takes until all live honest nodes know a change of an honest node."""

    def __init__(self, world: World, truth: GroundTruth) -> None:
        self._world = world
        self._truth = truth
        self.changes: list[TrackedChange] = []
        self._pending: dict[Address, list[TrackedChange]] = {}
        world.observe(self._on_member_update, *UPDATE_EVENTS)
        world.on_start.append(self._on_start)

    def track_change(self, origin: SimNode) -> None:
        honest = len(self._world.live_nodes(exclude=self._truth.liars))
        item = TrackedChange(
            origin.address, origin.node.local_record.incarnation_ms, self._world.now, honest, {origin.address}
        )
        self.changes.append(item)
        self._pending.setdefault(origin.address, []).append(item)

    def complete_pending(self) -> None:
        """Finish changes that all now know because the nodes that lacked them are gone."""
        for items in list(self._pending.values()):
            for item in list(items):
                self._complete_if_spread(item)

    def _on_member_update(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, UPDATE_EVENTS)
        if event.member not in self._pending or actor.address in self._truth.liars:
            return
        held = actor.node.table.record_of(event.member)
        for item in list(self._pending[event.member]):
            if held is None or held.incarnation_ms < item.time_ms or self._truth.is_false(held.entry):
                item.informed.discard(actor.address)
            else:
                item.informed.add(actor.address)
                item.received_s.setdefault(actor.address, self._world.now - item.began)
                for share in SHARES:
                    if share not in item.share_s and len(item.informed) >= share * item.honest:
                        item.share_s[share] = self._world.now - item.began
                self._complete_if_spread(item)

    def _on_start(self, actor: SimNode) -> None:
        for items in self._pending.values():
            for item in items:
                word = actor.node.table.record_of(item.origin)
                if word is None or word.incarnation_ms < item.time_ms:
                    item.informed.discard(actor.address)

    def _complete_if_spread(self, item: TrackedChange) -> None:
        # Mostly too few nodes know it, and then the numbers alone show that.
        actors, knowing, liars = self._world.nodes, item.informed, self._truth.liars
        if len(knowing) + len(liars) < self._world.alive_count:
            return
        if all(address in knowing or address in liars for address, actor in actors.items() if actor.alive):
            item.took_s = self._world.now - item.began
            self._pending[item.origin].remove(item)


class DetectionMeter:
    """Measures how long each live honest node takes to blacklist a node that went down.

    It also counts the punishments of honest nodes by honest nodes, and the liars that got caught.
    """

    def __init__(self, world: World, liars: Set[Address]) -> None:
        self._world = world
        self._liars = liars
        self._died: dict[Address, float] = {}
        self._detected: dict[Address, dict[Address, float]] = {}
        self.took_s: list[float] = []
        self.until_all_s: list[float] = []
        self.missed = self.false_positives = self.strikes = self.distrusted = 0
        self.liars_caught: set[tuple[Address, Address]] = set()
        world.observe(self._on_blacklisted, ev.MemberBlacklisted)
        world.observe(self._on_penalty, ev.StrikeGiven, ev.PeerDistrusted)
        world.on_start.append(lambda actor: self._close_death(actor.address))

    def track_death(self, address: Address) -> None:
        self._died[address] = self._world.now
        self._detected[address] = {}

    def _close_death(self, address: Address) -> None:
        """Close the record of a node that comes back, even if some never noticed its death."""
        if self._died.pop(address, None) is not None:
            self.took_s += self._detected.pop(address).values()

    def finish(self) -> None:
        """Close all records, and count the nodes that were up all the time and never noticed a death."""
        for address, died in list(self._died.items()):
            found, living = self._detected[address], self._world.live_nodes(exclude=self._liars)
            witnesses = [actor.address for actor in living if actor.up_since <= died]
            missed = sum(witness not in found for witness in witnesses)
            self.missed += missed
            if not missed and witnesses:
                self.until_all_s.append(max(found[witness] for witness in witnesses))
            self._close_death(address)

    def _on_blacklisted(self, actor: SimNode, event: ev.Event, at: float) -> None:
        assert isinstance(event, ev.MemberBlacklisted)
        if actor.address in self._liars:
            return
        if event.member in self._died:
            self._detected[event.member].setdefault(actor.address, at - self._died[event.member])
        target = self._world.find_node(event.member)
        if target is None or not target.alive or event.reason == "left":
            return
        if target.address in self._liars:
            self.liars_caught.add((actor.address, target.address))
            return
        network = self._world.network
        # A pull that fails now may have begun while the member was still down or cut off.
        patience_s = actor.settings.pull.pull_timeout_s
        if target.frozen_for_s >= actor.settings.suspicion.silent_s and at - patience_s < target.frozen_until:
            return  # nobody can tell it from a dead one
        since = max(target.up_since, network.healed_at)
        slow_s = sum(network.extra_s.get(each.address, 0.0) for each in (target, actor))
        if at - since > patience_s > slow_s:
            self.false_positives += not network.is_blocked(actor.address, target.address)

    def _on_penalty(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, ev.StrikeGiven | ev.PeerDistrusted)
        if not {actor.address, event.peer} & self._liars:
            self.strikes += isinstance(event, ev.StrikeGiven)
            self.distrusted += isinstance(event, ev.PeerDistrusted)
