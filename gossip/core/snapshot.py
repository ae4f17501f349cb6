"""The state that survives a restart: identity, members, tombstones, recent user messages and history.

The core only converts between live state and a `Snapshot` value; the daemon encodes and writes it. Monotonic
times mean nothing after a restart, so tombstones are stored with Unix times and converted back on restore.
The encoded field names are a stored format; `server/older_formats.py` fills in what older releases omit.
"""

from collections.abc import Mapping
from math import inf
from typing import Any

from msgspec import Raw, Struct, field
from msgspec.structs import replace

from gossip.core import legacy
from gossip.core.effects import Instant
from gossip.core.events import Event
from gossip.core.host import HostIdentity
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import Identity, LocalNode
from gossip.core.membership.tombstones import STATUS_BY_STATE
from gossip.core.origin import Origin
from gossip.core.peers import Certification, Member, Tenure, Tombstone, Trust
from gossip.core.states import MemberState
from gossip.core.user_messages import UserMessages
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.record import Record

NO_ALERT_STATE = Raw(b"{}")


class PersistedTombstone(Struct):
    """The fields of a `Tombstone` that survive a restart, with Unix times. They imply its state."""

    address: Address
    reason: str
    since: float
    retry_at: float | None  # None if the operator blocked the address
    retries: int
    entry: Entry | None
    record: Record | None = field(name="word")
    successor: Address | None = None
    binding: Binding | None = None
    is_missing: bool = False
    has_witness: bool = True
    tenure: Tenure = field(default_factory=Tenure)
    is_binding_expired: bool = False
    is_presumed: bool = False

    @property
    def state(self) -> MemberState:
        """The state that the fields imply. The format has no field for it."""
        if self.retry_at is None:
            return MemberState.BLOCKED
        for state in (MemberState.BANNED, MemberState.LEFT):
            if self.reason == STATUS_BY_STATE[state]:
                return state
        if self.successor is not None:
            return MemberState.REPLACED
        if self.is_missing:
            return MemberState.MISSING
        return MemberState.FAILED if self.entry is None else MemberState.DEAD


class PersistedMember(Struct, frozen=True, gc=False):
    """A member's last entry and record, and how this node learned of the member."""

    entry: Entry
    record: Record | None = field(name="word")
    source: str
    binding: Binding | None = None
    tenure: Tenure = field(default_factory=Tenure)
    is_suspect: bool = False
    is_witness: bool = True
    is_binding_expired: bool = False


class CheckState(Struct, frozen=True):
    """What the checks must remember across a restart of the node.

    Attributes:
        starting: The health checks that are starting.
        abandoned: For the address of a former member, the digests of its abandoned fallback checks.
        problems: The problems that the node announces.
        awaited: The name of a problem, and a host that has left and whose return would end that problem.
    """

    starting: frozenset[str] = frozenset()
    abandoned: Mapping[str, frozenset[str]] = {}
    problems: tuple[FailingCheck, ...] = ()
    awaited: frozenset[tuple[str, Address]] | None = None  # None up to version 0.16.0


class Snapshot(Struct, frozen=True):
    """A node's persisted state.

    A snapshot may be out of date. Peers then return the node's last record to it (PROTOCOL.md, section 3).
    """

    address: Address  # if the node's address has changed, it announces a leave for this one
    identity: Identity
    members: tuple[PersistedMember, ...]
    tombstones: tuple[PersistedTombstone, ...] = field(name="blacklist")
    messages: tuple[bytes, ...] = ()  # user messages already seen, for replay protection
    history: tuple[HistoryEntry, ...] = ()
    # The notifier's state. It stays JSON, because as dictionaries it would take five times the memory.
    alert_state: Raw = field(default=NO_ALERT_STATE, name="reported")
    origin: Origin | None = None  # None up to version 0.8.0; read it with `origin_of`
    displaced: tuple[PersistedTombstone, ...] = ()  # apart from `tombstones`, which has one item per address
    forgotten: tuple[HostIdentity, ...] | None = None  # None up to version 0.9.0
    hook_state: Any = field(default=None, name="hooks")  # None up to version 0.11.0
    check_state: CheckState | None = field(default=None, name="checks")  # None up to version 0.14.0
    # The `node.join` that leads to these members. None if unknown, as up to version 0.16.0.
    seeds: tuple[str, ...] | None = None
    commands: tuple[HistoryEntry, ...] = ()  # see `History.commands`


def snapshot_for_copy(original: Snapshot, address: Address, origin: Origin, secret: bytes) -> Snapshot:
    """Return what a copy at `address` starts from, with its own key `secret`.

    Only facts about the cluster are kept: the members, the blocked addresses, and the user messages that must
    not be replayed.
    """
    members = tuple(replace(each, tenure=Tenure(0, 0), is_suspect=False) for each in original.members)
    return Snapshot(
        address=address,
        identity=Identity(secret, 0),
        members=members,
        tombstones=list_blocked(original),
        messages=original.messages,
        origin=origin,
        seeds=original.seeds,
    )


def list_blocked(snapshot: Snapshot) -> tuple[PersistedTombstone, ...]:
    """Return the tombstones of the addresses that the operator has blocked."""
    return tuple(each for each in snapshot.tombstones if each.state is MemberState.BLOCKED)


def take_snapshot(
    membership: Membership,
    local_node: LocalNode,
    messages: UserMessages,
    seeds: tuple[str, ...] | None,
    now: Instant,
) -> Snapshot:
    """Return the core's state as a `Snapshot`. The caller adds the history, the origin and the features."""
    to_wall = now.wall - now.mono
    is_settled = not (membership.restored or membership.hosts.list_unexplained())
    return Snapshot(
        address=local_node.record.address,
        identity=local_node.identity,
        members=tuple(_to_persisted_member(each, is_settled) for each in membership.members.values()),
        tombstones=tuple(_to_persisted_tombstone(each, to_wall) for each in membership.tombstones),
        messages=tuple(messages.lines),
        origin=Origin(name=local_node.record.name),
        displaced=tuple(_to_persisted_tombstone(each, to_wall) for each in membership.hosts.displaced),
        forgotten=membership.hosts.list_forgotten(),
        seeds=seeds,
    )


def _to_persisted_member(member: Member, is_settled: bool) -> PersistedMember:
    """Return a member as it is stored. A new process is no witness for hosts that are still unsettled."""
    return PersistedMember(
        entry=member.entry,
        record=member.record,
        source=member.source,
        binding=member.certification.binding,
        is_binding_expired=member.certification.is_expired,
        tenure=replace(member.tenure),
        is_suspect=member.state is MemberState.SUSPECT,
        is_witness=is_settled or member.is_saved_process,
    )


def _to_persisted_tombstone(tombstone: Tombstone, to_wall: float) -> PersistedTombstone:
    """Return a tombstone as it is stored. Adding `to_wall` to a monotonic time gives the Unix time."""
    retry_at = tombstone.retry_at if tombstone.retry_at < inf else tombstone.since  # JSON has no infinity
    return PersistedTombstone(
        address=tombstone.address,
        reason=tombstone.reason,
        since=tombstone.since + to_wall,
        retry_at=None if tombstone.state is MemberState.BLOCKED else retry_at + to_wall,
        retries=tombstone.retries,
        entry=tombstone.entry,
        record=tombstone.record,
        successor=tombstone.successor,
        binding=tombstone.certification.binding,
        is_binding_expired=tombstone.certification.is_expired,
        is_missing=tombstone.state is MemberState.MISSING,
        has_witness=tombstone.has_witness,
        is_presumed=tombstone.is_presumed,
        tenure=replace(tombstone.tenure),
    )


def _from_persisted_tombstone(persisted: PersistedTombstone, max_delay_s: float, now: Instant) -> Tombstone:
    """Return a stored tombstone with monotonic times, and its retry at most `max_delay_s` ahead."""
    to_mono = now.mono - now.wall
    retry_at = (
        inf if persisted.retry_at is None else min(persisted.retry_at + to_mono, now.mono + max_delay_s)
    )
    return Tombstone(
        address=persisted.address,
        state=persisted.state,
        protocol=legacy.protocol_after_removal(persisted.record, persisted.reason),
        reason=persisted.reason,
        since=min(now.mono, persisted.since + to_mono),
        entry=persisted.entry,
        record=persisted.record,
        retry_at=retry_at,
        retries=persisted.retries,
        successor=persisted.successor,
        certification=_read_certification(persisted),
        has_witness=persisted.has_witness,
        is_presumed=persisted.is_presumed,
        tenure=replace(persisted.tenure),
    )


def _read_certification(persisted: PersistedMember | PersistedTombstone) -> Certification:
    return Certification(persisted.binding, Trust.EXPIRED if persisted.is_binding_expired else Trust.TRUSTED)


def restore_snapshot(
    membership: Membership, snapshot: Snapshot, now: Instant, local_node: LocalNode
) -> list[Event]:
    """Load a snapshot into `membership`. Return the events for a host whose address this node has taken.

    A retry that fell due while the node was down is due now. No retry is delayed by more than its maximum
    back-off, since the clock may have been wrong. Only the first member's signature is verified; if it is
    invalid, the members are restored without their records.
    """
    own = local_node.record
    # The last item for an address counts.
    tombstones = {each.address: each for each in snapshot.tombstones}
    members = {each.entry.address: each for each in snapshot.members}
    for address, persisted in tombstones.items():
        if address != own.address or (persisted.record and persisted.retry_at is not None):
            max_delay_s = membership.tombstones.max_retry_delay_s(persisted.retries)
            membership.tombstones.add(_from_persisted_tombstone(persisted, max_delay_s, now))
    for persisted in snapshot.displaced:
        if persisted.record is not None:
            membership.hosts.displaced.add(_from_persisted_tombstone(persisted, 0.0, now))
    # Records signed for a former cluster name would look forged to peers.
    first = next((member.record for member in snapshot.members if member.record is not None), None)
    is_same_cluster = first is not None and local_node.verify(first.line, first.key)
    for address, member in members.items():
        record = member.record if is_same_cluster else None
        if address not in tombstones and (address != own.address or (record and record.key != own.key)):
            restored = membership.restore_member(member.entry, record, member.source)
            restored.certification = _read_certification(member)
            restored.tenure = replace(member.tenure)
            restored.is_listed = member.is_suspect
            restored.saved_start = record.started_at if record and member.is_witness else None
            if record is not None:
                # Register the name; any conflict was reported before.
                membership.descriptions.report_name_conflict(record)
    for tombstone in membership.hosts.iter_latest_tombstones():
        if (last := tombstone.record) and last.is_leaving and local_node.verify(last.line, last.key):
            tombstone.record_at_removal = last
    membership.hosts.resume()
    membership.presumed.resume()
    for identity in snapshot.forgotten or ():
        membership.hosts.forget(identity)
    return membership.hosts.displace(own.address, own, now) if membership.lookup(own.address) else []
