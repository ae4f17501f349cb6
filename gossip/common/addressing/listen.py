"""The forms of `node.listen` that leave the choice of the IP to the node.

`:5001` listens on all interfaces, and advertises the IP from which the host reaches its seeds. `wg0` and
`100.64.0.0/10` listen on the host's IP on that interface or in that network. Both may end in a port.
"""

import ipaddress
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from gossip.common.addressing import ipv6_addresses, own_address
from gossip.common.addressing.own_address import Warn
from gossip.core.text import normalize_text
from gossip.core.wire.address import DEFAULT_PORT, Address, normalize_ip_port, parse_port

# A dot is allowed only before a VLAN's number, so that a domain name is not taken for an interface.
_INTERFACE: Final = re.compile(r"(?=.{1,15}\Z)[A-Za-z][\w-]*(?:\.[0-9]+)*", re.ASCII)
_SELECTOR_AND_PORT: Final = re.compile(r"(?:\[(.*/[0-9]+)\]|(.*/[0-9]+|[^:/]*))(?::([^:]*))?")


class Addresses(NamedTuple):
    """Values for `node.listen` and `node.advertise` that contain IPs."""

    listen: str
    advertise: str


class ListenRule(NamedTuple):
    """How a node chooses its IP.

    `selector` is an interface, a network, or "" for all interfaces. `advertise` is `node.advertise`.
    """

    selector: str
    port: int
    advertise: str = ""

    def __str__(self) -> str:
        return f"{self.selector}:{self.port}"

    def find_addresses(
        self, seeds: Sequence[str], warn: Warn = own_address.ignore_warning
    ) -> Addresses | None:
        """Return the addresses to use now, or None if the interface or network has none yet.

        May block for a few seconds to resolve the names of `seeds`, and calls `warn` if that is not enough.
        For all interfaces, an offline host yields loopback.
        """
        if self.selector:
            chosen = self.choose_ip(seeds, warn)
            return Addresses(str(Address(chosen, self.port)), self.advertise) if chosen else None
        if self.advertise:
            wildcard = "[::]" if self.advertise.startswith("[") else "0.0.0.0"
            return Addresses(f"{wildcard}:{self.port}", self.advertise)
        ip = own_address.detect_own_ip(seeds, warn=warn)
        return Addresses(*own_address.wildcard_addresses(str(self.port), ip=ip))

    def choose_ip(self, seeds: Sequence[str], warn: Warn = own_address.ignore_warning) -> str | None:
        """Return the best of `matching_ips`, or None. For IPv6, this may block to resolve `seeds`."""
        ips = self.matching_ips()
        if ips and ipv6_addresses.has_alternatives(ips[0]):
            source = own_address.find_source_ip_within(seeds, warn=warn)
            if source in ips:
                return source
        return next(iter(ips), None)

    def matching_ips(self) -> list[str]:
        """Return this host's usable IPs on the interface or in the network, the best first."""
        network = ipaddress.ip_network(self.selector) if "/" in self.selector else None
        matching = [
            (interface, ip)
            for interface, ip in own_address.list_interface_ips()
            if (ipaddress.ip_address(ip) in network if network else interface == self.selector)
            and _is_bindable(ip)
        ]
        return own_address.rank_ips(matching)

    def describe_wait(self) -> str:
        """Return what is missing while `find_addresses` returns None."""
        if "/" in self.selector:
            return f"this host has no address in {self.selector}"
        interfaces = [name for _, name in socket.if_nameindex()]
        if self.selector in interfaces:
            return f"the interface {self.selector} has no address"
        return f"this host has no interface {self.selector} (it has {', '.join(interfaces[:10])})"


def _is_bindable(ip: str) -> bool:
    """Return whether `ip` can be bound. A new IPv6 address cannot, during duplicate address detection."""
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.bind((ip, 0))
        return True
    return False


def normalize_listen(text: str) -> str:
    """Return the canonical form of `node.listen`. Malformed text is left for validation to report."""
    text = normalize_ip_port(normalize_text(text))
    return text.removeprefix("*") if text.startswith("*:") else text


def parse_listen_rule(listen: str, advertise: str = "") -> ListenRule | None:
    """Return the rule that a normalized `node.listen` states, or None if it is not one, as with `ip:port`.

    Raises ValueError for a rule with an invalid port or network, and for the name of this host.
    """
    found = _SELECTOR_AND_PORT.fullmatch(listen)
    if not (found and listen) or "://" in listen:
        return None
    selector = found[1] or found[2]
    if "/" in selector:
        try:
            selector = str(ipaddress.ip_network(selector, strict=False))  # `ip addr` prints the host bits
        except ValueError:
            raise ValueError("expected a network, such as 100.64.0.0/10 or fd00::/8") from None
    elif selector and not _INTERFACE.fullmatch(selector):
        return None
    elif selector and selector == socket.gethostname().partition(".")[0]:
        raise ValueError("expected an IP, an interface or a network, not a hostname")
    port = DEFAULT_PORT if found[3] is None else parse_port(found[3])
    if port is None:
        raise ValueError("expected a port from 1 to 65535, without leading zeros")
    return ListenRule(selector, port, advertise)


def parse_server_rule(listen: str) -> ListenRule | None:
    """Like `parse_listen_rule`, for HTTP and DNS. They have no default port, and `:port` means loopback."""
    found = _SELECTOR_AND_PORT.fullmatch(listen)
    return parse_listen_rule(listen) if found and (found[1] or found[2]) and found[3] else None
