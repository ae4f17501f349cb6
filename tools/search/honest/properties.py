"""Check all properties while a plan runs. Each module in `checks/` states one property and its bounds."""

import gc
from math import inf

from gossip.lab.sim.simulation import reduced_gc
from tools.search.honest.checks.accuracy import Accuracy
from tools.search.honest.checks.agreement import Agreement
from tools.search.honest.checks.base import POLL_S, Check, Violation
from tools.search.honest.checks.blame import Blame
from tools.search.honest.checks.completeness import Completeness
from tools.search.honest.checks.discovery import Discovery
from tools.search.honest.checks.idle_cost import IdleCost
from tools.search.honest.checks.overload import Overload
from tools.search.honest.checks.recovery import Recovery
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Plan

_CHECKS: tuple[type[Check], ...] = (Accuracy, Discovery, Recovery, Agreement, Blame, IdleCost)
_SHARED_CORE_CHECKS: tuple[type[Check], ...] = (Accuracy, Overload)


def check_plan(plan: Plan, until_s: float = inf) -> list[Violation]:
    """Play a plan to its end, or at most until `until_s`. Return all violations in order of time."""
    return PropertyChecker(HonestCluster(plan)).run(until_s)


class PropertyChecker:
    """Watch a cluster that has not run yet."""

    def __init__(self, cluster: HonestCluster) -> None:
        self._world = cluster.world
        self._ends_at = cluster.plan.list_changes()[-1] + cluster.plan.tail_s
        self._violations: list[Violation] = []
        self._completeness = Completeness(cluster, self._violations)
        # Nodes that share a core need minutes to form a cluster, so the bounds of most checks do not apply.
        checks = _SHARED_CORE_CHECKS if cluster.plan.nodes_per_core else _CHECKS
        for check in checks:
            check(cluster, self._violations)

    def run(self, until_s: float = inf) -> list[Violation]:
        """Play the plan, as `check_plan` does. Play on past its end while a verdict is outstanding."""
        world = self._world
        with reduced_gc():
            gc.enable()  # long runs leave many cycles behind
            world.run_until(min(until_s, max(world.now, self._ends_at)))
            while self._completeness.is_waiting and world.now < until_s:
                world.run_until(min(until_s, world.now + POLL_S))
        return self._violations
