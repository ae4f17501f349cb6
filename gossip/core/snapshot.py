"""What a node keeps across a restart, and when that is due."""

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
    """A member: what was last believed of it, and where it was learned."""

    entry: Entry
    record: Record | None = field(name="word")
    source: str


class _PersistedHealth(Struct, frozen=True, array_like=True):
    """What released versions can read of `Ill`. Its word's line has the rest."""

    since: int
    why: str


class Snapshot(Struct, frozen=True):
    """What a node keeps. If it is old, others remind it of its last word (PROTOCOL.md, section 3)."""

    address: Address  # a node that has another one now has moved, and takes its leave from this one
    identity: Identity
    members: tuple[PersistedMember, ...]
    tombstones: tuple[PersistedTombstone, ...] = field(name="blacklist")
    messages: tuple[bytes, ...] = ()  # of users, that it may have obeyed
    history: tuple[HistoryEntry, ...] = ()
    alert_state: Mapping[str, Any] = field(default_factory=dict, name="reported")  # the notifier's state


def take_snapshot(
    membership: Membership, local_node: LocalNode, messages: UserMessages, now: Instant
) -> Snapshot:
    to_wall = now.wall - now.mono
    members = membership.table.members.values()
    gone = (
        _convert_tombstone(record, PersistedTombstone, to_wall, _to_persisted_record(record.record))
        for record in membership.tombstones
    )
    return Snapshot(
        local_node.record.address,
        local_node.identity,
        tuple(
            PersistedMember(each.entry, _to_persisted_record(each.record), each.source) for each in members
        ),
        tuple(gone),
        tuple(messages.lines),
    )


def _convert_tombstone(
    record: PersistedTombstone, kind: type[_TombstoneT], by_s: float, word: Record | None
) -> _TombstoneT:
    """Return a record as one of the other kind, by another clock."""
    converted = kind(**{name: getattr(record, name) for name in PersistedTombstone.__struct_fields__})
    converted.since = record.since + by_s
    converted.retry_at = None if record.retry_at is None else record.retry_at + by_s
    converted.record = word
    return converted


def _to_persisted_record(word: Record | None) -> Record | None:
    if word is None or word.health_failure is None:
        return word
    return word._replace(health_failure=_PersistedHealth(word.health_failure.since, word.health_failure.why))  # type: ignore[arg-type]


def _from_persisted_record(word: Record | None) -> Record | None:
    """Return a word that was kept, with all that its line says to this version: an earlier one kept it."""
    if word is None or (
        word.health_failure is None and not any(tag.startswith("gossipd.") for tag in word.tags)
    ):
        return word
    return parse_record(word.line) or word


def restore_snapshot(membership: Membership, snapshot: Snapshot, now: Instant, local_node: LocalNode) -> None:
    """Put back what was kept; a retry that was due while the node was down is due now.

    None is put off for longer than if it had failed just now: the clock may have been wrong.
    """
    to_mono, gone = now.mono - now.wall, membership.tombstones
    for each in snapshot.tombstones:
        if each.address == local_node.record.address:  # this node has moved there
            continue
        record = _convert_tombstone(each, Tombstone, to_mono, _from_persisted_record(each.record))
        record.since = min(now.mono, record.since)
        if record.retry_at is not None:
            record.retry_at = min(record.retry_at, now.mono + gone.max_retry_delay_s(record.retries))
        gone.put(record)
    # Signed for a former name of the cluster, all words would look forged to others.
    first = next((member.record for member in snapshot.members if member.record is not None), None)
    is_ours = first is not None and local_node.verify(first.line, first.key)
    for member in snapshot.members:
        address = member.entry.address
        if address != local_node.record.address and address not in gone:
            word = _from_persisted_record(member.record) if is_ours else None
            membership.table.put(member.entry, word, member.source)
            if word is not None:
                membership.report_name_conflict(word)  # that was told before
