"""The hosts that this node presumes to be running, although it has found them dead.

A node whose gossip port is blocked sees every peer die, and cannot tell that from a real outage. If service
discovery believed those deaths, one firewall rule would empty a load balancer whose servers all work. So a
death counts for discovery only if this node still hears a neighbour. Otherwise the host is *presumed*, until
the node has been in touch with some peer for long enough to have found the host again.

Only discovery reads this. The member table, hooks and alerts treat such a host like any other dead one.
Times are monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Literal

from gossip.core.events import Event
from gossip.core.fallback_events import MemberPresumed
from gossip.core.membership.table import MemberTable
from gossip.core.membership.tombstones import Tombstones
from gossip.core.peers import Tombstone

# How discovery treats a presumed host: like a healthy one, or only as a last resort.
Presumption = Literal["healthy", "unsure"]

_SETTLING_S = 10.0  # the time needed to find live members again after a partition


class PresumedHosts:
    """Decide how, and for how long, discovery lists the hosts whose tombstones have `is_presumed`."""

    def __init__(self, table: MemberTable, tombstones: Tombstones) -> None:
        self._table = table
        self._tombstones = tombstones
        self._may_have_hosts = True  # the snapshot may have had some
        self._lost_at = -inf  # the latest death of a presumed host
        self._in_touch_since = inf
        self.presumption: Presumption = "unsure"

    def add(self, tombstone: Tombstone) -> list[Event]:
        """Presume a host that has just died while this node heard no neighbour.

        A node that is cut off loses its members a few at a time. If those that it has not yet probed ranked
        higher meanwhile, the last of fifty servers would get the traffic of all.
        """
        self._may_have_hosts = True
        self._lost_at = tombstone.since
        self._in_touch_since = inf
        events = self._set_presumption("healthy" if len(self._table) else "unsure")
        tombstone.is_presumed = True
        return events

    def tick(self, now: float, hears_a_neighbour: Callable[[], bool]) -> list[Event]:
        """Notice that the node is in touch with a peer again, and a while later believe the deaths."""
        if not self._may_have_hosts:
            return []
        members = self._table.members.values()
        if hears_a_neighbour() or any(member.alive_at > self._lost_at for member in members):
            self._in_touch_since = min(self._in_touch_since, now)
        elif members and self._in_touch_since == inf:
            return []
        if now < self._in_touch_since + _SETTLING_S:
            return self._set_presumption("unsure")
        self._may_have_hosts = False
        hosts = self._list_hosts()
        for tombstone in hosts:
            tombstone.is_presumed = False
            self._table.changes.mark(tombstone.address)
        return [MemberPresumed(tombstone.address, "dead") for tombstone in hosts]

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
