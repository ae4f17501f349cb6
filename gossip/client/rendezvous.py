"""TODO: split from gossip/client/snapshot.py."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence, Set
from typing import TYPE_CHECKING, NamedTuple

from gossip.client.members import (
    Member,
)

if TYPE_CHECKING:
    from hashlib import blake2b


class MemberSelection:
    """The members with some tags at one moment.

    What is found out late is kept without a lock: a process that is forked could never open it.
    """

    def __init__(
        self, members: Sequence[Member], added_at: Mapping[str, int], version: int, owner_cache: OwnerCache
    ) -> None:
        self.members = members
        self._added_at = added_at
        self._version = version
        self._owner_cache = owner_cache
        self._index: _ScoreIndex | None = None
        self._oldest: Member | None = None

    def with_owner_cache(self, owner_cache: OwnerCache) -> MemberSelection:
        """Return the same with its own memory of who owned which key."""
        return MemberSelection(self.members, self._added_at, self._version, owner_cache)

    def owner(self, key: object) -> Member | None:
        text = encode_key(key)
        if not self.members:
            return None
        shares, claim = self._index or self._build_index(), self._owner_cache.get(text)
        is_later = claim is not None and claim.version > self._version  # another thread knows more
        if claim is None or is_later or claim.address not in shares.positions:
            scores = shares.scores(text)
            best = max(scores)
            claim = CachedOwner(self._version, best, self.members[scores.index(best)].address)
            self._owner_cache[text] = claim
        elif claim.version < shares.newest[0][0]:
            claim = self._rescore_newcomers(text, claim, shares)
            self._owner_cache[text] = claim
        return self.members[shares.positions[claim.address]]

    def owners(self, key: object) -> list[Member]:
        """Return the members in the order in which they own a key. If one goes, the others stay in order."""
        scores = (self._index or self._build_index()).scores(encode_key(key))
        order = sorted(range(len(scores)), key=scores.__getitem__, reverse=True)
        return [self.members[place] for place in order]

    def oldest(self) -> Member | None:
        """Return the one whose process runs longest. Those that don't say since when come last."""
        if self._oldest is None and self.members:
            self._oldest = min(self.members, key=lambda each: (each.started or math.inf, each.address))
        return self._oldest

    def _rescore_newcomers(self, key: bytes, claim: CachedOwner, shares: _ScoreIndex) -> CachedOwner:
        """Return the highest claim now: only who came since the last look can have a higher one."""
        address, highest = claim.address, claim.score
        for moved, place in shares.newest:
            if moved <= claim.version:
                break
            hashed = shares.prefix_hashes[place].copy()
            hashed.update(key)
            if hashed.digest() > highest:
                address, highest = self.members[place].address, hashed.digest()
        return CachedOwner(self._version, highest, address)

    def _build_index(self) -> _ScoreIndex:
        from hashlib import blake2b  # few programs need owners: 4 MiB

        places = {member.address: place for place, member in enumerate(self.members)}
        newest = sorted(((self._added_at[address], place) for address, place in places.items()), reverse=True)
        begun = [blake2b(f"{address} ".encode(), digest_size=_SCORE_BYTES) for address in places]
        self._index = shares = _ScoreIndex(places, newest, begun)
        return shares


class _ScoreIndex(NamedTuple):
    """What the search for owners needs.

    places: where each address is among the members.
    newest: the version at which each came, or got other tags, and its place; the last one first.
    begun: what is the same in all scores of each member.
    """

    positions: dict[str, int]
    newest: list[tuple[int, int]]
    prefix_hashes: list[blake2b]

    def scores(self, key: bytes) -> list[bytes]:
        hashes = [begun.copy() for begun in self.prefix_hashes]
        for hashed in hashes:
            hashed.update(key)
        return [hashed.digest() for hashed in hashes]


# A key belongs to the member with the highest score for it (rendezvous hashing).
#
# All versions must name the same owners, because programs of several versions share keys. So the score of a
# member is, for ever, the BLAKE2b of its address, a space and the key as text.

_SCORE_BYTES = 8
_DEFAULT_REPR = re.compile(r" at 0x[0-9A-Fa-f]+>")  # ends the text of an object without one of its own


def encode_key(key: object) -> bytes:
    """Return the text that stands for a key; raise TypeError if it differs from process to process."""
    if type(key) is str:
        return key.encode("utf-8", "surrogatepass")
    if isinstance(key, bytes):
        return repr(key).encode()
    text = f"{key}"
    if not isinstance(key, str):
        if _DEFAULT_REPR.search(text):
            raise TypeError(
                f"{text} can't be a key: its text differs in each process; use a text or a number"
            )
        if isinstance(key, Set) and len(key) > 1:
            raise TypeError(f"{text} can't be a key: a set has no order; use tuple(sorted(...))")
    return text.encode("utf-8", "surrogatepass")


class CachedOwner(NamedTuple):
    """The highest score for a key among the members that some version had."""

    version: int
    score: bytes
    address: str


class OwnerCache(dict[bytes, CachedOwner]):
    """Remembers who owned the keys that were asked for, over all changes of the members.

    At `keys_max` it begins anew. It needs no lock: what two threads do at once is right in any order.
    """

    def __init__(self, keys_max: int = 20_000) -> None:
        super().__init__()
        self._keys_max = keys_max

    def __setitem__(self, key: bytes, claim: CachedOwner) -> None:
        if len(self) >= self._keys_max:
            self.clear()
        super().__setitem__(key, claim)
