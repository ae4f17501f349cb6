"""Tell a host that has returned or was replaced from another host that merely shares its name or key.

A new web-3 that joins after the old one has died is its *successor*, and the old one then shows as "left".
But if two hosts are both named "ubuntu" and one dies, the survivor must not hide that death.

So two nodes are different hosts if the older one replied, or gave any proof of life, after the newer one was
admitted. No clock decides that: admissions are numbered, and each proof notes the latest number (`Tenure`). A
successor takes over its predecessor's admission number. Otherwise the surviving "ubuntu" would look new after
a restart, replace the dead one, and close its alert.
"""

from collections.abc import Iterable, Iterator
from math import inf

from gossip.core.host import is_same_host
from gossip.core.peers import Member, Tombstone
from gossip.core.wire.record import Record


def may_succeed(member: Member, earlier: Member | Tombstone) -> bool:
    """Return whether two nodes look like one host, and nothing shows that they ran at the same time.

    A node that was behind a partition is admitted late, but its uptime shows how long it has been running.
    """
    if earlier.tenure.replied >= member.tenure.admitted or earlier.record is None or member.record is None:
        return False
    started_by = inf if member.uptime is None else member.uptime.started_at + (member.last_rtt_s or 0.0)
    return is_same_host(earlier.record, member.record) and earlier.alive_at < started_by


def claim_predecessors(member: Member, others: Iterable[Member | Tombstone]) -> Iterator[Tombstone]:
    """Yield those of `others` that `member` replaces, the likeliest first, and let it continue their tenure.

    A host that has just moved is still a member at its former address, with the same key. The decision then
    waits for that member's removal, so that the host does not replace a dead namesake instead.
    """
    key = member.record.key if member.record else b""
    tags = member.record.tags if member.record else {}

    def rank(other: Member | Tombstone) -> tuple[bool, int, bool, float]:
        has_tags = other.record is not None and other.record.tags == tags
        removed_at = other.since if isinstance(other, Tombstone) else inf
        return has_key(other.record, key), other.tenure.replied, has_tags, removed_at

    for other in sorted((each for each in others if may_succeed(member, each)), key=rank, reverse=True):
        if isinstance(other, Member):
            if has_key(other.record, key):
                return
        elif may_succeed(member, other):
            member.tenure.admitted = other.tenure.admitted
            yield other


def has_key(record: Record | None, key: bytes) -> bool:
    return record is not None and record.key == key
