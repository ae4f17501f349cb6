"""Idle cost: once all faults have ended, traffic returns to the level of an idle cluster."""

from functools import partial
from typing import NamedTuple

from gossip.core.settings import Settings
from tools.search.honest.checks.base import Check, Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Distance, FailingCheck, Fault, Restart

_SETTLING_S = 90.0  # members that refuted or were unreachable get one more probe within about a minute
_MEASURED_S = 30.0
_ROUNDS = _MEASURED_S / Settings().gossip.interval_s


class _Traffic(NamedTuple):
    """Requests, also those that fail, and the bytes read in requests, replies and streams."""

    requests: float
    bytes: int


# The budget of the whole cluster for one round. Without any fault, a node reads about 500 bytes, and up
# to 560 in a window in which most streams are renewed.
_PER_RUNNING_NODE = _Traffic(requests=1, bytes=650)
_PER_STOPPED_NODE = _Traffic(requests=5, bytes=2000)  # it is retried for ever, also through relays
# Each node also retries each of its stopped seeds: at every tick if it has never met that seed, and otherwise
# every `blacklist_base_s`, with jitter. These are requests per round.
_PER_UNMET_SEED = 1.0
_PER_LOST_SEED = 0.35


class IdleCost(Check):
    name = "idle cost"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self.call_when_quiet(_SETTLING_S + _MEASURED_S, self._begin_measuring, after_s=_SETTLING_S)

    def _begin_measuring(self) -> None:
        """Measure the traffic, unless a fault lasts other than distance, a failing check or a stop."""
        world = self.world
        faults = self.plan.find(Fault, world.now, world.now)
        if world.alive_count and all(isinstance(each, Distance | FailingCheck | Restart) for each in faults):
            before = _Traffic(world.connections, world.total_bytes)
            world.call_at(world.now + _MEASURED_S, partial(self._check_traffic, before))

    def _check_traffic(self, before: _Traffic) -> None:
        """Report traffic above the budget. The violation names the first running node."""
        world = self.world
        running = world.alive_count
        stopped = self.plan.nodes - running
        after = _Traffic(world.connections, world.total_bytes)
        first = self.cluster.numbers[world.live_nodes()[0].address]
        for_seeds = _Traffic(requests=self._count_seed_retries(), bytes=0)
        for index, unit in enumerate(_Traffic._fields):
            used = (after[index] - before[index]) / _ROUNDS / running
            budget = (
                _PER_RUNNING_NODE[index] + (_PER_STOPPED_NODE[index] * stopped + for_seeds[index]) / running
            )
            if used > budget:
                text = f"{used:.1f} {unit} per idle node and round, with a budget of {budget:.1f}"
                self.report(first, first, text)

    def _count_seed_retries(self) -> float:
        """Return how many requests per round the running nodes may send to their stopped seeds."""
        stops = self.plan.find(Restart, self.world.now, self.world.now)
        stopped_at = {node: stop.at_s for stop in stops for node in stop.nodes}
        retries = 0.0
        for sim_node in self.world.live_nodes():
            for seed in stopped_at.keys() & self.plan.seeds_of(self.cluster.numbers[sim_node.address]):
                retries += _PER_LOST_SEED if sim_node.up_since < stopped_at[seed] else _PER_UNMET_SEED
        return retries
