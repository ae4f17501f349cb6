"""What a node knew of all members at one moment, and a copy of it that follows what the node says."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from gossip.client.members import (
    Member,
)
from gossip.client.rendezvous import MemberSelection, OwnerCache

if TYPE_CHECKING:
    pass


_CACHED_FILTERS_MAX = 100  # of tags whose members are remembered
_TagFilter = tuple[tuple[str, str], ...]


class MemberSnapshot:
    """All live members at one moment. It never changes: the next moment has another one.

    So any thread can read it without a lock, and what was found out once stays true.
    """

    def __init__(
        self,
        members: Mapping[str, Member] | None = None,
        added_at: Mapping[str, int] | None = None,
        version: int = 0,
        owner_caches: dict[_TagFilter, OwnerCache] | None = None,
        own_address: str = "",
    ) -> None:
        """Hold members by address, and the version at which each came, or got other tags.

        `own` is the address of the node that knows them, once it has told.
        """
        self.own_address = own_address
        self.members: Mapping[str, Member] = members or {}
        self._added_at = dict.fromkeys(self.members, version) if added_at is None else added_at
        self._version = version
        self._owner_caches = {} if owner_caches is None else owner_caches  # of all versions
        self._selections: dict[_TagFilter, MemberSelection] = {}

    def with_changes(self, changes: Mapping[str, Member | None], own_address: str = "") -> MemberSnapshot:
        """Return the next moment. An address in `changes` has another member, or None if it is gone."""
        members, moved, version = dict(self.members), dict(self._added_at), self._version + 1
        for address, member in changes.items():
            before = members.get(address)
            if member is None:
                members.pop(address, None)
                moved.pop(address, None)
            else:
                members[address] = member
                if before is None or before.tags != member.tags:
                    moved[address] = version
        return MemberSnapshot(members, moved, version, self._owner_caches, own_address or self.own_address)

    def select(self, tags: Mapping[str, object]) -> MemberSelection:
        """Return the members with these tags; an empty value is for those without the tag."""
        wanted = tuple([(name, "" if value is None else str(value)) for name, value in tags.items()])
        found = self._selections.get(wanted)
        if found is None:
            if len(self._selections) >= _CACHED_FILTERS_MAX:
                self._selections = {}
            if len(self._owner_caches) >= _CACHED_FILTERS_MAX:
                self._owner_caches.clear()
            asked = dict(wanted)
            members = [member for member in self.members.values() if member.has(asked)]
            claims = self._owner_caches.setdefault(wanted, OwnerCache())
            found = self._selections[wanted] = MemberSelection(members, self._added_at, self._version, claims)
        return found
