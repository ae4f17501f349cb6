"""An immutable snapshot of the live members, which the program's threads read without locks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from gossip.client.members import (
    Member,
)
from gossip.client.rendezvous import MemberSelection, OwnerCache
from gossip.core.views.selection import Fallback

_CACHED_FILTERS_MAX = 100  # how many different tag filters are cached
_TagFilter = tuple[tuple[str, str], ...]


class CheckedHost(NamedTuple):
    """A host with instances that the node lists by a fallback check. It need not be a live member."""

    member: Member
    fallback: Fallback


class MemberSnapshot:
    """The live members at one moment, by address.

    The members never change; `with_changes` returns a new snapshot (copy-on-write). Any thread can therefore
    read a snapshot without a lock, and cached results never go stale.
    """

    def __init__(
        self,
        members: Mapping[str, Member] | None = None,
        added_at: Mapping[str, int] | None = None,
        revision: int = 0,
        owner_caches: dict[_TagFilter, OwnerCache] | None = None,
        own_address: str = "",
        checked: Mapping[str, CheckedHost] | None = None,
    ) -> None:
        """Create a snapshot.

        added_at: for each address, the revision in which that member joined or last changed its tags.
        revision: increases by one with each successor.
        owner_caches: an OwnerCache per tag filter, shared with earlier and later snapshots.
        own_address: the address of the node whose view this is, or "" before the first sync.
        checked: the hosts that pass a fallback check, by address; only `instances` reads them.
        """
        self.checked = checked or {}
        self.own_address = own_address
        self.members: Mapping[str, Member] = members or {}
        self._added_at = dict.fromkeys(self.members, revision) if added_at is None else added_at
        self._revision = revision
        self._owner_caches = {} if owner_caches is None else owner_caches
        self._selections: dict[_TagFilter, MemberSelection] = {}

    def with_changes(
        self,
        changes: Mapping[str, Member | None],
        own_address: str = "",
        checked: Mapping[str, CheckedHost] | None = None,
    ) -> MemberSnapshot:
        """Return the next snapshot. `changes` maps an address to its new Member, or to None to remove it."""
        members = dict(self.members)
        added_at = dict(self._added_at)
        revision = self._revision + 1
        for address, member in changes.items():
            before = members.get(address)
            if member is None:
                members.pop(address, None)
                added_at.pop(address, None)
            else:
                members[address] = member
                if before is None or before.tags != member.tags:
                    added_at[address] = revision
        return MemberSnapshot(
            members=members,
            added_at=added_at,
            revision=revision,
            owner_caches=self._owner_caches,
            own_address=own_address or self.own_address,
            checked=self.checked if checked is None else checked,
        )

    def select(self, tags: Mapping[str, object]) -> MemberSelection:
        """Return the members with these tags, cached per filter. "" or None matches a missing tag."""
        tag_filter = tuple([(name, "" if value is None else str(value)) for name, value in tags.items()])
        selection = self._selections.get(tag_filter)
        if selection is None:
            if len(self._selections) >= _CACHED_FILTERS_MAX:
                self._selections = {}
            if len(self._owner_caches) >= _CACHED_FILTERS_MAX:
                self._owner_caches.clear()
            required = dict(tag_filter)
            members = [member for member in self.members.values() if member.has(required)]
            owner_cache = self._owner_caches.setdefault(tag_filter, OwnerCache())
            selection = self._selections[tag_filter] = MemberSelection(
                members, self._added_at, self._revision, owner_cache
            )
        return selection
