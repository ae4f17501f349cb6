"""Recovery: once the faults stop, healthy nodes that can reach each other list each other."""

from functools import partial

from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import RECOVERY_S, Check, Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.truth import Period


class Recovery(Check):
    name = "recovery"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        for quiet_s in sorted({RECOVERY_S, self.plan.repair_s}):
            self.call_when_quiet(quiet_s, partial(self._expect_recovery, quiet_s))

    def _expect_recovery(self, quiet_s: float) -> None:
        """Note which nodes are connected now, when `quiet_s` without a new fault or repair begin.

        Faults that are still in effect count as unrepaired. Only the healthy nodes must recover.
        """
        period = self.look_back(0.0)
        groups = {node: {node} for node in self.cluster.addresses if node not in period.faulty}
        for node in groups:
            for peer in self.list_contacts(node):
                if peer in groups and groups[peer] is not groups[node] and period.is_linked(node, peer):
                    merged = groups[node] | groups[peer]
                    groups.update(dict.fromkeys(merged, merged))
        self.world.call_at(self.world.now + quiet_s, partial(self._check_recovery, groups, period, quiet_s))

    def _check_recovery(self, groups: dict[int, set[int]], period: Period, quiet_s: float) -> None:
        """Report each node that does not list all nodes of its group that it can reach.

        Until anti-entropy has had its rounds, a node need only list the peers that it retries by itself.
        """
        for node, group in groups.items():
            sim_node = self.world.nodes[self.cluster.addresses[node]]
            missing = [
                peer
                for peer in sorted(group - self.list_members(sim_node) - {node})
                if period.is_linked(node, peer) or self._is_known_and_relayed(sim_node, peer, period)
            ]
            if quiet_s < self.plan.repair_s:
                retried = {peer for peer in self.list_contacts(node) if period.is_linked(node, peer)}
                missing = [peer for peer in missing if peer in retried]
            if missing:
                more = f" and {len(missing) - 1} more" if len(missing) > 1 else ""
                text = f"node {node} does not list node {missing[0]}{more} after {quiet_s:g} quiet seconds"
                self.report(node, missing[0], text)

    def _is_known_and_relayed(self, sim_node: SimNode, peer: int, period: Period) -> bool:
        """Return whether `peer` was a node's member with its current key, and most neighbours reach it."""
        tombstone = sim_node.node.views.tombstone(
            self.cluster.addresses[peer], self.world.read_clock(sim_node)
        )
        was_member = tombstone is not None and tombstone.state is not None
        return was_member and self.is_reached_by_neighbours(sim_node, peer, period)
