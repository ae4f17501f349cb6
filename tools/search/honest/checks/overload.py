"""Overload: after a temporary shortage of CPU, requests stop failing and the cluster converges."""

from collections import Counter

from gossip.core import events as ev
from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import Check, Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import CpuShortage

_SETTLING_S = 60.0
_MAX_FAILED_SHARE = 0.05


class Overload(Check):
    """Judge the time from `_SETTLING_S` after the last shortage to the end of a plan with a shared core."""

    name = "overload"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self._outcomes = Counter[type[ev.Event]]()
        self._ended_at = self.plan.list_changes()[-1]
        self.world.observe(self._count_request, ev.PullFinished, ev.PullFailed)
        if any(isinstance(fault, CpuShortage) for fault in self.plan.faults):
            self.world.call_at(self._ended_at + 2 * _SETTLING_S, self._check_failures)
        self.world.call_at(self._ended_at + self.plan.tail_s, self._check_members)

    def _count_request(self, _: SimNode, event: ev.Event, now: float) -> None:
        assert isinstance(event, ev.PullFinished | ev.PullFailed)
        if now >= self._ended_at + _SETTLING_S and self.world.nodes[event.peer].alive:
            self._outcomes[type(event)] += 1

    def _check_failures(self) -> None:
        """Report too many failures in the second minute after the shortage. The violation names node 1."""
        failed = self._outcomes[ev.PullFailed]
        requests = self._outcomes.total()
        if failed > _MAX_FAILED_SHARE * requests:
            self.report(1, 1, f"{failed} of {requests} requests fail in the second minute after the shortage")

    def _check_members(self) -> None:
        """Report each node that does not list all other running nodes."""
        running = {self.cluster.numbers[each.address] for each in self.world.live_nodes()}
        for sim_node in self.world.live_nodes():
            node = self.cluster.numbers[sim_node.address]
            missing = sorted(running - self.list_members(sim_node) - {node})
            if missing:
                text = f"node {node} does not list node {missing[0]} after {self.plan.tail_s:g} quiet seconds"
                self.report(node, missing[0], text)
