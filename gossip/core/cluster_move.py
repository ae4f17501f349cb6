"""Decide whether a node that starts with new seeds has moved to another cluster.

An operator stops a staging host, points its `node.join` at production, and starts it with the same data. The
host still remembers the staging members, and they still trust its key. Either would merge the two clusters.

So before it listens, such a node reads the tables of its seeds (`server/seed_check.py`). If they have no node
in common with the snapshot, it forgets its members and generates a new key. Its former cluster then finds a
stranger at its address (`membership/address_reuse.py`). Nodes are compared by key, not by address: the second
host that moves finds the first one in production, at an address that it remembers from staging.

If no seed answers, the node stays in its cluster, and refuses a seed that later turns out to be in another.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core.host import is_same_host
from gossip.core.membership.address_reuse import identifies_cluster
from gossip.core.settings import Settings
from gossip.core.snapshot import PersistedMember, Snapshot, list_blocked
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class ListedNode(NamedTuple):
    """A node in a seed's table or in a snapshot. A legacy peer has no record."""

    entry: Entry
    record: Record | None


def has_new_seeds(snapshot: Snapshot, settings: Settings) -> bool:
    """Return whether the seeds may lead to another cluster than the nodes that `snapshot` remembers."""
    seeds = settings.node.join
    if not seeds or identifies_cluster(settings) or not any(iter_remembered(snapshot)):
        return False
    return set(seeds).isdisjoint(snapshot.seeds or ())


def iter_remembered(snapshot: Snapshot) -> Iterator[ListedNode]:
    """Yield the current and former members that a node restored from `snapshot` would contact."""
    for member in snapshot.members:
        yield ListedNode(member.entry, member.record)
    for tombstone in snapshot.tombstones:
        if tombstone.entry is not None and tombstone.retry_at is not None:
            yield ListedNode(tombstone.entry, tombstone.record)


def is_same_cluster(snapshot: Snapshot, own_key: bytes, table: Sequence[ListedNode]) -> bool:
    """Return whether a seed's table, which includes the seed, shows the cluster that `snapshot` remembers.

    A seed that lists only itself may be a remembered host that has restarted without its data.
    """
    remembered: dict[Address, Record | None] = {
        entry.address: record for entry, record in iter_remembered(snapshot)
    }
    keys = {own_key, *(record.key for record in remembered.values() if record is not None)}
    for entry, record in table:
        if record is not None and record.key in keys:
            return True
        if entry.address in remembered:
            known = remembered[entry.address]
            if record is None or known is None or (len(table) == 1 and is_same_host(known, record)):
                return True
    return False


def snapshot_for_move(snapshot: Snapshot, address: Address, seed: ListedNode, secret: bytes) -> Snapshot:
    """Return what a node at `address` starts from in the cluster of `seed`, with the new key `secret`.

    The seed is its only member. With an empty table, the node would look like a member that has lost its
    data, and its former cluster could readmit it before it has joined the new one.
    """
    return replace(
        snapshot,
        address=address,
        identity=replace(snapshot.identity, secret=secret, latest_ms=0),
        members=(PersistedMember(seed.entry, seed.record, "join"),),
        tombstones=list_blocked(snapshot),
        displaced=(),
        forgotten=(),
    )
