"""Keep two clusters apart when a member's address now leads to a node of another cluster.

Only a seed or `join` connects two clusters, never an address that a node merely remembers. Clouds reuse
addresses, and this node retries the address of a former member for a day. Without a cluster name or a secret,
any node that answers there would be admitted, and its whole cluster with it. The check below is only for such
clusters, because it also refuses a whole site that has restarted without its data.

A node with a new key must therefore show that it belongs here. Its member table does so if it lists a member
of this cluster. A node that lists nobody must be the host that had the address (`host.py`): any other may be
the first node of a new cluster. `cluster_move.py` covers a member that takes its data to another cluster.
"""

from collections.abc import Iterable, Sequence

from gossip.core.host import is_same_host
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, parse_entry
from gossip.core.wire.record import Record, parse_record

ADDRESS_REUSED = "address_reused"
_JOINING_S = 3.0  # start times are whole seconds


def identifies_cluster(settings: Settings) -> bool:
    """Return whether a reply proves its cluster, by name or secret. Clusters may share a company's CA."""
    return bool(settings.node.cluster) or (bool(settings.tls.secret) and settings.tls.mode == "require")


def has_unexplained_key(
    membership: Membership, peer: Address, record: Record | None, probes: Sequence[PendingProbe]
) -> bool:
    """Return whether the node at a current or former member's address may be a different node.

    `record` is the node's own, or None for a legacy peer, and `probes` caused the request. A new key needs no
    further check if a member has reported it, or if the node has dialled this one.
    """
    key = record.key if record is not None else None
    for probe in probes:
        is_reported = probe.source is not None and probe.record is not None and probe.record.key == key
        if is_reported or probe.reason is ProbeReason.INBOUND:
            return False
    known = membership.lookup(peer)
    if known is None:  # only the probe remembers the former member: after `retire`, or from a stale report
        if any(probe.reason is ProbeReason.RETRY for probe in probes):
            return True
        return any(probe.record is not None and probe.record.key != key for probe in probes)
    return known.entry is not None and key != (known.record.key if known.record is not None else None)


def list_other_nodes(peer: Address, lines: Iterable[bytes], rules: EntryRules) -> list[Entry]:
    """Return the entries of the nodes that the lines of a reply list, apart from its sender `peer`."""
    entries = []
    for line in lines:
        record = parse_record(line)
        entry = parse_entry(line, rules) if record is None else record.entry
        if isinstance(entry, Entry) and entry.address != peer:
            entries.append(entry)
    return entries


def lists_this_cluster(membership: Membership, listed: Iterable[Entry]) -> bool:
    """Return whether a peer's table has this node, a seed, a live member, or an entry that this node holds.

    The addresses of suspects, tombstones and members from the snapshot may have been reused too.
    """
    table = membership.table
    for entry in listed:
        address = entry.address
        if address == table.local_record.address or entry.line in table.lines:
            return True
        is_confirmed = address not in membership.restored or address in membership.tombstones.seeds
        if address in table and is_confirmed and not membership.detector.failed_probes(address):
            return True
    return False


def is_former_host(
    membership: Membership, peer: Address, record: Record | None, probes: Sequence[PendingProbe]
) -> bool:
    """Return whether the node that presents `record` is the host that was last known at its address."""
    reported = (probe.record for probe in probes if probe.record is not None)
    former = membership.last_record_of(peer) or next(reported, None)
    if former is not None:
        return is_same_host(former, record)
    was_legacy_peer = membership.lookup(peer) is not None
    return was_legacy_peer and (record is None or is_same_host(record, None))


def may_be_joining(record: Record | None, wall: float) -> bool:
    """Return whether a node has started so recently that its seeds may not have answered yet."""
    return record is not None and abs(wall - (record.started_at or 0)) < _JOINING_S
