"""Assign keys to members by rendezvous hashing (highest random weight).

Each member has a score for each key, and the member with the highest score owns the key. When a member is
removed, only its own keys move.

The score is the 8-byte BLAKE2b hash of the member's address, a space and the key as text. This definition
must never change: programs that run different versions share keys, and have to agree on the owners.

Scoring every member is slow in a large cluster, so the winner is cached per key, together with the snapshot
revision. While that winner remains a member, only members added since that revision need to be scored.
"""

import math
import re
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from gossip.client.members import (
    Member,
)

if TYPE_CHECKING:
    from hashlib import blake2b


@dataclass(eq=False, repr=False)
class MemberSelection:
    """The members of one snapshot that match one tag filter, with lookups of owners and the oldest member.

    `tagged` has all of them, and `members` those that may own keys and lead. `added_at` and `revision` are
    those of the MemberSnapshot. `rule` says how `members` were chosen: under another rule, a member can be a
    candidate without having changed, so a cached owner does not count. Derived data is cached without a lock,
    because a forked child could inherit a lock that nobody will release.
    """

    tagged: Sequence[Member]
    members: Sequence[Member]
    added_at: Mapping[str, int]
    revision: int
    owner_cache: OwnerCache
    rule: object
    _index: _ScoreIndex | None = field(default=None, init=False)
    _oldest: Member | None = field(default=None, init=False)

    def owner(self, key: object) -> Member | None:
        """Return the member with the highest score for `key`, or None if there are no members.

        Raise TypeError for an unusable key; see `encode_key`.
        """
        encoded = encode_key(key)
        if not self.members:
            return None
        index = self._index or self._build_index()
        cached = self.owner_cache.get(encoded)
        is_later = cached is not None and cached.revision > self.revision  # cached from a newer snapshot
        if cached is None or is_later or cached.rule != self.rule or cached.address not in index.positions:
            scores = index.scores(encoded)
            best = max(scores)
            cached = CachedOwner(self.revision, best, self.members[scores.index(best)].address, self.rule)
            self.owner_cache[encoded] = cached
        elif cached.revision < index.newest[0][0]:
            cached = self._rescore_newcomers(encoded, cached, index)
            self.owner_cache[encoded] = cached
        return self.members[index.positions[cached.address]]

    def owners(self, key: object) -> list[Member]:
        """Return all members by descending score for `key`. Removing one does not reorder the rest."""
        scores = (self._index or self._build_index()).scores(encode_key(key))
        order = sorted(range(len(scores)), key=scores.__getitem__, reverse=True)
        return [self.members[position] for position in order]

    def oldest(self) -> Member | None:
        """Return the member that started first, or None. Sort by start time (unknown last), then address."""
        if self._oldest is None and self.members:
            self._oldest = min(self.members, key=lambda each: (each.started or math.inf, each.address))
        return self._oldest

    def _rescore_newcomers(self, key: bytes, cached: CachedOwner, index: _ScoreIndex) -> CachedOwner:
        """Bring a cached owner up to date by scoring only the members added since it was cached."""
        address = cached.address
        highest = cached.score
        for added_at, position in index.newest:
            if added_at <= cached.revision:
                break
            hashed = index.prefix_hashes[position].copy()
            hashed.update(key)
            if hashed.digest() > highest:
                address = self.members[position].address
                highest = hashed.digest()
        return CachedOwner(self.revision, highest, address, self.rule)

    def _build_index(self) -> _ScoreIndex:
        """Build, cache and return the per-member data for scoring keys."""
        from hashlib import blake2b  # imported late: it costs 4 MiB, and few programs use owners

        positions = {member.address: position for position, member in enumerate(self.members)}
        newest = sorted(
            ((self.added_at[address], position) for address, position in positions.items()), reverse=True
        )
        prefix_hashes = [blake2b(f"{address} ".encode(), digest_size=_SCORE_BYTES) for address in positions]
        self._index = index = _ScoreIndex(positions, newest, prefix_hashes)
        return index


class _ScoreIndex(NamedTuple):
    """Precomputed data for scoring keys against a list of members.

    positions: each address's position in the list.
    newest: `(revision added, position)` for each member, the newest first.
    prefix_hashes: for each member, the hash state after its address, to be copied and fed a key.
    """

    positions: dict[str, int]
    newest: list[tuple[int, int]]
    prefix_hashes: list[blake2b]

    def scores(self, key: bytes) -> list[bytes]:
        """Return each member's score for an encoded key, in the order of the members."""
        hashes = [prefix.copy() for prefix in self.prefix_hashes]
        for hashed in hashes:
            hashed.update(key)
        return [hashed.digest() for hashed in hashes]


_SCORE_BYTES = 8
_DEFAULT_REPR = re.compile(r" at 0x[0-9A-Fa-f]+>")  # as in `<object object at 0x7f...>`


def encode_key(key: object) -> bytes:
    """Return the bytes that are hashed for `key`: its text in UTF-8, or the `repr` of a bytes key.

    Raise TypeError if the text would differ between processes: a default `repr`, or a set of several items.
    """
    if type(key) is str:
        return key.encode("utf-8", "surrogatepass")
    if isinstance(key, bytes):
        return repr(key).encode()
    text = f"{key}"
    if not isinstance(key, str):
        if _DEFAULT_REPR.search(text):
            raise TypeError(
                f"{text} can't be a key: its text differs in each process; use a string or a number"
            )
        if isinstance(key, Set) and len(key) > 1:
            raise TypeError(f"{text} can't be a key: a set has no order; use tuple(sorted(...))")
    return text.encode("utf-8", "surrogatepass")


class CachedOwner(NamedTuple):
    """The owner of a key and its score, among the members that `rule` chose in snapshot `revision`."""

    revision: int
    score: bytes
    address: str
    rule: object


class OwnerCache(dict[bytes, CachedOwner]):
    """The last known owner of each encoded key. It is emptied when it reaches `keys_max` entries.

    No lock is needed: each entry carries its revision, so concurrent writes are correct in any order.
    """

    def __init__(self, keys_max: int = 20_000) -> None:
        super().__init__()
        self._keys_max = keys_max

    def __setitem__(self, key: bytes, cached: CachedOwner) -> None:
        if len(self) >= self._keys_max:
            self.clear()
        super().__setitem__(key, cached)
