"""Check accuracy, recovery and blame while a plan runs.

The checks compare what a user can see (events, member tables and views) with the ground truth of the plan.
Each check's docstring states when the property applies. A node is *healthy* during a period if it was running
and had no fault of its own: no pause, outage, CPU quota or wrong clock.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from math import inf
from typing import Literal, NamedTuple

from gossip.core import events as ev
from gossip.sim.node import SimNode
from gossip.sim.simulation import reduced_gc
from tools.search_honest.cluster import HonestCluster
from tools.search_honest.plan import Join, Plan, Restart
from tools.search_honest.truth import Period

RECOVERY_S = 30.0
_VERDICT_S = 10.0  # a verdict may rest on what happened this long ago
_RELAY_S = 2.0  # a new stream needs this long to carry an indirect probe and its ack
_FLAPPING_S = 300.0 + RECOVERY_S  # a rejoin counts for five minutes, and follows its repair
_READINESS_S = 60.0
_FIRST_CONTACT_S = 5.0  # a new member may need this long to connect in turn
_CLOCK_MEMORY_S = 150.0  # a node may remember a peer's clock for this long
_POLL_S = 1.0

PropertyName = Literal["accuracy", "recovery", "blame"]


class Violation(NamedTuple):
    """At `at_s`, the node `observer` was wrong about `subject`, which may be the observer itself."""

    property: PropertyName
    at_s: float
    observer: int
    subject: int
    text: str


def check_plan(plan: Plan, until_s: float = inf) -> list[Violation]:
    """Play a plan to its end, or at most until `until_s`. Return all violations in order of time."""
    return PropertyChecker(HonestCluster(plan)).run(until_s)


class PropertyChecker:
    """Watch a cluster that has not run yet."""

    def __init__(self, cluster: HonestCluster) -> None:
        self._cluster = cluster
        self._plan = cluster.plan
        self._world = cluster.world
        self._violations: list[Violation] = []
        self._unready: set[int] = set()  # already reported
        self._added_at: dict[tuple[int, int], float] = {}  # by observer and member
        self._world.observe(self._note_addition, ev.MemberAdded)
        self._world.observe(self._check_accuracy, ev.MemberBlacklisted)
        self._world.observe(self._check_flapping, ev.MemberFlapping)
        self._world.call_at(_POLL_S, self._poll_readiness)
        changes = self._plan.list_changes()
        self._ends_at = changes[-1] + self._plan.tail_s
        for change, following in pairwise([*changes, self._ends_at + _POLL_S]):
            if change + RECOVERY_S < following:
                self._world.call_at(change, partial(self._expect_recovery, change))

    def run(self, until_s: float = inf) -> list[Violation]:
        """Play the plan, as `check_plan` does."""
        with reduced_gc():
            gc.enable()  # long runs leave many cycles behind
            self._world.run_until(min(until_s, self._ends_at))
        return self._violations

    def _report(self, name: PropertyName, observer: int, subject: int, text: str) -> None:
        self._violations.append(Violation(name, self._world.now, observer, subject, text))

    def _look_back(self, for_s: float) -> Period:
        return Period(self._plan, self._world.now - for_s, self._world.now)

    def _list_members(self, sim_node: SimNode) -> set[int]:
        return {self._cluster.numbers[address] for address in sim_node.node.table}

    # Accuracy.

    def _check_accuracy(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        """Report the removal of a member that was running and reachable throughout the last `_VERDICT_S`.

        Its pauses in that period must add up to less than `suspicion.silent_s`. If a firewall answered the
        observer with resets, the limit is `suspicion.refused_s`, because resets look like a stopped process.
        Distance, CPU quotas, wrong clocks, commands and the observer's own pauses excuse nothing. No honest
        node may ever be found misbehaving.
        """
        assert isinstance(event, ev.MemberBlacklisted)
        observer = self._cluster.numbers[sim_node.address]
        member = self._cluster.numbers[event.member]
        text = f"node {observer} declares node {member} {event.status} ({event.reason})"
        if event.status == "misbehaving":
            self._report("accuracy", observer, member, text)
            return
        tombstone = sim_node.node.views.tombstone(event.member, self._world.read_clock(sim_node))
        if tombstone is not None and tombstone.state is None:  # never a member
            return
        period = self._look_back(_VERDICT_S)
        suspicion = sim_node.settings.suspicion
        is_refused = any(cut.how == "refused" for cut in period.list_cuts(observer, member))
        longest_pause_s = suspicion.refused_s if is_refused else suspicion.silent_s
        if member in period.stopped or period.paused_s[member] >= longest_pause_s:
            return
        if event.status == "left" and any(member in each.nodes for each in self._plan.find(Restart, 0, now)):
            return  # the leave did happen, and its record may arrive late
        if member in self._list_strangers(observer) and self._has_unseen_key(sim_node, member):
            return  # the verdict is about its previous process
        if period.is_linked(observer, member):
            self._report("accuracy", observer, member, f"{text}, although the link between them works")
        elif self._is_reached_by_neighbours(sim_node, member, period):
            self._report("accuracy", observer, member, f"{text}, although most of its neighbours reach it")

    def _is_reached_by_neighbours(self, sim_node: SimNode, member: int, period: Period) -> bool:
        """Return whether most of a node's stream peers are healthy, list `member`, and are linked to both.

        Return False if the member has a key that the node has not seen first-hand, as after it lost its data
        or its clock was set back. The trust rule forbids accepting that key, and so its acks, from a relay.
        """
        if self._has_unseen_key(sim_node, member):
            return False
        observer = self._cluster.numbers[sim_node.address]
        neighbours = self._list_neighbours(sim_node, observer in period.wrong_clocks) - {member}
        relays = [
            each
            for each in neighbours - period.faulty
            if period.is_linked(observer, each)
            and period.is_linked(each, member)
            and member in self._list_members(self._world.nodes[self._cluster.addresses[each]])
        ]
        return 2 * len(relays) > len(neighbours)

    def _has_unseen_key(self, sim_node: SimNode, member: int) -> bool:
        """Return whether a node knows `member` by an earlier key."""
        address = self._cluster.addresses[member]
        known = sim_node.node.membership.last_record_of(address)
        return known is not None and known.key != self._world.nodes[address].node.local_record.key

    def _list_strangers(self, node: int) -> set[int]:
        """Return the members that `node` may be unable to tell from a stranger at a reused address.

        These are the members that have lost their data, except its seeds, if the cluster has neither a secret
        nor a name.
        """
        plan = self._plan
        if plan.has_secret or plan.cluster_name:
            return set()
        restarts = plan.find(Restart, 0, self._world.now)
        emptied = {each for fault in restarts if not fault.keeps_data for each in fault.nodes}
        return emptied - {*plan.seeds_of(node)}

    def _list_neighbours(self, sim_node: SimNode, has_wrong_clock: bool) -> set[int]:
        """Return the peers with which a node has had a stream for `_RELAY_S`.

        A clock that is set back costs the node its key. Peers then no longer authenticate the streams that it
        has dialled, and they refuse new ones while the clock is wrong. Such a stream does not count.
        """
        return {
            self._cluster.numbers[end.owner.address]
            for end in self._world.streams.list_far_ends(sim_node)
            if end.opened_at <= self._world.now - _RELAY_S
            and (not has_wrong_clock or end.owner.node.is_stream_authenticated(end.stream_id))
        }

    # Recovery.

    def _expect_recovery(self, changed_at: float) -> None:
        """Note which nodes are connected now, when `RECOVERY_S` without a new fault or repair begin.

        Faults that are still in effect count as unrepaired. Only the healthy nodes must recover, and two
        nodes need not list each other while the link between them is broken.
        """
        period = self._look_back(0.0)
        groups = {node: {node} for node in self._cluster.addresses if node not in period.faulty}
        for node in groups:
            for peer in self._list_contacts(node):
                if peer in groups and groups[peer] is not groups[node] and period.is_linked(node, peer):
                    merged = groups[node] | groups[peer]
                    groups.update(dict.fromkeys(merged, merged))
        self._world.call_at(changed_at + RECOVERY_S, partial(self._check_recovery, groups, period))

    def _list_contacts(self, node: int) -> Iterator[int]:
        """Yield the nodes that `node` has reason to contact: its seeds, its members and its dead members.

        A member that left is expected to make contact itself, and so is one that looks like a stranger. The
        target of `join` counts at the moment of the command.
        """
        yield from self._plan.seeds_of(node)
        for fault in self._plan.faults:
            if isinstance(fault, Join) and node in fault.nodes and fault.at_s == self._world.now:
                yield fault.target
        sim_node = self._world.nodes[self._cluster.addresses[node]]
        tombstones = sim_node.node.views.tombstones(self._world.read_clock(sim_node))
        dead = [row.entry.address for row in tombstones if row.status == "dead" and row.state is not None]
        known = self._list_members(sim_node) | {self._cluster.numbers[address] for address in dead}
        yield from known - self._list_strangers(node)

    def _check_recovery(self, groups: dict[int, set[int]], period: Period) -> None:
        """Report each node that does not list all nodes of its group to which it has a working link."""
        for node, group in groups.items():
            members = self._list_members(self._world.nodes[self._cluster.addresses[node]])
            missing = sorted(peer for peer in group - members - {node} if period.is_linked(node, peer))
            if missing:
                more = f" and {len(missing) - 1} more" if len(missing) > 1 else ""
                text = f"node {node} does not list node {missing[0]}{more} after {RECOVERY_S:g} quiet seconds"
                self._report("recovery", node, missing[0], text)

    # Blame.

    def _check_flapping(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Report a node that had a fault of its own, and marks a peer as flapping that is not.

        One absence of the peer is only two transitions, so it takes two absences, or a broken link between
        the two nodes, to justify the mark. A node can recognise its own outage only by losing several peers
        at once, so it must list, or have listed, two peers that were never absent.
        """
        assert isinstance(event, ev.MemberFlapping)
        observer = self._cluster.numbers[sim_node.address]
        member = self._cluster.numbers[event.member]
        period = self._look_back(_FLAPPING_S)
        if observer not in period.faulty or period.absences[member] > 1 or period.list_cuts(observer, member):
            return
        present = {*self._list_contacts(observer)} - {observer, *period.absences}
        if sum(not period.list_cuts(observer, peer) for peer in present) >= 2:
            text = f"node {observer} marks node {member} as flapping after a fault of its own"
            self._report("blame", observer, member, text)

    def _note_addition(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        assert isinstance(event, ev.MemberAdded)
        numbers = self._cluster.numbers
        self._added_at[numbers[sim_node.address], numbers[event.member]] = now

    def _poll_readiness(self) -> None:
        """Check the nodes whose status makes `/readyz` fail, and schedule the next poll."""
        self._world.call_at(self._world.now + _POLL_S, self._poll_readiness)
        for sim_node in self._world.live_nodes():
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
        node = self._cluster.numbers[sim_node.address]
        period = self._look_back(_READINESS_S)
        if node in self._unready or node in period.faulty:
            return
        listed_by = self._world.now - listed_for_s
        healthy = [
            peer
            for peer in self._list_members(sim_node) - period.faulty
            if period.is_linked(node, peer) and self._added_at.get((node, peer), -inf) <= listed_by
        ]
        wrong_clocks = self._look_back(_CLOCK_MEMORY_S).wrong_clocks - {node}
        if len(healthy) >= max(1, len(wrong_clocks)):
            self._unready.add(node)
            self._report("blame", node, min(wrong_clocks, default=node), f"node {node} is not ready: {why}")
