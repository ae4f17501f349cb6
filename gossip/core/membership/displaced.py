"""The tombstones of hosts that have lost their address to another host (`core/host.py`).

If db-1 dies and web-2 gets its address, db-1 must stay listed as dead, although it cannot be retried. Its
tombstone stays here until it is retired or expires. Meanwhile a late leave record may correct the death, or
the host may get a successor at any address (`succession.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import DisplacedHost
from gossip.core.membership.changes import Changes
from gossip.core.membership.feed import HostFeed
from gossip.core.peers import Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import Cause, MemberState
from gossip.core.wire.record import Record


class DisplacedHosts:
    """Store the tombstones of displaced hosts, in the order of displacement. Each has a record."""

    def __init__(self, settings: LiveSettings, changes: Changes, feed: HostFeed) -> None:
        self._settings = settings
        self._by_host: dict[DisplacedHost, Tombstone] = {}
        self._changes = changes
        self._feed = feed

    def __len__(self) -> int:
        return len(self._by_host)

    def __iter__(self) -> Iterator[Tombstone]:
        return iter(self._by_host.values())

    def __reversed__(self) -> Iterator[Tombstone]:
        return reversed(self._by_host.values())

    @property
    def by_host(self) -> Mapping[DisplacedHost, Tombstone]:
        return self._by_host

    def add(self, tombstone: Tombstone) -> None:
        """Store a tombstone, in place of any earlier one of the same host at the same address."""
        assert tombstone.record is not None
        host = DisplacedHost(tombstone.address, tombstone.record.name)
        self._by_host.pop(host, None)
        self._by_host[host] = tombstone
        self._changes.mark(host)

    def find_leaver(self, record: Record) -> Tombstone | None:
        """Return the dead host whose leave `record` announces, or None. The signature is not verified."""
        tombstone = self._by_host.get(DisplacedHost(record.address, record.name))
        if not record.is_leaving or tombstone is None or tombstone.record is None or not tombstone.has_died:
            return None
        is_newer = tombstone.record.key == record.key and record.supersedes(tombstone.record)
        return tombstone if is_newer else None

    def handle_leave_record(self, record: Record, now: Instant) -> list[ev.Event]:
        """Apply a verified record for which `find_leaver` has found a host."""
        host = DisplacedHost(record.address, record.name)
        view = self._feed.read(host, now)
        tombstone = self._by_host[host]
        tombstone.state = MemberState.LEFT
        tombstone.reason = "left"
        tombstone.record = tombstone.record_at_removal = record
        self._changes.mark(host)
        return [
            ev.DisplacedHostSettled(*host, "left"),
            *self._feed.publish(host, Cause.LEFT, view, now, "left"),
        ]

    def remove(self, host: DisplacedHost, outcome: ev.DisplacedOutcome, now: Instant) -> list[ev.Event]:
        """Forget a host. Return no event if it was unknown."""
        view = self._feed.read(host, now)
        if self._by_host.pop(host, None) is None:
            return []
        self._changes.mark(host)
        return [ev.DisplacedHostSettled(*host, outcome), *self._feed.publish(host, Cause(outcome), view, now)]

    def expire(self, now: Instant) -> list[ev.Event]:
        """Forget hosts as other tombstones are: after `forget_after_s`, and beyond `max_members`."""
        settings = self._settings.current
        surplus = len(self) - settings.gossip.max_members
        expired = [
            host
            for position, (host, tombstone) in enumerate(self._by_host.items())
            if position < surplus or now.mono - tombstone.since >= settings.blacklist.forget_after_s
        ]
        return [event for host in expired for event in self.remove(host, "expired", now)]
