"""Completeness: every running node drops a stopped or frozen member within a stated time.

The time counts from the stop, or from the observer's start if that is later, and not while the observer is
paused. Nothing that the member did before extends it: no start, pause or refutation.
"""

from collections.abc import Iterator
from typing import NamedTuple

from gossip.core.settings import Settings
from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import RECOVERY_S, Check, Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Pause
from tools.search.honest.truth import Period

# The bound is one of these three...
_USUAL_S = 15.0
_WITHOUT_STREAMS_S = 60.0  # no stream may report the silence, which leaves probes and pulls
_AFTER_BROKEN_LINK_S = 90.0  # an unreachable member is probed only once a minute
# ...and the first two grow by each of these that applies.
DISTANCE_S = 15.0
_THROTTLED_OBSERVER_S = 25.0
_GRACE_S_PER_NODE = 5.0 / 20  # for a frozen process, whose kernel still accepts connections
_MIN_GRACE_S = 5.0
_MAX_GRACE_S = 25.0  # also if the observer is throttled
# If all nodes share a core, none of the above applies.
_OVERLOADED_CLUSTER_S = 150.0

_BROKEN_LINK_MEMORY_S = 100.0
_STREAM_TIMEOUT_S = Settings().streams.silent_s


class _Silence(NamedTuple):
    """The node `member` has been stopped, or else frozen, from `since` on."""

    member: int
    since: float
    is_frozen: bool


class Completeness(Check):
    """`is_waiting` is True while a running node lists a silent member, and still has time to drop it."""

    name = "completeness"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self.is_waiting = False
        self._stopped_at: dict[SimNode, float] = {}
        self._reported: set[tuple[int, _Silence]] = set()
        self.world.on_stop.append(self._note_stop)
        self.poll(self._check_tables)

    def _note_stop(self, sim_node: SimNode) -> None:
        self._stopped_at[sim_node] = self.world.now

    def _list_silences(self) -> Iterator[_Silence]:
        for sim_node in self.world.nodes.values():
            member = self.cluster.numbers[sim_node.address]
            if not sim_node.alive:
                yield _Silence(member, self._stopped_at[sim_node], is_frozen=False)
            elif sim_node.frozen_until > self.world.now:
                pauses = self.plan.find(Pause, self.world.now, self.world.now)
                starts = [each.at_s for each in pauses if member in each.nodes]
                if starts:
                    yield _Silence(member, max(starts), is_frozen=True)

    def _check_tables(self) -> None:
        """Report, once, each node that still lists a silent member after its time is up."""
        self.is_waiting = False
        awake = [each for each in self.world.live_nodes() if each.frozen_until <= self.world.now]
        for silence in self._list_silences():
            address = self.cluster.addresses[silence.member]
            for sim_node in awake:
                if address in sim_node.node.table:
                    self._check_delay(sim_node, silence)

    def _check_delay(self, sim_node: SimNode, silence: _Silence) -> None:
        observer = self.cluster.numbers[sim_node.address]
        if (observer, silence) in self._reported:
            return
        since = max(silence.since, sim_node.up_since)
        waited_s = self.world.now - since - self._sum_pauses_s(observer, since)
        if waited_s <= _USUAL_S or waited_s <= (bound_s := self._find_bound_s(observer, silence)):
            self.is_waiting = True
            return
        self._reported.add((observer, silence))
        state = "frozen" if silence.is_frozen else "stopped"
        text = f"node {observer} still lists the {state} node {silence.member} after {bound_s:g} s"
        self.report(observer, silence.member, text)

    def _sum_pauses_s(self, node: int, since: float) -> float:
        now = self.world.now
        pauses = (each for each in self.plan.find(Pause, since, now) if node in each.nodes)
        return sum(min(each.until_s, now) - max(each.at_s, since) for each in pauses)

    def _find_bound_s(self, observer: int, silence: _Silence) -> float:
        """Return how long `observer` may list a silent member, given the faults around the silence."""
        if self.plan.nodes_per_core:
            return _OVERLOADED_CLUSTER_S
        member = silence.member
        recent = Period(self.plan, silence.since - RECOVERY_S, self.world.now)
        is_throttled = observer in recent.throttled
        bound_s = _WITHOUT_STREAMS_S if self._may_lack_streams(observer, member, recent) else _USUAL_S
        if recent.has_distance:
            bound_s += DISTANCE_S
        if is_throttled:
            bound_s += _THROTTLED_OBSERVER_S
        if silence.is_frozen:
            grace_s = min(max(_MIN_GRACE_S, _GRACE_S_PER_NODE * self.plan.nodes), _MAX_GRACE_S)
            bound_s += _MAX_GRACE_S if is_throttled else grace_s
        past = Period(self.plan, silence.since - _BROKEN_LINK_MEMORY_S, self.world.now)
        if past.list_cuts(observer, member) or member in past.offline or past.lossy & {observer, member}:
            return max(bound_s, _AFTER_BROKEN_LINK_S)
        return bound_s

    def _may_lack_streams(self, observer: int, member: int, period: Period) -> bool:
        """Return whether no path of streams may have led from the member to the observer.

        That is so if half the cluster was absent, if either node was partitioned or had a wrong clock, or if
        the observer was stopped, offline, or paused until its streams timed out.
        """
        return (
            len(period.absent | {member}) >= max(2, self.plan.nodes // 2)
            or any(node in period.wrong_clocks or period.is_partitioned(node) for node in (observer, member))
            or observer in period.stopped | period.offline
            or period.paused_s[observer] >= _STREAM_TIMEOUT_S
        )
