"""Agreement: once the faults stop, nodes that list a running member have its current record."""

from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import Check, Violation
from tools.search.honest.cluster import HonestCluster

_SPREADING_S = 10.0  # a node may refresh its record at any time, and the new record needs this long


class Agreement(Check):
    name = "agreement"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self._announced_at: dict[SimNode, float] = {}
        self.world.on_announce.append(self._note_announcement)
        self.call_when_quiet(self.plan.repair_s, self._check_records, after_s=self.plan.repair_s)

    def _note_announcement(self, sim_node: SimNode) -> None:
        self._announced_at[sim_node] = self.world.now

    def _check_records(self) -> None:
        """Report each node that has an old record of a member, unless either is stopped, paused or offline.

        The link between the two must work, or most of the node's neighbours must reach the member. Wrong
        clocks, packet loss and CPU quotas excuse nothing.
        """
        period = self.look_back(0.0)
        present = {
            node: self.world.nodes[at]
            for node, at in self.cluster.addresses.items()
            if node not in period.absent
        }
        for node, sim_node in present.items():
            stale = [
                peer
                for peer, member in present.items()
                if peer != node
                and self._has_old_record(sim_node, member)
                and (period.is_linked(node, peer) or self.is_reached_by_neighbours(sim_node, peer, period))
            ]
            if stale:
                quiet_s = self.plan.repair_s
                text = f"node {node} has an old record of node {stale[0]} after {quiet_s:g} quiet seconds"
                self.report(node, stale[0], text)

    def _has_old_record(self, sim_node: SimNode, member: SimNode) -> bool:
        """Return whether a node lists `member` with the wrong health, or lacks a record that has spread."""
        if member.address not in sim_node.node.table:
            return False
        record = sim_node.node.table.record_of(member.address)
        if record is None or (record.health_failure is None) != (member.node.health_failure is None):
            return True
        has_spread = self._announced_at[member] <= self.world.now - _SPREADING_S
        return has_spread and record.line != member.node.local_record.line
