"""Enforce bindings: a member's record may not contradict the certificate that the member has presented.

Each reply over TLS shows the member's binding (`wire/binding.py`). The node keeps the latest one with the
member, in its tombstone and in the snapshot. `may_accept` then guards every record:

- A first-hand record that contradicts the certificate of the same connection gets the member banned.
- A relayed record that contradicts the stored binding proves nothing, because the member may have a new
  certificate. The record is neither stored nor forwarded, and the member is probed.

So only the member itself can cause its ban. A node that bans a member, or sees its binding change, sends
`#binding` to its neighbours. Each of them probes the member, and passes on what it has seen itself.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from gossip.core.membership.probe_queue import PendingProbe
from gossip.core.peers import Member, Tombstone
from gossip.core.settings import Settings
from gossip.core.wire.binding import Binding
from gossip.core.wire.record import Record

CONTRADICTS_CERTIFICATE: Final = "contradicts_certificate"  # the reason in events and views
NO_DIGEST: Final = b"-"  # differs from the digest of every binding, so it always causes a probe


def may_accept(record: Record | None, binding: Binding | None) -> bool:
    """Return whether a record agrees with a binding. Without a record, a member has no name and no tags."""
    if not binding:
        return True
    return binding.permits("", {}) if record is None else binding.permits(record.name, record.tags)


def may_accept_relayed(record: Record, known: Member | Tombstone, settings: Settings) -> bool:
    """Return whether a relayed record may replace that of `known` before the member has been probed.

    If TLS is required and this node has not seen the member's current certificate, the name and tags must not
    change. Otherwise a member bound to role=web could claim role=db through a relay.
    """
    is_unknown = known.certification.binding is None or known.certification.is_expired
    if is_unknown and known.record is not None and settings.tls.mode == "require":
        return (record.name, record.tags) == (known.record.name, known.record.tags)
    return may_accept(record, known.certification.binding)


def find_certified(known: Member | Tombstone) -> Binding | None:
    """Return the binding that certifies values in a host's record now, if there is one."""
    return known.certification.binding if known.record and not known.certification.is_expired else None


def is_unconfirmed(probe: PendingProbe, member: Member) -> bool:
    """Return whether `probe` reports a binding other than the one that the member has presented."""
    binding = member.certification.binding
    return bool(probe.binding_digest) and (binding is None or probe.binding_digest != binding.digest)


def find_withheld_records(record: Record, probes: Sequence[PendingProbe]) -> Iterator[Record]:
    """Yield the relayed records in `probes` that are newer than the one that the member has just presented.

    A member bound to role=web may send role=db to a relay, and answer probes with an older, harmless record.
    An honest process would have presented its newest. A record of an earlier process does not count, because
    that process may have had another certificate. No signature is verified.
    """
    for other in (probe.record for probe in probes if probe.record is not None):
        is_same_process = (other.key, other.started_at) == (record.key, record.started_at)
        if is_same_process and record.started_at is not None and other.supersedes(record):
            yield other
