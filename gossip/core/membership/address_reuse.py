"""Keep two clusters apart when a member's address is given to a node of another cluster.

Clouds reuse addresses, and this node retries the address of a former member for a day. Without a cluster name
or a secret, any node that answers there would be admitted, and its whole cluster with it. The check below is
only for such clusters, because it also refuses a whole site that has restarted without its data.

A new key alone proves nothing, because a member that restarts without its data has one too. The node's member
table tells the two cases apart: a restarted member lists members of this cluster, or nobody yet. A node that
lists only unknown nodes belongs to another cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, parse_entry
from gossip.core.wire.record import Record

ADDRESS_REUSED = "address_reused"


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


def lists_only_unknown_nodes(
    membership: Membership, peer: Address, lines: Iterable[bytes], rules: EntryRules
) -> bool:
    """Return whether the legacy table of `peer` lists at least one other node, and none of this cluster.

    The addresses of suspects and tombstones may have been reused too, so they count as unknown.
    """
    table = membership.table
    has_unknown_node = False
    for line in lines:
        entry = parse_entry(line, rules)
        if not isinstance(entry, Entry) or entry.address == peer:
            continue
        is_live_member = entry.address in table and not membership.detector.failed_probes(entry.address)
        if is_live_member or line in table.lines or entry.address == table.local_record.address:
            return False
        has_unknown_node = True
    return has_unknown_node
