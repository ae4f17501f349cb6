"""Run the check of a starting node's new seeds on the real network. `core/cluster_move.py` has the rule."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from gevent.pool import Group

from gossip.common.config.loader import advertised_address
from gossip.core.cluster_move import check_seeds, read_table
from gossip.core.events import Event
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address, split_host_port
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


def check_new_seeds(
    snapshot: Snapshot, settings: Settings, get_tls: Callable[[], TlsPolicy | None]
) -> tuple[Snapshot, Sequence[Event]]:
    """Return the snapshot to start from, and the events to log. Blocks for two lookups and four requests."""
    address = advertised_address(settings)
    source_ip = choose_source_ip(split_host_port(settings.node.listen)[0].strip("[]"), address)
    tls = get_tls()

    def resolve(names: Sequence[str]) -> dict[str, list[Address] | str]:
        return narrow_own_name(ResolverCache().resolve(names, _LOOKUP_TIMEOUT_S), address)

    def send(seed: Address, line: bytes) -> bytes:
        reply = send_request(seed, line, b"", settings.pull, _TIMEOUT_S, source_ip_for(seed, source_ip), tls)
        return reply.data if isinstance(reply, RawReply) else b""

    read_tables = partial(Group().map, partial(read_table, settings, now(), send))
    checked, seed = check_seeds(snapshot, settings, address, Ed25519(), resolve, read_tables)
    if seed is None:
        return checked, ()
    return checked, [daemon_events.ClusterChanged(seed, len(snapshot.members))]
