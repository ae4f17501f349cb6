"""Read the tables of a starting node's new seeds, and move its snapshot if they are in another cluster.

`core/cluster_move.py` explains why, and has the rules.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from gevent.pool import Group
from msgspec.structs import replace

from gossip.common.config.loader import advertised_address
from gossip.core.cluster_move import ListedNode, is_same_cluster, iter_remembered, snapshot_for_move
from gossip.core.events import Event
from gossip.core.legacy import build_entry_rules
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address, split_host_port
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import parse_entry
from gossip.core.wire.messages import BUCKETS, encode_pull, parse_cluster_name
from gossip.core.wire.record import parse_record
from gossip.core.wire.reply import RawReply
from gossip.server.driver.handlers import now
from gossip.server.log import daemon_events
from gossip.server.net.client import send_request
from gossip.server.net.resolver import ResolverCache, narrow_own_name
from gossip.server.net.signatures import Ed25519
from gossip.server.net.source_ip import choose_source_ip, source_ip_for

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy

_TIMEOUT_S = 3.0  # allows for a retransmission if the first packet is lost
_LOOKUP_TIMEOUT_S = 6.0  # the C library asks the second name server after five seconds
_MAX_SEEDS = 16  # a name may resolve to every host of a cluster


def check_new_seeds(
    snapshot: Snapshot, settings: Settings, get_tls: Callable[[], TlsPolicy | None]
) -> tuple[Snapshot, Sequence[Event]]:
    """Return the snapshot to start from, and the events to log. It is unchanged if no seed answers.

    Blocks for a name lookup and two requests.
    """
    address = advertised_address(settings)
    resolved = narrow_own_name(ResolverCache().resolve(settings.node.join, _LOOKUP_TIMEOUT_S), address)
    found = (each for each in resolved.values() if not isinstance(each, str))
    seeds = list(dict.fromkeys(seed for addresses in found for seed in addresses))
    confirmed = replace(snapshot, seeds=settings.node.join)
    if address in seeds:
        return confirmed, ()  # the other seeds are meant to join this node's cluster
    if snapshot.seeds is None and any(each.entry.address in seeds for each in iter_remembered(snapshot)):
        return confirmed, ()  # the former seeds are unknown, and were most likely these
    read_table = partial(_read_table, settings, get_tls())
    tables = [table for table in Group().map(read_table, seeds[:_MAX_SEEDS]) if table]
    if not tables:
        return snapshot, ()
    if snapshot.seeds is None and all(len(table) == 1 for table in tables):
        return confirmed, ()  # most likely the former seeds, which have restarted without their data
    signatures = Ed25519()
    own_key = signatures.public_key(snapshot.identity.secret)
    if any(is_same_cluster(snapshot, own_key, table) for table in tables):
        return confirmed, ()
    seed = tables[0][0]
    moved = snapshot_for_move(confirmed, address, seed, signatures.new_secret())
    return moved, [daemon_events.ClusterChanged(seed.entry.address, len(snapshot.members))]


def _read_table(settings: Settings, tls: TlsPolicy | None, seed: Address) -> list[ListedNode]:
    """Return the nodes that a seed lists, itself first, or [] if it does not answer as a member would.

    The first request is silent, because the seed may be a legacy peer. Only a pull reveals the members' keys.
    """
    table = _request_nodes(settings, tls, seed, b"")
    if len(table) > 1 and table[0].record is not None:
        return _request_nodes(settings, tls, seed, encode_pull([0] * BUCKETS))
    return table


def _request_nodes(
    settings: Settings, tls: TlsPolicy | None, seed: Address, request: bytes
) -> list[ListedNode]:
    """Return the nodes in a seed's reply to `request`, the sender first. No signature is verified."""
    listen_host = split_host_port(settings.node.listen)[0].strip("[]")
    source_ip = source_ip_for(seed, choose_source_ip(listen_host, advertised_address(settings)))
    reply = send_request(seed, request, b"", settings.pull, _TIMEOUT_S, source_ip, tls)
    if not isinstance(reply, RawReply) or parse_cluster_name(reply.data):
        return []
    rules = build_entry_rules(settings, seed, now())
    nodes: dict[Address, ListedNode] = {}
    for line in reply.data.splitlines():
        if record := parse_record(line):
            if not record.is_leaving:
                nodes[record.address] = ListedNode(record.entry, record)
        elif isinstance(entry := parse_entry(line, rules), Entry):
            nodes.setdefault(entry.address, ListedNode(entry, None))
    return sorted(nodes.values(), key=lambda node: node.entry.address != seed)
