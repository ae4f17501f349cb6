"""The hosts that this node presumes to be running, although it has found them dead.

A node whose gossip port is blocked sees every peer die, and cannot tell that from a real outage. If service
discovery believed those deaths, one firewall rule would empty a load balancer whose servers all work. So a
death counts for discovery only if this node has a live neighbour. Otherwise the host is *presumed*, until
the node has been in touch with some peer for long enough to have found the host again. A node on this host,
such as a program's own, says nothing about the network, and so does not vouch for the death of another host.

Only discovery reads this. The member table, hooks and alerts treat such a host like any other dead one.
Times are monotonic seconds.
"""

from collections.abc import Callable, Container, Iterable
from math import inf
from typing import Literal

from gossip.core.events import Event
from gossip.core.fallback_events import MemberPresumed
from gossip.core.membership.table import MemberTable
from gossip.core.membership.tombstones import Tombstones
from gossip.core.peers import Member, Tombstone
from gossip.core.wire.address import Address
from gossip.core.wire.reply import is_foreign_reply

# How discovery treats a presumed host: like a healthy one, or only as a last resort.
type Presumption = Literal["healthy", "unsure"]

_SETTLING_S = 10.0  # the time needed to find live members again after a partition


class PresumedHosts:
    """Decide how, and for how long, discovery lists the hosts whose tombstones have `is_presumed`.

    `iter_neighbours` yields the peers that have an open stream and are not suspected.
    """

    def __init__(
        self, table: MemberTable, tombstones: Tombstones, iter_neighbours: Callable[[], Iterable[Address]]
    ) -> None:
        self._table = table
        self._tombstones = tombstones
        self._iter_neighbours = iter_neighbours
        self._latest: Tombstone | None = None  # of the presumed hosts, if there are any
        self._in_touch_since = inf
        self.presumption: Presumption = "unsure"

    def resume(self) -> None:
        """Continue with the tombstones that were restored from a snapshot."""
        for tombstone in self._list_hosts():
            if self._is_latest(tombstone):
                self._latest = tombstone

    def observe_death(self, tombstone: Tombstone, count_failing: Callable[[], int]) -> list[Event]:
        """Presume a host that has just died, if it was the last peer or all neighbours fail with it.

        A node that is cut off loses its members a few at a time. If those that it has not yet probed ranked
        higher meanwhile, the last of fifty servers would get the traffic of all.
        """
        if self._has_neighbour_elsewhere(tombstone) or not self._is_latest(tombstone):
            return []
        if self._is_disproved(tombstone, tombstone.reason):
            return []
        has_peers = any(self._iter_other_hosts(tombstone))
        if has_peers and count_failing() < 2:  # a node need not have streams
            return []
        self._latest = tombstone
        self._in_touch_since = inf
        events = self._set_presumption("healthy" if has_peers else "unsure")
        tombstone.is_presumed = True
        return events

    def observe_retry(self, tombstone: Tombstone, reason: str) -> list[Event]:
        """Believe the death of a presumed host, if a retry that has failed for `reason` proves it."""
        is_over = tombstone.is_presumed and self._is_disproved(tombstone, reason)
        return [self._end(tombstone)] if is_over else []

    def choose_network_probe(self, tombstone: Tombstone, suspects: Container[Address]) -> Address | None:
        """Return a member on another host to probe, if a host is presumed although streams are open.

        All of those streams lead to this host, and so may the next pulls. One probe shows whether the network
        works.
        """
        if not (tombstone.is_presumed and any(self._iter_neighbours())):
            return None
        own_ip = self._table.local_record.address.host
        return next((each for each in self._table if each.host != own_ip and each not in suspects), None)

    def tick(self, now: float) -> list[Event]:
        """Notice that the node is in touch with a peer again, and a while later believe the deaths."""
        if (latest := self._latest) is None:
            return []
        peers = [*self._iter_other_hosts(latest)]
        if self._has_neighbour_elsewhere(latest) or any(each.alive_at > latest.since for each in peers):
            self._in_touch_since = min(self._in_touch_since, now)
        elif peers and self._in_touch_since == inf:
            return []
        if now < self._in_touch_since + _SETTLING_S:
            return self._set_presumption("unsure")
        self._latest = None
        return [self._end(tombstone) for tombstone in self._list_hosts()]

    def _end(self, tombstone: Tombstone) -> Event:
        tombstone.is_presumed = False
        self._table.changes.mark(tombstone.address)
        return MemberPresumed(tombstone.address, "dead")

    def _is_disproved(self, lost: Tombstone, reason: str) -> bool:
        """Return whether this node's own IP refuses a host's port, or a node answers there where none did.

        A refusal from another IP may be a firewall's. And if this node has a wrong secret, all its peers
        answer like strangers, but they already did when they died.
        """
        if reason == "refused":
            return lost.address.host == self._table.local_record.address.host
        return is_foreign_reply(reason) and not is_foreign_reply(lost.reason)

    def _is_latest(self, tombstone: Tombstone) -> bool:
        """Return whether a tombstone may become `_latest`.

        That of a program on this host may not while other hosts are presumed, or its restart would end that.
        """
        return self._latest is None or self._proves_network(tombstone.address, self._latest)

    def _proves_network(self, peer: Address, lost: Tombstone) -> bool:
        """Return whether contact with `peer` shows that this node could have reached the lost host too."""
        own_ip = self._table.local_record.address.host
        return peer.host != own_ip or lost.address.host == own_ip

    def _has_neighbour_elsewhere(self, lost: Tombstone) -> bool:
        return any(self._proves_network(peer, lost) for peer in self._iter_neighbours())

    def _iter_other_hosts(self, lost: Tombstone) -> Iterable[Member]:
        return (each for each in self._table.members.values() if self._proves_network(each.address, lost))

    def _set_presumption(self, presumption: Presumption) -> list[Event]:
        """Return an event for each presumed host if `presumption` is new. It brings clients the new row."""
        if presumption == self.presumption:
            return []
        self.presumption = presumption
        hosts = self._list_hosts()
        for tombstone in hosts:
            self._table.changes.mark_view(tombstone.address)
        return [MemberPresumed(tombstone.address, presumption) for tombstone in hosts]

    def _list_hosts(self) -> list[Tombstone]:
        return [tombstone for tombstone in self._tombstones if tombstone.is_presumed]
