"""The tombstones of hosts that have lost their address to another host (`core/host.py`).

If db-1 dies and web-2 gets its address, db-1 must stay listed as dead, although it cannot be retried. Its
tombstone stays here until it is retired or expires. Meanwhile a late leave record may correct the death, or
the host may get a successor at any address (`succession.py`).
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import DisplacedHost
from gossip.core.membership.feed import HostFeed
from gossip.core.membership.tombstones import has_expired
from gossip.core.peers import Member, Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import TOMBSTONES, Evidence, MemberState, find_transition
from gossip.core.wire.record import Record

_OUTCOMES: Mapping[Evidence, ev.DisplacedOutcome] = {
    Evidence.LEAVE_RECORD: "left",
    Evidence.RETIRE: "retired",
    Evidence.EXPIRY: "expired",
}


class DisplacedHosts:
    """Store the tombstones of displaced hosts, in the order of displacement. Each has a record."""

    def __init__(self, settings: LiveSettings, feed: HostFeed) -> None:
        self._settings = settings
        self._by_host: dict[DisplacedHost, Tombstone] = {}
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

    def adopt(self, known: Member | Tombstone, state: MemberState, now: Instant) -> Tombstone:
        """Store a host that has just lost its address, in the `state` from `find_displaced_state`."""
        if isinstance(known, Member):
            tombstone = Tombstone(
                known.address, state, known.protocol, ev.ADDRESS_TAKEN, now.mono, known.entry, known.record
            )
            tombstone.inherit(known)
        elif known.state is state:
            tombstone = known
        else:
            tombstone = replace(known, state=state, reason=ev.ADDRESS_TAKEN)
        self.add(tombstone)
        return tombstone

    def find_leaver(self, record: Record) -> Tombstone | None:
        """Return the dead host whose leave `record` announces, or None. The signature is not verified."""
        tombstone = self._by_host.get(DisplacedHost(record.address, record.name))
        if not record.is_leaving or tombstone is None or tombstone.record is None or not tombstone.has_died:
            return None
        is_newer = tombstone.record.key == record.key and record.supersedes(tombstone.record)
        return tombstone if is_newer else None

    def change_state(
        self, host: DisplacedHost, evidence: Evidence, now: Instant, leave: Record | None = None
    ) -> list[ev.Event]:
        """Apply the transition that `evidence` causes, if any. `leave` is a verified leave record.

        The transition's own event is not emitted, because it would seem to be about the address's new host.
        """
        tombstone = self._by_host.get(host)
        if tombstone is None or (transition := find_transition(tombstone.state, evidence)) is None:
            return []

        def enter_state() -> None:
            if transition.after in TOMBSTONES:
                tombstone.state = transition.after
            else:
                del self._by_host[host]
            if leave is not None:
                tombstone.reason = "left"
                tombstone.record = tombstone.record_at_removal = leave

        changes = self._feed.apply(host, transition.cause, now, enter_state)
        if evidence in _OUTCOMES:
            return [ev.DisplacedHostSettled(*host, _OUTCOMES[evidence]), *changes]
        if transition.after is MemberState.DEAD:
            return [build_death_event(host), *changes]
        return changes

    def expire(self, now: Instant) -> list[ev.Event]:
        """Forget hosts as other tombstones are: when they have expired, and beyond `max_members`."""
        settings = self._settings.current
        surplus = len(self) - settings.gossip.max_members
        expired = [
            host
            for position, (host, tombstone) in enumerate(self._by_host.items())
            if position < surplus or has_expired(tombstone, settings, now.mono)
        ]
        return [event for host in expired for event in self.change_state(host, Evidence.EXPIRY, now)]


def build_death_event(host: DisplacedHost) -> ev.Event:
    return ev.MemberBlacklisted(host.address, ev.ADDRESS_TAKEN, 0.0, host.name or None)
