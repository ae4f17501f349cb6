"""Answer the built-in `retire` query."""

from gossip.core.host import DisplacedHost, HostId, parse_host_id
from gossip.core.user_messages import RETIRE_FORGOTTEN, RETIRE_UNKNOWN
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, AddressError, is_in_networks
from gossip.server.api import RunningNode
from gossip.server.net.queries import QueryError


def handle_retire(node: RunningNode, sender: Address, text: str, has_secret: bool) -> bytes:
    """Remove the tombstones of the decommissioned hosts in `text`, and return the answer.

    `text` has `HostId`s, separated by spaces. The request is honoured if `sender` is this node, has proved
    that it has the cluster secret (`has_secret`), or is listed in `hooks.accept_from`. Raise QueryError if it
    is not, or if a host is neither dead nor has left; the other hosts are still forgotten. If all addresses
    are unknown, that is reported to any sender.
    """
    try:
        hosts = [*map(parse_host_id, text.split(" "))]
    except AddressError:
        raise QueryError("expected addresses, separated by spaces") from None
    rows = [row for host in hosts if (row := _find_row(node, host)) is not None]
    if not rows:
        return RETIRE_UNKNOWN.encode()
    is_trusted = has_secret or sender == node.address
    if not is_trusted and not is_in_networks(sender.host, node.config.current.hooks.accept_from):
        why = f"without a common secret, hooks.accept_from there must have {sender.host}"
        raise QueryError(f"still lists it: {why}")
    not_retired = []
    for row in rows:
        if row.tombstone_status in ("dead", "left"):
            node.retire(row.host_id)
        else:
            not_retired.append(row)
    if not not_retired:
        return RETIRE_FORGOTTEN.encode()
    host = "it" if len(hosts) == 1 else not_retired[0].address
    status = not_retired[0].tombstone_status
    raise QueryError(f"keeps {host}, because it is {status} there" if status else f"still reaches {host}")


def _find_row(node: RunningNode, host: HostId) -> MemberView | None:
    """Return the view of a host. This node may not know yet that the host has lost its address."""
    row = node.explain(host).row
    if row is None and isinstance(host, DisplacedHost):
        holder = node.explain(host.address).row
        return holder if holder is not None and (holder.name or "") == host.name else None
    return row
