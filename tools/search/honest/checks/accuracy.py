"""Accuracy: no node declares a member dead that runs and can be reached, or that has stopped gracefully."""

from gossip.core import events as ev
from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import Check, Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Distance, Fault, Join, Restart

_VERDICT_S = 10.0  # a verdict may rest on what happened this long ago
_MAX_OFFER_ROUND_TRIP_S = 0.08


class Accuracy(Check):
    name = "accuracy"

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        super().__init__(cluster, violations)
        self.world.observe(self._check_verdict, ev.MemberBlacklisted)

    def _check_verdict(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        """Report the removal of a member that was running and reachable throughout the last `_VERDICT_S`.

        Its pauses in that period must add up to less than `suspicion.silent_s`. If a firewall answered the
        observer with resets, the limit is `suspicion.refused_s`, because resets look like a stopped process.
        Distance, packet loss, CPU quotas, wrong clocks, commands and the observer's own pauses excuse
        nothing, and neither does a short outage by itself. No honest node may ever be found misbehaving.
        """
        assert isinstance(event, ev.MemberBlacklisted)
        observer = self.cluster.numbers[sim_node.address]
        member = self.cluster.numbers[event.member]
        text = f"node {observer} declares node {member} {event.status} ({event.reason})"
        if event.status == "misbehaving":
            self.report(observer, member, text)
            return
        tombstone = sim_node.node.views.tombstone(event.member, self.world.read_clock(sim_node))
        if tombstone is not None and tombstone.state is None:  # never a member
            return
        if event.status == "dead" and self._has_left_undisturbed(member):
            self.report(observer, member, f"{text}, although it stopped gracefully")
            return
        period = self.look_back(_VERDICT_S)
        suspicion = sim_node.settings.suspicion
        is_refused = any(cut.how == "refused" for cut in period.list_cuts(observer, member))
        longest_pause_s = suspicion.refused_s if is_refused else suspicion.silent_s
        if member in period.stopped or period.paused_s[member] >= longest_pause_s:
            return
        if event.status == "left" and any(member in each.nodes for each in self.plan.find(Restart, 0, now)):
            return  # the leave did happen, and its record may arrive late
        if member in self.list_strangers(observer) and self.has_unseen_key(sim_node, member):
            return  # the verdict is about its previous process
        if period.is_linked(observer, member):
            self.report(observer, member, f"{text}, although the link between them works")
        elif period.had_only_short_outage(observer, member) and not period.paused_s[member]:
            self.report(observer, member, f"{text} after a short outage")
        elif self.is_reached_by_neighbours(sim_node, member, period):
            self.report(observer, member, f"{text}, although most of its neighbours reach it")

    def _has_left_undisturbed(self, member: int) -> bool:
        """Return whether a member has stopped gracefully, and the only faults so far are such stops.

        A long round trip of the member is an excuse, because it offers its leave record for only a second.
        """
        now = self.world.now
        has_left = False
        for fault in self.plan.find(Fault, 0, now):
            match fault:
                case Restart(how="leave") if fault.until_s > now:
                    has_left |= member in fault.nodes
                case Distance():
                    if fault.round_trip_s > _MAX_OFFER_ROUND_TRIP_S and member in fault.nodes + fault.others:
                        return False
                case Join():
                    pass
                case _:
                    return False
        return has_left
