"""Hosts, as opposed to addresses: the one answer to "is this the same host?".

On the wire, an address identifies a node. But addresses are reused, so whatever outlives a process (alerts,
flapping, history, hooks, metrics) is about a host. A host is identified by its key and by its name: it keeps
its key when it is renamed or moved, and its name when it loses its data. Without a name, only the address
remains, so two nameless nodes at one address are the same host. Nodes that ran at the same time are different
hosts, whatever they share (`membership/succession.py`).

`membership/hosts.py` applies this rule when a node replies first-hand. Everything else follows its feed, and
refers to a host by a `HostId`: the address while the host holds it, and a `DisplacedHost` afterwards.
"""

from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from gossip.core.wire.address import Address

if TYPE_CHECKING:
    from gossip.core.wire.record import Record


class HostIdentity(NamedTuple):
    """The fields of a record that identify its host."""

    address: Address
    name: str
    key: bytes


def is_same_host(known: Record | HostIdentity, other: Record | None) -> bool:
    """Return whether two records look like one host. None is a legacy peer at the address of `known`."""
    if other is None:
        return not known.name
    return known.key == other.key or (known.name or known.address) == (other.name or other.address)


def has_restarted(known: Record | None, record: Record | None) -> bool:
    """Return whether a host's `record` is of a later process than `known`. Start times are whole seconds."""
    return bool(known and record and known.started_at and known.started_at < (record.started_at or 0))


class DisplacedHost(NamedTuple):
    """A former member whose address now belongs to another host. `name` is "" if it had none."""

    address: Address
    name: str

    def __str__(self) -> str:
        """Return `ADDRESS/NAME`, without spaces."""
        return f"{self.address}/{self.name.replace('%', '%25').replace(' ', '%20')}"


type HostId = Address | DisplacedHost


def address_of(host: HostId) -> Address:
    """Return the address that a host has, or had last."""
    return host.address if isinstance(host, DisplacedHost) else host


def parse_host_id(text: str) -> HostId:
    """Parse the text form of a `HostId`. Raise AddressError."""
    address, slash, name = text.partition("/")
    return DisplacedHost(Address.parse(address), unquote(name)) if slash else Address.parse(address)
