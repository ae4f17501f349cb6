"""TODO: split from gossip/alerts/incidents.py."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from hashlib import blake2b
from typing import Final, Literal, NamedTuple, get_args

from gossip.core.user_messages import MAX_TEXT_BYTES
from gossip.core.wire.address import Address

AlertKind = Literal["lost", "again", "back"]


class DeliveryClaim(NamedTuple):
    """What a node says that it sent: `number` is its own for that message."""

    kind: AlertKind
    alert_id: int
    is_confirmed: bool
    fingerprints: Collection[str]


@lru_cache(maxsize=16_384)
def incident_fingerprint(member: Address, service: str = "") -> str:
    """Return what stands for a machine's death, or for a failing service of it, between nodes."""
    return blake2b(f"{member} {service}".encode("utf-8", "replace"), digest_size=3).hexdigest()


_CLAIM_PATTERN: Final = re.compile(r"([0-9a-f]{6}) ([0-9]{1,15}) (sure|unsure)((?: [0-9a-f]{6})+)", re.ASCII)
_KINDS: Final = {str(kind): kind for kind in get_args(AlertKind)}
_PARTS_MAX: Final = 40


def encode_claim(recipient: str, claim: DeliveryClaim) -> Iterator[str]:
    """Yield the texts of the events that a claim needs, but no endless number.

    `1f2e3d 1795400821123 sure 0a1b2c 3d4e5f` begins with the mark of the recipient.
    """
    begin = f"{recipient} {claim.alert_id} {'sure' if claim.is_confirmed else 'unsure'}"
    marks = sorted(claim.fingerprints)
    size = (MAX_TEXT_BYTES - len(begin)) // len(" 0a1b2c")
    for at in range(0, min(len(marks), size * _PARTS_MAX), size):
        yield " ".join([begin, *marks[at : at + size]])


def parse_claim(kind: str, text: str) -> tuple[str, DeliveryClaim] | None:
    """Return the mark of the recipient and the claim, or None if it is none. Strangers write it, too."""
    found = _CLAIM_PATTERN.fullmatch(text)
    if found is None or kind not in _KINDS:
        return None
    return found[1], DeliveryClaim(
        _KINDS[kind], int(found[2]), found[3] == "sure", frozenset(found[4].split())
    )
