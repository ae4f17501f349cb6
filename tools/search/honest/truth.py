"""The ground truth: what a plan's faults did to nodes and links during a period."""

from collections import Counter

from gossip.core.settings import Settings
from tools.search.honest.plan import (
    SHORT_OUTAGE_S,
    CpuQuota,
    Cut,
    Distance,
    Fault,
    LateStart,
    Outage,
    PacketLoss,
    Pause,
    Plan,
    Restart,
    WrongClock,
)

# Two clocks that are each off by less than this still accept each other's records.
_TOLERATED_OFFSET_S = Settings().gossip.max_clock_skew_s / 2
_NEAR_S = 0.01  # the longest round trip within one site


class Period:
    """The faults that were in effect at any time from `since` to `until`. Each set holds node numbers."""

    def __init__(self, plan: Plan, since: float, until: float) -> None:
        def affected_by(kind: type[Fault]) -> set[int]:
            return {node for fault in plan.find(kind, since, until) for node in fault.nodes}

        self.stopped = affected_by(Restart)
        self.offline = affected_by(Outage)
        self.throttled = affected_by(CpuQuota)
        self.lossy = affected_by(PacketLoss)
        self.paused_s = Counter[int]()  # the full length of the pauses
        self.absences = Counter[int]()  # the number of stops, outages and pauses
        offsets_s = Counter[int]()
        for fault in plan.find(Fault, since, until):
            if isinstance(fault, Restart | Outage | Pause):
                self.absences.update(fault.nodes)
            if isinstance(fault, Pause):
                self.paused_s.update(dict.fromkeys(fault.nodes, fault.for_s))
            if isinstance(fault, WrongClock):
                offsets_s.update(dict.fromkeys(fault.nodes, abs(fault.offset_s)))
        tolerated_s = _TOLERATED_OFFSET_S - plan.clock_error_s
        self.wrong_clocks = {node for node, offset_s in offsets_s.items() if offset_s >= tolerated_s}
        self.absent = {*self.absences, *affected_by(LateStart)}
        self.faulty = self.absent | self.wrong_clocks | self.throttled | self.lossy
        self.has_distance = any(each.round_trip_s > _NEAR_S for each in plan.find(Distance, since, until))
        self._nodes = plan.nodes
        self._outages = [*plan.find(Outage, since, until)]
        self._cuts = [({*cut.nodes}, {*cut.others}, cut) for cut in plan.find(Cut, since, until)]

    def list_cuts(self, one: int, other: int) -> list[Cut]:
        """Return the cuts of the link between two nodes, in either direction."""
        return [
            cut
            for nodes, others, cut in self._cuts
            if (one in nodes and other in others) or (one in others and other in nodes)
        ]

    def is_partitioned(self, node: int) -> bool:
        """Return whether a node was cut off from at least half of its peers."""
        peers: set[int] = set()
        for nodes, others, _ in self._cuts:
            if node in nodes:
                peers |= others
            if node in others:
                peers |= nodes
        return 2 * len(peers) >= self._nodes - 1

    def is_linked(self, one: int, other: int) -> bool:
        """Return whether the network between two nodes always worked both ways, if with some loss."""
        return one not in self.offline and other not in self.offline and not self.list_cuts(one, other)

    def had_only_short_outage(self, one: int, other: int) -> bool:
        """Return whether the network between two nodes failed once, for at most `SHORT_OUTAGE_S`.

        Resets do not count, because they look like a stopped process. Nor does a lossy link.
        """
        failures: list[Cut | Outage] = [*self.list_cuts(one, other)]
        failures += [each for each in self._outages if one in each.nodes or other in each.nodes]
        if len(failures) != 1 or self.lossy & {one, other}:
            return False
        return failures[0].for_s <= SHORT_OUTAGE_S and failures[0].how != "refused"
