"""Decide whether saved data is a node's own, or a copy of another node's, as on a cloned disk.

A snapshot records its origin. No single trait proves a copy: hosts are renumbered and renamed, and a machine
ID changes when a disk moves. A node that differs from the origin in two traits is another node.
"""

from msgspec import Struct

from gossip.core.wire.address import Address


class Origin(Struct, frozen=True):
    """The traits of a node other than its address. None means unknown, and is never a difference.

    The field names are part of the snapshot format.

    Attributes:
        name: From `node.name` or the node's pass, or "" for a node without a name.
        hostname: Stands in for the name of a node that has none.
        machine_id: A digest of the operating system's machine ID.
        directory: The absolute `node.data_dir`. It is no evidence of a copy, but shows a shared directory.
    """

    name: str | None = None
    hostname: str | None = None
    machine_id: str | None = None
    directory: str | None = None


def find_copy_evidence(saved_address: Address, saved: Origin, address: Address, own: Origin) -> list[str]:
    """Return the traits which show that saved data is another node's, or [] if the data is this node's own.

    Data is a copy if two of address, name and machine ID differ. An unchanged name outweighs the other two,
    because that is how an operator moves a node to a new host.
    """
    if own.name and own.name == saved.name:
        return []
    traits: dict[str, tuple[object, object]] = {"address": (saved_address, address)}
    if own.name or saved.name:
        traits["name"] = (saved.name, own.name)
    else:
        traits["hostname"] = (saved.hostname, own.hostname)
    traits["machine ID"] = (saved.machine_id, own.machine_id)
    changed = [
        trait for trait, (before, now) in traits.items() if None not in (before, now) and before != now
    ]
    return changed if len(changed) >= 2 else []
