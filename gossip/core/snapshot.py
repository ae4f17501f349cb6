"""What a node keeps across a restart, and when that is due."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from msgspec import Struct, field

from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import Identity, OwnWord
from gossip.core.membership.tombstones import GoneNode, KeptBlacklisted
from gossip.core.user_messages import UserMessages
from gossip.core.views.history import Happening
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Word, read_word

Kind = TypeVar("Kind", bound=KeptBlacklisted)


class KeptMember(Struct, frozen=True):
    """A member: what was last believed of it, and where it was learned."""

    entry: Entry
    word: Word | None = field(name="word")
    source: str


class _KeptIll(Struct, frozen=True, array_like=True):
    """What released versions can read of `Ill`. Its word's line has the rest."""

    since: int
    why: str


class Snapshot(Struct, frozen=True):
    """What a node keeps. If it is old, others remind it of its last word (PROTOCOL.md, section 3)."""

    address: Address  # a node that has another one now has moved, and takes its leave from this one
    identity: Identity
    members: tuple[KeptMember, ...]
    blacklist: tuple[KeptBlacklisted, ...] = field(name="blacklist")
    messages: tuple[bytes, ...] = ()  # of users, that it may have obeyed
    history: tuple[Happening, ...] = ()
    reported: Mapping[str, Any] = field(default_factory=dict, name="reported")  # the notifier's state


def take(membership: Membership, own: OwnWord, messages: UserMessages, now: Instant) -> Snapshot:
    to_wall = now.wall - now.mono
    members = membership.table.members.values()
    gone = (_moved(record, KeptBlacklisted, to_wall, _kept(record.word)) for record in membership.gone)
    return Snapshot(
        own.word.address,
        own.identity,
        tuple(KeptMember(each.entry, _kept(each.word), each.source) for each in members),
        tuple(gone),
        tuple(messages.lines),
    )


def _moved(record: KeptBlacklisted, kind: type[Kind], by_s: float, word: Word | None) -> Kind:
    """Return a record as one of the other kind, by another clock."""
    converted = kind(**{name: getattr(record, name) for name in KeptBlacklisted.__struct_fields__})
    converted.since = record.since + by_s
    converted.retry_at = None if record.retry_at is None else record.retry_at + by_s
    converted.word = word
    return converted


def _kept(word: Word | None) -> Word | None:
    if word is None or word.ill is None:
        return word
    return word._replace(ill=_KeptIll(word.ill.since, word.ill.why))  # type: ignore[arg-type]


def _whole(word: Word | None) -> Word | None:
    """Return a word that was kept, with all that its line says to this version: an earlier one kept it."""
    if word is None or (word.ill is None and not any(tag.startswith("gossipd.") for tag in word.tags)):
        return word
    return read_word(word.line) or word


def restore(membership: Membership, kept: Snapshot, now: Instant, own: OwnWord) -> None:
    """Put back what was kept; a retry that was due while the node was down is due now.

    None is put off for longer than if it had failed just now: the clock may have been wrong.
    """
    to_mono, gone = now.mono - now.wall, membership.gone
    for each in kept.blacklist:
        if each.address == own.word.address:  # this node has moved there
            continue
        record = _moved(each, GoneNode, to_mono, _whole(each.word))
        record.since = min(now.mono, record.since)
        if record.retry_at is not None:
            record.retry_at = min(record.retry_at, now.mono + gone.delay_max(record.retries))
        gone.put(record)
    # Signed for a former name of the cluster, all words would look forged to others.
    first = next((member.word for member in kept.members if member.word is not None), None)
    is_ours = first is not None and own.is_signed(first.line, first.key)
    for member in kept.members:
        address = member.entry.address
        if address != own.word.address and address not in gone:
            word = _whole(member.word) if is_ours else None
            membership.table.put(member.entry, word, member.source)
            if word is not None:
                membership.namesake(word)  # that was told before
