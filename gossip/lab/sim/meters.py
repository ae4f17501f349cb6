"""Measure a run: dissemination latency, failure detection latency, and false accusations of honest nodes."""

from collections.abc import Set
from dataclasses import dataclass, field

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.lab.sim.invariants import UPDATE_EVENTS, GroundTruth
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld

SHARES = (0.98, 0.99)


@dataclass(slots=True, eq=False)
class TrackedChange:
    """The spread of one state change. Durations are seconds since `began`, a virtual time.

    Attributes:
        time_ms: The incarnation of the record with the change.
        honest: How many honest nodes were alive when the change was made.
        informed: The honest nodes that have the change.
        share_s: For each share in `SHARES`, the time until that share of `honest` had the change.
        received_s: The time until each node first received the change.
        took_s: The time until all live honest nodes had the change; None until then.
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
    """Measures how long an honest node's state change takes to reach all live honest nodes."""

    def __init__(self, world: SimulatedWorld, truth: GroundTruth) -> None:
        self._world = world
        self._truth = truth
        self.changes: list[TrackedChange] = []
        self._pending: dict[Address, list[TrackedChange]] = {}
        world.observe(self._on_member_update, *UPDATE_EVENTS)
        world.on_start.append(self._on_start)

    def track_change(self, origin: SimNode) -> None:
        """Start timing the record that `origin` has just signed."""
        honest = len(self._world.live_nodes(exclude=self._truth.liars))
        change = TrackedChange(
            origin=origin.address,
            time_ms=origin.node.local_record.incarnation_ms,
            began=self._world.now,
            honest=honest,
            informed={origin.address},
        )
        self.changes.append(change)
        self._pending.setdefault(origin.address, []).append(change)

    def complete_pending(self) -> None:
        """Complete the changes that were only missing on nodes that have since died."""
        for changes in list(self._pending.values()):
            for change in list(changes):
                self._complete_if_spread(change)

    def _on_member_update(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Update which changes of the event's member the node now has."""
        assert isinstance(event, UPDATE_EVENTS)
        if event.member not in self._pending or sim_node.address in self._truth.liars:
            return
        record = sim_node.node.table.record_of(event.member)
        for change in list(self._pending[event.member]):
            if record is None or record.incarnation_ms < change.time_ms or self._truth.is_false(record.entry):
                change.informed.discard(sim_node.address)
            else:
                change.informed.add(sim_node.address)
                change.received_s.setdefault(sim_node.address, self._world.now - change.began)
                for share in SHARES:
                    if share not in change.share_s and len(change.informed) >= share * change.honest:
                        change.share_s[share] = self._world.now - change.began
                self._complete_if_spread(change)

    def _on_start(self, sim_node: SimNode) -> None:
        """Mark a node as uninformed of the pending changes that it lost in a restart."""
        for changes in self._pending.values():
            for change in changes:
                record = sim_node.node.table.record_of(change.origin)
                if record is None or record.incarnation_ms < change.time_ms:
                    change.informed.discard(sim_node.address)

    def _complete_if_spread(self, change: TrackedChange) -> None:
        """Record a change's total time if all live honest nodes have it."""
        # Fast path: usually the counts alone show that some node lacks the change.
        nodes = self._world.nodes
        informed = change.informed
        liars = self._truth.liars
        if len(informed) + len(liars) < self._world.alive_count:
            return
        if all(
            address in informed or address in liars for address, sim_node in nodes.items() if sim_node.alive
        ):
            change.took_s = self._world.now - change.began
            self._pending[change.origin].remove(change)


class DetectionMeter:
    """Measures failure detection by honest nodes, and counts their mistakes.

    Attributes:
        took_s: The detection time for each death and observer.
        until_all_s: For each death that all observers detected, the time until the last one did.
        missed: Pairs of a death and an observer that never detected it.
        false_positives: How often a live, reachable, honest member was blacklisted.
        strikes, distrusted: How often one honest node penalised another.
        liars_caught: The (observer, liar) pairs in which the liar was blacklisted.
    """

    def __init__(self, world: SimulatedWorld, liars: Set[Address]) -> None:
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
        world.on_start.append(lambda sim_node: self._close_death(sim_node.address))

    def track_death(self, address: Address) -> None:
        """Start timing the detection of a node that goes down now."""
        self._died[address] = self._world.now
        self._detected[address] = {}

    def _close_death(self, address: Address) -> None:
        """Stop timing a node's death and keep the detection times so far."""
        if self._died.pop(address, None) is not None:
            self.took_s += self._detected.pop(address).values()

    def finish(self) -> None:
        """End the measurement. Observers that were up since a death without detecting it are missed."""
        for address, died in list(self._died.items()):
            found = self._detected[address]
            living = self._world.live_nodes(exclude=self._liars)
            observers = [sim_node.address for sim_node in living if sim_node.up_since <= died]
            missed = sum(observer not in found for observer in observers)
            self.missed += missed
            if not missed and observers:
                self.until_all_s.append(max(found[observer] for observer in observers))
            self._close_death(address)

    def _on_blacklisted(self, sim_node: SimNode, event: ev.Event, at: float) -> None:
        """Count a blacklisting as a detection, a caught liar or, unless excused, a mistake."""
        assert isinstance(event, ev.MemberBlacklisted)
        if sim_node.address in self._liars:
            return
        if event.member in self._died:
            self._detected[event.member].setdefault(sim_node.address, at - self._died[event.member])
        target = self._world.find_node(event.member)
        if target is None or not target.alive or event.reason == "left":
            return
        if target.address in self._liars:
            self.liars_caught.add((sim_node.address, target.address))
            return
        network = self._world.network
        # A pull that fails now may have begun while the member was still down or cut off.
        timeout_s = sim_node.settings.pull.pull_timeout_s
        is_long_freeze = target.frozen_for_s >= sim_node.settings.suspicion.silent_s
        if is_long_freeze and at - timeout_s < target.frozen_until:
            return  # a node frozen for that long cannot be told from a dead one
        since = max(target.up_since, network.healed_at)
        slow_s = sum(network.extra_s.get(each.address, 0.0) for each in (target, sim_node))
        is_settled = at - since > timeout_s
        is_fast_enough = slow_s < timeout_s
        if is_settled and is_fast_enough and not network.is_blocked(sim_node.address, target.address):
            self.false_positives += 1

    def _on_penalty(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Count a strike or distrust if both nodes are honest."""
        assert isinstance(event, ev.StrikeGiven | ev.PeerDistrusted)
        if not {sim_node.address, event.peer} & self._liars:
            self.strikes += isinstance(event, ev.StrikeGiven)
            self.distrusted += isinstance(event, ev.PeerDistrusted)
