"""Blame: a node does not mistake its own fault for a peer's, nor a peer's fault for its own."""

from math import inf

from gossip.core import events as ev
from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import RECOVERY_S, Check, Violation
from tools.search.honest.cluster import HonestCluster

_FLAPPING_S = 300.0 + RECOVERY_S  # a rejoin counts for five minutes, and follows its repair
_READINESS_S = 60.0
_FIRST_CONTACT_S = 5.0  # a new member may need this long to connect in turn
_CLOCK_MEMORY_S = 150.0  # a node may remember a peer's clock for this long


class Blame(Check):
    name = "blame"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self._unready: set[int] = set()  # already reported
        self._added_at: dict[tuple[int, int], float] = {}  # by observer and member
        self.world.observe(self._note_addition, ev.MemberAdded)
        self.world.observe(self._check_flapping, ev.MemberFlapping)
        self.poll(self._check_readiness)

    def _check_flapping(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Report a node that had a fault of its own, and marks a peer as flapping that is not.

        One absence of the peer is only two transitions. So the mark needs two absences, a CPU quota under
        which the peer may keep refuting, or a broken link between the two nodes. A node can recognise its own
        outage only by losing several peers at once, so it must list, or have listed, two peers that were
        never absent.
        """
        assert isinstance(event, ev.MemberFlapping)
        observer = self.cluster.numbers[sim_node.address]
        member = self.cluster.numbers[event.member]
        period = self.look_back(_FLAPPING_S)
        may_flap = period.absences[member] > 1 or member in period.throttled
        if observer not in period.faulty or may_flap or period.list_cuts(observer, member):
            return
        present = {*self.list_contacts(observer)} - {observer, *period.absences}
        if sum(not period.list_cuts(observer, peer) for peer in present) >= 2:
            text = f"node {observer} marks node {member} as flapping after a fault of its own"
            self.report(observer, member, text)

    def _note_addition(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        assert isinstance(event, ev.MemberAdded)
        numbers = self.cluster.numbers
        self._added_at[numbers[sim_node.address], numbers[event.member]] = now

    def _check_readiness(self) -> None:
        """Check the nodes whose status makes `/readyz` fail."""
        for sim_node in self.world.live_nodes():
            status = sim_node.node.views.status()
            if status.clock_ahead_s is not None:
                self._check_unready(sim_node, f"it finds its clock {status.clock_ahead_s:+.0f} s off")
            elif not status.is_reachable:
                self._check_unready(sim_node, "it finds that no member connects to it", _FIRST_CONTACT_S)

    def _check_unready(self, sim_node: SimNode, why: str, listed_for_s: float = 0.0) -> None:
        """Report an unready node that was healthy for `_READINESS_S`, once.

        It must list a peer that was healthy and linked to it for as long, and at least as many such peers as
        there were wrong clocks recently. The right clocks, including its own, are then the majority. A peer
        counts once it has been listed for `listed_for_s`.
        """
        node = self.cluster.numbers[sim_node.address]
        period = self.look_back(_READINESS_S)
        if node in self._unready or node in period.faulty:
            return
        listed_by = self.world.now - listed_for_s
        healthy = [
            peer
            for peer in self.list_members(sim_node) - period.faulty
            if period.is_linked(node, peer) and self._added_at.get((node, peer), -inf) <= listed_by
        ]
        wrong_clocks = self.look_back(_CLOCK_MEMORY_S).wrong_clocks - {node}
        if len(healthy) >= max(1, len(wrong_clocks)):
            self._unready.add(node)
            self.report(node, min(wrong_clocks, default=node), f"node {node} is not ready: {why}")
