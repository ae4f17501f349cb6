"""Decide whether a node that starts with new seeds has changed clusters, for the daemon and the simulator.

An operator stops a staging host, points its `node.join` at production, and starts it with the same data. The
host still remembers the staging members, and they still trust its key. Either would merge the two clusters.

So before it listens, such a node reads the tables of its new and its former seeds. It has moved only if it
sees two clusters: a former seed knows a saved member, and the new seeds answer and know none. New seeds alone
prove nothing, because the empty replacement of a lost seed knows nobody either.

A node that has moved forgets its members and generates a new key. Its former cluster then finds a stranger at
its address (`membership/address_reuse.py`). Nodes are compared by key, not by address: the second host that
moves finds the first one in production, at an address that it remembers from staging.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core.effects import Instant
from gossip.core.host import is_same_host
from gossip.core.legacy import build_entry_rules
from gossip.core.membership.address_reuse import identifies_cluster
from gossip.core.settings import Settings
from gossip.core.snapshot import PersistedMember, Snapshot, list_blocked
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, parse_entry
from gossip.core.wire.messages import BUCKETS, encode_pull, parse_cluster_name
from gossip.core.wire.record import Record, parse_record
from gossip.core.wire.signing import SignatureScheme

_MAX_SEEDS = 16  # a name may resolve to every host of a cluster


class ListedNode(NamedTuple):
    """A node in a seed's table or in a snapshot. A legacy peer has no record."""

    entry: Entry
    record: Record | None


def has_new_seeds(snapshot: Snapshot, settings: Settings) -> bool:
    """Return whether the seeds may lead to another cluster than the nodes that `snapshot` remembers."""
    seeds = settings.node.join
    if not seeds or identifies_cluster(settings) or not any(iter_remembered(snapshot)):
        return False
    return snapshot.seeds is not None and set(seeds).isdisjoint(snapshot.seeds)


def check_seeds(
    snapshot: Snapshot,
    settings: Settings,
    address: Address,
    signatures: SignatureScheme,
    resolve: Callable[[Sequence[str]], Mapping[str, Sequence[Address] | str]],
    read_tables: Callable[[Sequence[Address]], Iterable[list[ListedNode]]],
) -> tuple[Snapshot, Address | None]:
    """Return the snapshot that a node with new seeds starts from, and its seed if it has moved, or None.

    `resolve` maps each name to its addresses or an error. `read_tables` applies `read_table` to each address.
    """
    confirmed = replace(snapshot, seeds=settings.node.join)
    seeds = _list_addresses(resolve(settings.node.join))
    if address in seeds:
        return confirmed, None  # this node is a new seed that knows the saved members
    tables = [table for table in read_tables(seeds[:_MAX_SEEDS]) if table]
    if not tables:
        return snapshot, None  # perhaps a typo, so the next start must still know the former seeds
    knows_member = partial(is_same_cluster, snapshot, signatures.public_key(snapshot.identity.secret))
    if any(map(knows_member, tables)):
        return confirmed, None
    former = resolve(names := snapshot.seeds or ())  # without those whose lookup has timed out
    had_other_seed = any(former.get(name) not in ([snapshot.address], [address]) for name in names)
    if had_other_seed and not any(map(knows_member, read_tables(_list_addresses(former)[:_MAX_SEEDS]))):
        return confirmed, None  # the new seeds replace lost ones
    seed = tables[0][0]
    return snapshot_for_move(confirmed, address, seed, signatures.new_secret()), seed.entry.address


def _list_addresses(found: Mapping[str, Sequence[Address] | str]) -> list[Address]:
    resolved = (each for each in found.values() if not isinstance(each, str))
    return list(dict.fromkeys(seed for addresses in resolved for seed in addresses))


def read_table(
    settings: Settings, now: Instant, send: Callable[[Address, bytes], bytes], seed: Address
) -> list[ListedNode]:
    """Return the nodes that a seed lists, itself first, or [] if it does not answer as a member would.

    The first request is silent, because the seed may be a legacy peer. Only a pull reveals the members' keys.
    """
    rules = build_entry_rules(settings, seed, now)
    table = _parse_table(seed, send(seed, b""), rules)
    if len(table) > 1 and table[0].record is not None:
        return _parse_table(seed, send(seed, encode_pull([0] * BUCKETS)), rules)
    return table


def _parse_table(seed: Address, reply: bytes, rules: EntryRules) -> list[ListedNode]:
    """Return the nodes in a seed's reply, the sender first. No signature is verified."""
    if parse_cluster_name(reply):
        return []
    nodes: dict[Address, ListedNode] = {}
    for line in reply.splitlines():
        if record := parse_record(line):
            if not record.is_leaving:
                nodes[record.address] = ListedNode(record.entry, record)
        elif isinstance(entry := parse_entry(line, rules), Entry):
            nodes.setdefault(entry.address, ListedNode(entry, None))
    return sorted(nodes.values(), key=lambda node: node.entry.address != seed)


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
