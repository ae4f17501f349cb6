"""Discovery: a member that is silent most of the time is not offered to clients."""

from collections import defaultdict
from math import inf

from tools.search.honest.checks.base import Check, Violation
from tools.search.honest.checks.completeness import DISTANCE_S
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Fault, Pause

_AVOIDED_WITHIN_S = 90.0  # 45 s of refutations, and a few pauses that end in a death instead
# A member stutters while each of its pauses lasts this long, and it runs only briefly in between.
_MIN_PAUSE_S = 4.0
_MAX_PAUSE_S = 10.0
_MAX_RUN_S = 0.25


class Discovery(Check):
    name = "discovery"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self._reported: set[tuple[int, int]] = set()  # by observer and member
        self._stutters = self._list_stutters()
        self.poll(self._check_views)

    def _list_stutters(self) -> list[Fault]:
        """Return each series of pauses of one node as a single fault. Overlapping pauses end a series."""
        series: defaultdict[int, list[Fault]] = defaultdict(list)
        for pause in sorted(self.plan.find(Pause, 0, inf), key=lambda each: each.at_s):
            if not _MIN_PAUSE_S <= pause.for_s <= _MAX_PAUSE_S:
                continue
            for node in pause.nodes:
                earlier = series[node]
                is_continued = earlier and 0 <= pause.at_s - earlier[-1].until_s <= _MAX_RUN_S
                first = earlier.pop() if is_continued else pause
                earlier.append(Fault((node,), first.at_s, pause.until_s - first.at_s))
        return [stutter for each in series.values() for stutter in each]

    def _check_views(self) -> None:
        """Report, once, each healthy node that offers a member that has stuttered for `_AVOIDED_WITHIN_S`.

        Distant sites add `DISTANCE_S`. The time begins again if the member restarts. A member with a wrong
        clock is excused: it has no streams, so many of its pauses go unnoticed.
        """
        now = self.world.now
        for stutter in self._stutters:
            if not stutter.at_s + _AVOIDED_WITHIN_S <= now < stutter.until_s:
                continue
            [member] = stutter.nodes
            bound_s = _AVOIDED_WITHIN_S + (
                DISTANCE_S if self.look_back(now - stutter.at_s).has_distance else 0.0
            )
            period = self.look_back(bound_s)
            if now < stutter.at_s + bound_s or member in period.stopped | period.wrong_clocks:
                continue
            for observer in sorted(self.cluster.addresses.keys() - period.faulty):
                if (observer, member) not in self._reported and self._is_offered(observer, member):
                    self._reported.add((observer, member))
                    text = f"node {observer} offers node {member}, which has hardly run for {bound_s:g} s"
                    self.report(observer, member, text)

    def _is_offered(self, observer: int, member: int) -> bool:
        sim_node = self.world.nodes[self.cluster.addresses[observer]]
        view = sim_node.node.views.member(self.cluster.addresses[member], self.world.read_clock(sim_node))
        return view is not None and view.usable
