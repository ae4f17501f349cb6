"""The state that survives a restart: identity, members, tombstones, recent user messages and history.

The core only converts between live state and a `Snapshot` value; the agent encodes and writes it. Monotonic
times mean nothing after a restart, so tombstones are stored with Unix times and converted back on restore.
The encoded field names are a stored format that other releases read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from msgspec import Struct, field

from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import Identity, LocalNode
from gossip.core.membership.tombstones import PersistedTombstone, Tombstone
from gossip.core.user_messages import UserMessages
from gossip.core.views.history import HistoryEntry
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record, parse_record

_TombstoneT = TypeVar("_TombstoneT", bound=PersistedTombstone)


class PersistedMember(Struct, frozen=True):
    """A member's last entry and record, and how this node learned of the member."""

    entry: Entry
    record: Record | None = field(name="word")
    source: str


class _PersistedHealth(Struct, frozen=True, array_like=True):
    """The health fields that older releases can decode. The record's line has the rest."""

    since: int
    why: str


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
    alert_state: Mapping[str, Any] = field(default_factory=dict, name="reported")  # the notifier's state


def take_snapshot(
    membership: Membership, local_node: LocalNode, messages: UserMessages, now: Instant
) -> Snapshot:
    """Return the core's state as a `Snapshot`. The caller adds `history` and `alert_state`."""
    to_wall = now.wall - now.mono
    members = membership.table.members.values()
    tombstones = (
        _convert_tombstone(tombstone, PersistedTombstone, to_wall, _to_persisted_record(tombstone.record))
        for tombstone in membership.tombstones
    )
    return Snapshot(
        address=local_node.record.address,
        identity=local_node.identity,
        members=tuple(
            PersistedMember(each.entry, _to_persisted_record(each.record), each.source) for each in members
        ),
        tombstones=tuple(tombstones),
        messages=tuple(messages.lines),
    )


def _convert_tombstone(
    tombstone: PersistedTombstone, kind: type[_TombstoneT], by_s: float, record: Record | None
) -> _TombstoneT:
    """Copy a tombstone's persisted fields into a `kind`, shifting its times by `by_s` seconds."""
    converted = kind(**{name: getattr(tombstone, name) for name in PersistedTombstone.__struct_fields__})
    converted.since = tombstone.since + by_s
    converted.retry_at = None if tombstone.retry_at is None else tombstone.retry_at + by_s
    converted.record = record
    return converted


def _to_persisted_record(record: Record | None) -> Record | None:
    """Return a record with its health reduced to the fields that older releases can decode."""
    if record is None or record.health_failure is None:
        return record
    health = _PersistedHealth(record.health_failure.since, record.health_failure.why)
    return record._replace(health_failure=health)  # type: ignore[arg-type]


def _from_persisted_record(record: Record | None) -> Record | None:
    """Parse a stored record's line again if it has fields that the snapshot may have left out."""
    if record is None or (
        record.health_failure is None and not any(tag.startswith("gossipd.") for tag in record.tags)
    ):
        return record
    return parse_record(record.line) or record


def restore_snapshot(membership: Membership, snapshot: Snapshot, now: Instant, local_node: LocalNode) -> None:
    """Load a snapshot's tombstones and members into `membership`, without events.

    A retry that fell due while the node was down is due now. No retry is delayed by more than its maximum
    back-off, since the clock may have been wrong. Only the first record's signature is verified; if it is
    invalid, the members are restored without their records.
    """
    to_mono = now.mono - now.wall
    tombstones = membership.tombstones
    for persisted in snapshot.tombstones:
        if persisted.address == local_node.record.address:  # this node now has that address
            continue
        tombstone = _convert_tombstone(
            persisted, Tombstone, to_mono, _from_persisted_record(persisted.record)
        )
        tombstone.since = min(now.mono, tombstone.since)
        if tombstone.retry_at is not None:
            tombstone.retry_at = min(
                tombstone.retry_at, now.mono + tombstones.max_retry_delay_s(tombstone.retries)
            )
        tombstones.put(tombstone)
    # Records signed for a former cluster name would look forged to peers.
    first = next((member.record for member in snapshot.members if member.record is not None), None)
    is_same_cluster = first is not None and local_node.verify(first.line, first.key)
    for member in snapshot.members:
        address = member.entry.address
        if address != local_node.record.address and address not in tombstones:
            record = _from_persisted_record(member.record) if is_same_cluster else None
            membership.table.put(member.entry, record, member.source)
            if record is not None:
                membership.report_name_conflict(record)  # register the name; any conflict was reported before
