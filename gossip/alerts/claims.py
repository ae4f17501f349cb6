"""TODO: split from gossip/alerts/incidents.py."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from hashlib import blake2b
from typing import Final, Literal, NamedTuple, get_args

from gossip.core.user_messages import TEXT_BYTES
from gossip.core.wire.address import Address

Kind = Literal["lost", "again", "back"]


class Claim(NamedTuple):
    """What a node says that it sent: `number` is its own for that message."""

    kind: Kind
    number: int
    is_sure: bool
    marks: Collection[str]


@lru_cache(maxsize=16_384)
def mark_of(member: Address, service: str = "") -> str:
    """Return what stands for a machine's death, or for a failing service of it, between nodes."""
    return blake2b(f"{member} {service}".encode("utf-8", "replace"), digest_size=3).hexdigest()


_TEXT: Final = re.compile(r"([0-9a-f]{6}) ([0-9]{1,15}) (sure|unsure)((?: [0-9a-f]{6})+)", re.ASCII)
_KINDS: Final = {str(kind): kind for kind in get_args(Kind)}
_PARTS_MAX: Final = 40


def written(recipient: str, claim: Claim) -> Iterator[str]:
    """Yield the texts of the events that a claim needs, but no endless number.

    `1f2e3d 1795400821123 sure 0a1b2c 3d4e5f` begins with the mark of the recipient.
    """
    begin = f"{recipient} {claim.number} {'sure' if claim.is_sure else 'unsure'}"
    marks = sorted(claim.marks)
    size = (TEXT_BYTES - len(begin)) // len(" 0a1b2c")
    for at in range(0, min(len(marks), size * _PARTS_MAX), size):
        yield " ".join([begin, *marks[at : at + size]])


def read(kind: str, text: str) -> tuple[str, Claim] | None:
    """Return the mark of the recipient and the claim, or None if it is none. Strangers write it, too."""
    found = _TEXT.fullmatch(text)
    if found is None or kind not in _KINDS:
        return None
    return found[1], Claim(_KINDS[kind], int(found[2]), found[3] == "sure", frozenset(found[4].split()))
