"""What a node knew of all members at one moment, and a copy of it that follows what the node says."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from gossip.client.members import (
    Member,
)
from gossip.client.rendezvous import Chosen, Claims

if TYPE_CHECKING:
    pass


_CHOICES_MAX = 100  # of tags whose members are remembered
_Wanted = tuple[tuple[str, str], ...]


class Known:
    """All live members at one moment. It never changes: the next moment has another one.

    So any thread can read it without a lock, and what was found out once stays true.
    """

    def __init__(
        self,
        members: Mapping[str, Member] | None = None,
        moved: Mapping[str, int] | None = None,
        version: int = 0,
        claims: dict[_Wanted, Claims] | None = None,
        own: str = "",
    ) -> None:
        """Hold members by address, and the version at which each came, or got other tags.

        `own` is the address of the node that knows them, once it has told.
        """
        self.own = own
        self.members: Mapping[str, Member] = members or {}
        self._moved = dict.fromkeys(self.members, version) if moved is None else moved
        self._version = version
        self._claims = {} if claims is None else claims  # of all versions
        self._chosen: dict[_Wanted, Chosen] = {}

    def changed(self, changes: Mapping[str, Member | None], own: str = "") -> Known:
        """Return the next moment. An address in `changes` has another member, or None if it is gone."""
        members, moved, version = dict(self.members), dict(self._moved), self._version + 1
        for address, member in changes.items():
            before = members.get(address)
            if member is None:
                members.pop(address, None)
                moved.pop(address, None)
            else:
                members[address] = member
                if before is None or before.tags != member.tags:
                    moved[address] = version
        return Known(members, moved, version, self._claims, own or self.own)

    def chosen(self, tags: Mapping[str, object]) -> Chosen:
        """Return the members with these tags; an empty value is for those without the tag."""
        wanted = tuple([(name, "" if value is None else str(value)) for name, value in tags.items()])
        found = self._chosen.get(wanted)
        if found is None:
            if len(self._chosen) >= _CHOICES_MAX:
                self._chosen = {}
            if len(self._claims) >= _CHOICES_MAX:
                self._claims.clear()
            asked = dict(wanted)
            members = [member for member in self.members.values() if member.has(asked)]
            claims = self._claims.setdefault(wanted, Claims())
            found = self._chosen[wanted] = Chosen(members, self._moved, self._version, claims)
        return found
