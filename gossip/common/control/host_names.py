"""The names under which a member appears where names have no domain: in an ssh config or an inventory."""

import re

from gossip.core.wire.address import Address

_USABLE = re.compile(r"\w[\w.+-]*")  # neither a pattern nor an option for ssh
# Names for the local host, and anything that a resolver reads as an IPv4 address with dots, or as 0.0.0.0.
_SPECIAL = re.compile(
    r"localhost[46]?(\.localdomain[46]?)?|.*\.localhost|ip6-(localhost|loopback|localnet|mcastprefix|all\w+)"
    r"|broadcasthost|(0x[0-9a-f]+|[0-9]+)(\.(0x[0-9a-f]+|[0-9]+))+|0+"
)


def hostname_for_address(address: Address | str) -> str:
    """Return the host name of a member whose own name cannot be used, such as node-10-0-0-7-5001."""
    return "node-" + re.sub(r"[.:]", "-", re.sub(r"[\[\]]", "", str(address)))


def list_aliases(name: str, address: Address, hostname: str, *, is_unique: bool) -> tuple[str, ...]:
    """Return the names that may lead to a member: its `name`, also in lower case, and its `hostname`.

    A name with a special meaning, such as localhost, is replaced by one derived from `address`.
    """
    if _SPECIAL.fullmatch(name.lower().rstrip(".")):
        return (hostname_for_address(address),)
    own = (name, name.lower()) if is_unique and _USABLE.fullmatch(name) else ()
    return tuple(dict.fromkeys((*own, hostname)))
