"""What all checks share: violations, quiet periods, and what a node knows about its peers."""

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import ClassVar, Literal, NamedTuple

from gossip.lab.sim.node import SimNode
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Join, Restart
from tools.search.honest.truth import Period

RECOVERY_S = 30.0
POLL_S = 1.0
_RELAY_S = 2.0  # a new stream needs this long to carry an indirect probe and its ack

type PropertyName = Literal[
    "accuracy", "completeness", "discovery", "recovery", "agreement", "blame", "idle cost", "overload"
]


class Violation(NamedTuple):
    """At `at_s`, the node `observer` was wrong about `subject`, which may be the observer itself."""

    property: PropertyName
    at_s: float
    observer: int
    subject: int
    text: str


class Check:
    """Watch one property of a cluster that has not run yet, and append to `violations`."""

    name: ClassVar[PropertyName]

    def __init__(self, cluster: HonestCluster, violations: list[Violation]) -> None:
        self.cluster = cluster
        self.plan = cluster.plan
        self.world = cluster.world
        self._violations = violations

    def report(self, observer: int, subject: int, text: str) -> None:
        self._violations.append(Violation(self.name, self.world.now, observer, subject, text))

    def poll(self, callback: Callable[[], None]) -> None:
        """Call `callback` every `POLL_S` from now on."""

        def run() -> None:
            self.poll(callback)
            callback()

        self.world.call_at(self.world.now + POLL_S, run)

    def call_when_quiet(self, quiet_s: float, callback: Callable[[], None], after_s: float = 0.0) -> None:
        """Call `callback` `after_s` into each period of `quiet_s` without a new fault or repair."""
        changes = self.plan.list_changes()
        for change, following in pairwise([*changes, changes[-1] + self.plan.tail_s + POLL_S]):
            if change + quiet_s < following:
                self.world.call_at(change + after_s, callback)

    def look_back(self, for_s: float) -> Period:
        return Period(self.plan, self.world.now - for_s, self.world.now)

    def list_members(self, sim_node: SimNode) -> set[int]:
        return {self.cluster.numbers[address] for address in sim_node.node.table}

    def is_reached_by_neighbours(self, sim_node: SimNode, member: int, period: Period) -> bool:
        """Return whether most of a node's stream peers are healthy, list `member`, and are linked to both.

        Return False if the member has a key that the node has not seen first-hand, as after it lost its data
        or its clock was set back. The trust rule forbids accepting that key, and so its acks, from a relay.
        """
        if self.has_unseen_key(sim_node, member):
            return False
        observer = self.cluster.numbers[sim_node.address]
        neighbours = self._list_neighbours(sim_node, observer in period.wrong_clocks) - {member}
        relays = [
            each
            for each in neighbours - period.faulty
            if period.is_linked(observer, each)
            and period.is_linked(each, member)
            and member in self.list_members(self.world.nodes[self.cluster.addresses[each]])
        ]
        return 2 * len(relays) > len(neighbours)

    def has_unseen_key(self, sim_node: SimNode, member: int) -> bool:
        """Return whether a node knows `member` by an earlier key."""
        address = self.cluster.addresses[member]
        known = sim_node.node.membership.last_record_of(address)
        return known is not None and known.key != self.world.nodes[address].node.local_record.key

    def list_strangers(self, node: int) -> set[int]:
        """Return the members that `node` may be unable to tell from a stranger at a reused address.

        These are the members that have lost their data, except its seeds, if the cluster has neither a secret
        nor a name.
        """
        plan = self.plan
        if plan.has_secret or plan.cluster_name:
            return set()
        restarts = plan.find(Restart, 0, self.world.now)
        emptied = {each for fault in restarts if not fault.keeps_data for each in fault.nodes}
        return emptied - {*plan.seeds_of(node)}

    def _list_neighbours(self, sim_node: SimNode, has_wrong_clock: bool) -> set[int]:
        """Return the peers with which a node has had a stream for `_RELAY_S`.

        A clock that is set back costs the node its key. Peers then no longer authenticate the streams that it
        has dialled, and they refuse new ones while the clock is wrong. Such a stream does not count.
        """
        return {
            self.cluster.numbers[end.owner.address]
            for end in self.world.streams.list_far_ends(sim_node)
            if end.opened_at <= self.world.now - _RELAY_S
            and (not has_wrong_clock or end.owner.node.is_stream_authenticated(end.stream_id))
        }

    def list_contacts(self, node: int) -> Iterator[int]:
        """Yield the nodes that `node` has reason to contact: its seeds, its members and its dead members.

        A member that left is expected to make contact itself, and so is one that looks like a stranger. The
        target of `join` counts at the moment of the command.
        """
        yield from self.plan.seeds_of(node)
        for fault in self.plan.faults:
            if isinstance(fault, Join) and node in fault.nodes and fault.at_s == self.world.now:
                yield fault.target
        sim_node = self.world.nodes[self.cluster.addresses[node]]
        tombstones = sim_node.node.views.tombstones(self.world.read_clock(sim_node))
        dead = [row.entry.address for row in tombstones if row.status == "dead" and row.state is not None]
        known = self.list_members(sim_node) | {self.cluster.numbers[address] for address in dead}
        yield from known - self.list_strangers(node)
