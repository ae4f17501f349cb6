"""Delivery claims: the messages with which a node informs its peers that it has sent an alert.

A claim travels as a signed user event whose name is the alert's kind. Its text is

    1f2e3d 1795400821123 sure 0a1b2c 3d4e5f

that is, the receiver's fingerprint, the alert's id, `sure` or `unsure` for a confirmed or unconfirmed
delivery, and the fingerprints of the incidents. A claim may be false; `scheduler` decides whether to trust
it.
"""

import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from hashlib import blake2b
from typing import Final, Literal, NamedTuple, get_args

from gossip.core.host import HostId
from gossip.core.user_messages import MAX_TEXT_BYTES

AlertKind = Literal["lost", "again", "back"]


class DeliveryClaim(NamedTuple):
    """A node's statement that it sent an alert about the incidents with these `fingerprints`.

    `alert_id` is the sender's Unix time in milliseconds. `is_confirmed` is False if the receiver did not
    acknowledge the alert. The snapshot stores a claim as an array, so the order of the fields is fixed.
    """

    kind: AlertKind
    alert_id: int
    is_confirmed: bool
    fingerprints: Collection[str]


@lru_cache(maxsize=16_384)
def incident_fingerprint(member: HostId, check: str = "") -> str:
    """Return six hex digits that identify a member's death, or its failing `check`, on all nodes."""
    return blake2b(f"{member} {check}".encode("utf-8", "replace"), digest_size=3).hexdigest()


_CLAIM_PATTERN: Final = re.compile(r"([0-9a-f]{6}) ([0-9]{1,15}) (sure|unsure)((?: [0-9a-f]{6})+)", re.ASCII)
_KINDS: Final = {str(kind): kind for kind in get_args(AlertKind)}
_PARTS_MAX: Final = 40


def encode_claim(recipient: str, claim: DeliveryClaim) -> Iterator[str]:
    """Yield the event texts that carry a claim for the receiver with the fingerprint `recipient`.

    A long claim is split. Fingerprints that do not fit into `_PARTS_MAX` texts are dropped.
    """
    prefix = f"{recipient} {claim.alert_id} {'sure' if claim.is_confirmed else 'unsure'}"
    fingerprints = sorted(claim.fingerprints)
    per_text = (MAX_TEXT_BYTES - len(prefix)) // len(" 0a1b2c")
    for start in range(0, min(len(fingerprints), per_text * _PARTS_MAX), per_text):
        yield " ".join([prefix, *fingerprints[start : start + per_text]])


def parse_claim(kind: str, text: str) -> tuple[str, DeliveryClaim] | None:
    """Parse an untrusted event. Return the receiver's fingerprint and the claim, or None if malformed."""
    found = _CLAIM_PATTERN.fullmatch(text)
    if found is None or kind not in _KINDS:
        return None
    claim = DeliveryClaim(
        kind=_KINDS[kind],
        alert_id=int(found[2]),
        is_confirmed=found[3] == "sure",
        fingerprints=frozenset(found[4].split()),
    )
    return found[1], claim
