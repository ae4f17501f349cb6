"""The owner of hosts: which host has an address, which has replaced which, and which may have been retired.

`lifecycle.py` keeps a state for each address. A host outlives its address (`core/host.py`): it may be
displaced there (`displaced.py`), return elsewhere (`succession.py`), or vanish while this node is off
(`witnesses.py`). Methods return the events and the changes (`feed.py`) that they cause.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import islice
from typing import Protocol

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.core.effects import Instant
from gossip.core.host import DisplacedHost, HostId, HostIdentity, is_same_host
from gossip.core.membership.descriptions import record_name
from gossip.core.membership.displaced import DisplacedHosts, build_death_event
from gossip.core.membership.feed import HostFeed
from gossip.core.membership.succession import claim_predecessors, has_key, may_succeed
from gossip.core.membership.table import MemberTable
from gossip.core.membership.tombstones import Tombstones
from gossip.core.peers import Details, Member, Peer, Tenure, Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import Cause, Evidence, MemberState, find_displaced_state
from gossip.core.wire.address import Address
from gossip.core.wire.record import Record

_MAX_NAMESAKES = 8  # with more namesakes than this, a name such as "ubuntu" identifies no host
_MAX_FORGOTTEN = 500
_RECENTLY_DISPLACED = 64  # hosts
_JUST_DIED_ROUNDS = 3


class Lifecycle(Protocol):
    """The states of addresses. `Membership` implements this."""

    def lookup(self, node: Address) -> Member | Tombstone | None: ...

    def change_state(
        self, address: Address, evidence: Evidence, now: Instant, details: Details = ...
    ) -> list[ev.Event]: ...


class Hosts:
    """What this node knows about hosts, apart from the states of their addresses."""

    def __init__(
        self, settings: LiveSettings, table: MemberTable, tombstones: Tombstones, lifecycle: Lifecycle
    ) -> None:
        self._settings = settings
        self._table = table
        self._tombstones = tombstones
        self._lifecycle = lifecycle
        self.feed = HostFeed(table.changes, self._find_reason)
        self.displaced = DisplacedHosts(settings, self.feed)
        self._unexplained: list[Tombstone] = []  # may await a witness; `list_unexplained` drops the rest
        self._admissions = 1  # the number of the latest one; see `Tenure`
        # The last host at each address whose tombstone is gone. History and alerts outlast a tombstone.
        self._forgotten: dict[Address, HostIdentity] = {}

    def resume(self) -> None:
        """Continue with the members and tombstones that were restored from a snapshot."""
        former = [*self.iter_latest_tombstones()]
        tenures = [each.tenure for each in former] + [each.tenure for each in self._table.members.values()]
        self._admissions = max([1, *(each.replied for each in tenures)])
        self._unexplained = former

    # Former members.

    def is_displaced(self, tombstone: Tombstone) -> bool:
        return self._tombstones.get(tombstone.address) is not tombstone

    def identify(self, tombstone: Tombstone) -> HostId:
        """Return the key under which a tombstone is stored."""
        name = record_name(tombstone.record) or ""
        return DisplacedHost(tombstone.address, name) if self.is_displaced(tombstone) else tombstone.address

    def find_tombstone(self, host: HostId) -> Tombstone | None:
        if isinstance(host, DisplacedHost):
            return self.displaced.by_host.get(host)
        return self._tombstones.get(host)

    def _find_reason(self, host: HostId) -> str:
        tombstone = self.find_tombstone(host)
        if tombstone is None:
            return ""
        if isinstance(host, DisplacedHost) and tombstone.has_died:
            return ev.ADDRESS_TAKEN
        return tombstone.reason

    def _change_state(self, tombstone: Tombstone, evidence: Evidence, now: Instant) -> list[ev.Event]:
        host = self.identify(tombstone)
        if isinstance(host, DisplacedHost):
            return self.displaced.change_state(host, evidence, now)
        return self._lifecycle.change_state(host, evidence, now)

    def iter_latest_tombstones(self) -> Iterator[Tombstone]:
        """Yield all tombstones, including those of displaced hosts, roughly the latest first."""
        latest = reversed(self._tombstones), reversed(self.displaced)
        return merge(*latest, key=lambda tombstone: tombstone.since, reverse=True)

    def latest_leave_records(self, limit: int) -> list[Record]:
        """Return up to `limit` leave records, latest first."""
        records = (tombstone.leave_record for tombstone in self.iter_latest_tombstones())
        return list(islice(filter(None, records), limit))

    def find_leave_records(self, address: Address) -> list[Record]:
        """Return the leave records of the host at an address, and of those that have lost it recently."""
        former = [self._tombstones.get(address), *islice(reversed(self.displaced), _RECENTLY_DISPLACED)]
        return [*filter(None, (each.leave_record for each in former if each and each.address == address))]

    def forget(self, host: Record | HostIdentity) -> None:
        """Keep only the name and key of a host, to distinguish it from the next host at its address."""
        identity = HostIdentity(host.address, host.name, host.key)
        put_bounded(self._forgotten, host.address, identity, _MAX_FORGOTTEN)

    def list_forgotten(self) -> tuple[HostIdentity, ...]:
        return tuple(self._forgotten.values())

    # Displacement.

    def is_other_host(self, address: Address, record: Record | None) -> bool:
        """Return whether the node that presents `record` first-hand is not the host known at `address`.

        With `gossip.trust = "hearsay"`, any peer may have replaced a live member's record, so a difference
        proves nothing.
        """
        known = self._lifecycle.lookup(address)
        if known is None or known.record is None:
            return False
        is_doubtful = isinstance(known, Member) and self._settings.current.gossip.trust == "hearsay"
        return not is_doubtful and self._differs_from(known.record, record)

    def _differs_from(self, known: Record | HostIdentity, record: Record | None) -> bool:
        """Return whether `record` is of another host than `known`, which had the same address.

        The same name with a new key usually means that the host has lost its data. But if the key belongs to
        another known host, that namesake has moved to this address.
        """
        if record is None or record.key == known.key or not is_same_host(known, record):
            return not is_same_host(known, record)
        others = self._list_hosts(self._table.find_by_key(record.key))
        return any(has_key(each.record, record.key) for each in others)

    def admit(self, address: Address, details: Details, now: Instant) -> list[ev.Event]:
        """Admit a node that has replied. It displaces any other host that was forgotten at its address."""
        events = []
        former = self._forgotten.get(address)
        if former is not None and self._differs_from(former, details.record):
            events = self.feed.apply(DisplacedHost(address, former.name), Cause.DISPLACED, now)
            details = replace(details, former_host=former.name)
        return events + self._lifecycle.change_state(address, Evidence.REPLY, now, details)

    def displace(self, address: Address, by: Record | None, now: Instant) -> list[ev.Event]:
        """Free an address for the host `by`, if `is_other_host`. A live member there has evidently died."""
        known = self._lifecycle.lookup(address)
        assert known is not None
        host = DisplacedHost(address, record_name(known.record) or "")
        is_unexplained = isinstance(known, Member) and self._may_have_departed_unseen(known)
        state = find_displaced_state(known.state, is_unexplained=is_unexplained)
        events: list[ev.Event] = []

        def move() -> None:
            details = Details(record=by)
            events.extend(self._lifecycle.change_state(address, Evidence.ADDRESS_TAKEN, now, details))
            del self._forgotten[address]
            events.extend(self.follow_up_removal(self.displaced.adopt(known, state, now), now))

        changes = self.feed.apply(host, Cause.DISPLACED, now, move)
        if isinstance(known, Member) and state is MemberState.DEAD:
            changes += [build_death_event(host), *self.feed.apply(host, Cause.DIED, now)]
        elif is_unexplained and self.displaced.by_host[host].successor is not None:
            changes += self.feed.apply(host, Cause.REPLACED, now)
        return events + changes

    def _may_have_departed_unseen(self, member: Member) -> bool:
        # After a whole site has stopped gracefully and restarted, there is no witness. But a member from the
        # snapshot may still hold this host's leave record, so DEAD could report a false death.
        others = (each for each in self._table.members.values() if each is not member)
        may_have_left = has_left_no_trace(member) and any(each.saved_start for each in others)
        return may_have_left or self.may_be_retired(member)

    def list_possible_leavers(self, now: float) -> list[Address]:
        """Return the addresses of displaced hosts that are unexplained, or have just been taken for dead."""
        latest = islice(reversed(self.displaced), _RECENTLY_DISPLACED)
        since = now - _JUST_DIED_ROUNDS * self._settings.current.gossip.interval_s
        recent = [each for each in latest if each.has_died and each.since > since]
        return [each.address for each in (*recent, *filter(self.is_displaced, self.list_unexplained()))]

    # Succession.

    def begin_tenure(self, member: Member, before: Peer | None) -> list[Address]:
        """Give an admission its number (`succession.py`). Return the namesakes that the caller must probe.

        A namesake that replies has run beside the new member, and so can never be its predecessor.
        """
        self._forgotten.pop(member.address, None)
        self._admissions += 1
        member.tenure = Tenure(self._admissions, self._admissions)
        namesakes = self._find_namesakes(member)
        if isinstance(before, Tombstone) and self._merely_returns(before):
            member.tenure.admitted = before.tenure.admitted
        elif len(namesakes) > _MAX_NAMESAKES:
            member.tenure.admitted = 0  # older than every host, so it replaces none
        else:
            return namesakes
        return []

    def _merely_returns(self, former: Tombstone) -> bool:
        """Return whether the node that ends a tombstone continues that host's tenure, and replaces nobody.

        A service may hand over from port 1 to port 2, stop there, and start on port 1 again. It then replaces
        the process on port 2, which would otherwise be awaited for ever.
        """
        if former.record is None or former.successor is not None:
            return False
        later = (
            each for each in self.iter_latest_tombstones() if each.since > former.since and each.is_vacant
        )
        return not former.is_final or all(record_name(each.record) != former.record.name for each in later)

    def extend_tenure(self, member: Member) -> None:
        """Note that a member has replied, or has given a proof of life."""
        if member.tenure.replied < self._admissions and self._find_namesakes(member):
            self._table.changes.mark(member.address)  # the snapshot must show that they ran at the same time
        member.tenure.replied = self._admissions

    def _find_namesakes(self, member: Member) -> list[Address]:
        """Return the other nodes with a member's name, but only one more than `_MAX_NAMESAKES`."""
        name = record_name(member.record)
        others = (each for each in self._table.find_by_name(name) if each != member.address) if name else ()
        return [*islice(others, _MAX_NAMESAKES + 1)]

    def _list_hosts(self, members: Iterable[Address]) -> list[Member | Tombstone]:
        """Return these members, and the former members that have no successor."""
        vacant = (each for each in (*self._tombstones, *self.displaced) if each.is_vacant)
        return [*filter(None, map(self._table.get, members)), *vacant]

    def link_predecessors(
        self, member: Member, now: Instant, departing: Tombstone | None = None
    ) -> list[ev.Event]:
        """Make a member the successor of the former members that were the same host.

        `departing` gets no change of its own, because its departure is about to be published.
        """
        changes = []
        for tombstone in claim_predecessors(member, self._list_hosts(self._find_namesakes(member))):
            cause = None if tombstone is departing else Cause.REPLACED
            link = partial(self._set_successor, tombstone, member.address, now)
            changes += self.feed.apply(self.identify(tombstone), cause, now, link)
        return changes

    def follow_up_removal(self, tombstone: Tombstone, now: Instant) -> list[ev.Event]:
        """Look for a new tombstone's successor, which may be this node. A MISSING host needs a witness."""
        table = self._table
        if tombstone.state is MemberState.MISSING:
            self._unexplained.append(tombstone)
        if (record := tombstone.record) is None:
            return []
        # A clone named db-1 replaces the db-1 in its copied snapshot, unless that host has answered it.
        if not tombstone.tenure.replied and is_same_host(record, table.local_record):
            self._set_successor(tombstone, table.local_record.address, now)
        alike = dict.fromkeys([*table.find_by_key(record.key), *table.find_by_name(record.name)])
        heirs = [each for each in map(table.get, alike) if each and may_succeed(each, tombstone)]
        heirs.sort(key=lambda heir: heir.tenure.admitted)
        return [change for heir in heirs for change in self.link_predecessors(heir, now, tombstone)]

    def _set_successor(self, tombstone: Tombstone, successor: Address, now: Instant) -> None:
        """Point a host's tombstone, and those of its predecessors, to its new address."""
        for each in (*self._tombstones, *self.displaced):
            is_same = (
                each.successor == tombstone.address and each.tenure.admitted == tombstone.tenure.admitted
            )
            if is_same or each is tombstone:
                each.successor = successor
                self._table.changes.mark(self.identify(each))
        self._change_state(tombstone, Evidence.HOST_RETURNED, now)

    # Saved members that do not answer.

    def find_witnesses(self, host: Member | Tombstone) -> Iterator[Address]:
        """Yield the members that, as far as is known, have kept running while this node was off.

        A node that was cloned from an image inherits a member list that may be months old, and none of those
        processes still runs. If it insisted on one of them, it would alert about every host that was retired
        since. So it accepts any peer.
        """
        for member in self._table.members.values():
            is_running = member is not host and not member.suspicion.failed_probes
            if is_running and (member.is_saved_process or not host.tenure.replied):
                yield member.address

    def may_be_retired(self, member: Member) -> bool:
        """Return whether a member that is gone is MISSING rather than DEAD."""
        return has_left_no_trace(member) and any(self.find_witnesses(member))

    def is_unexplained(self, tombstone: Tombstone) -> bool:
        """Return whether a tombstone is still stored, and is MISSING without a witness."""
        is_stored = self.find_tombstone(self.identify(tombstone)) is tombstone
        return is_stored and tombstone.state is MemberState.MISSING and not tombstone.has_witness

    def list_unexplained(self) -> list[Tombstone]:
        """Return the hosts that await a witness."""
        self._unexplained = [*filter(self.is_unexplained, self._unexplained)]
        return self._unexplained.copy()

    def report_death(self, missing: Tombstone, now: Instant) -> list[ev.Event]:
        """Make a host DEAD if it is MISSING."""
        return self._change_state(missing, Evidence.LISTED, now)


def has_left_no_trace(host: Member | Tombstone) -> bool:
    """Return whether only the snapshot knows of a host. It may have been retired long ago."""
    if isinstance(host, Tombstone):
        return host.state is MemberState.MISSING
    return host.state is MemberState.RESTORED and not host.is_listed
