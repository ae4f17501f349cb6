"""The store for what happened to each member: entries in order of arrival, indexed by member.

`History` keeps its timeline here, and `Provenance` its audit trails. Each decides which entries to remove.
"""

from collections.abc import Container, Mapping


class MemberLog[Key, Entry]:
    """Entries under increasing ids. The mappings that it returns are live views, oldest entry first."""

    def __init__(self) -> None:
        self._last_id = 0
        self._entries: dict[int, Entry] = {}
        self._by_member: dict[Key, dict[int, Entry]] = {}
        # The same two dictionaries, read-only. `by_member` has only the members with entries.
        self.entries: Mapping[int, Entry] = self._entries
        self.by_member: Mapping[Key, Mapping[int, Entry]] = self._by_member

    def entries_for(self, member: Key) -> Mapping[int, Entry]:
        """Return one member's entries, by id."""
        return self._by_member.get(member, {})

    def append(self, member: Key, entry: Entry) -> None:
        """Add `entry` as the newest."""
        self._last_id += 1
        entry_id = self._last_id
        self._entries[entry_id] = entry
        self._by_member.setdefault(member, {})[entry_id] = entry

    def replace(self, member: Key, entry_id: int, entry: Entry) -> None:
        """Replace an entry, keeping its id and its place."""
        self._entries[entry_id] = entry
        self._by_member[member][entry_id] = entry

    def move_member(self, member: Key, target: Key) -> None:
        """Hand all entries of a member over to `target`, keeping their ids."""
        entries = self._by_member.pop(target, {}) | self._by_member.pop(member, {})
        if entries:
            self._by_member[target] = dict(sorted(entries.items()))

    def renew_member(self, member: Key) -> None:
        """Make a member the last of `by_member`, if it has any entries."""
        if member in self._by_member:
            self._by_member[member] = self._by_member.pop(member)

    def remove(self, member: Key, entry_id: int) -> None:
        """Remove one entry."""
        del self._entries[entry_id]
        del self._by_member[member][entry_id]
        if not self._by_member[member]:
            del self._by_member[member]

    def evict_member(self, preferred: Container[Key]) -> None:
        """Remove all entries of the oldest member that is not in `preferred`, or else of the oldest one.

        Members that are passed over become the newest, so that repeated calls do not scan them again.
        """
        for _ in range(len(self._by_member)):
            oldest = next(iter(self._by_member))
            if oldest not in preferred:
                break
            self.renew_member(oldest)
        self.remove_member(next(iter(self._by_member)))

    def remove_member(self, member: Key) -> None:
        """Remove all entries of a member, if it has any."""
        for entry_id in self._by_member.pop(member, ()):
            del self._entries[entry_id]
