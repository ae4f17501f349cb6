"""Tell this host's stable IPv6 addresses from temporary and automatic ones. Only Linux reveals the kind."""

import ipaddress
import socket
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_TABLE = Path("/proc/net/if_inet6")
_TEMPORARY = 0x01  # the IFA_F_* flags of linux/if_addr.h
_DEPRECATED = 0x20
_TENTATIVE = 0x40
_PERMANENT = 0x80
_IPV6_ADDR_PREFERENCES = 72  # RFC 5014, with the values of linux/in6.h
_IPV6_PREFER_SRC_PUBLIC = 2


class _Properties(NamedTuple):
    interface: str
    prefix_length: int
    flags: int


def prefer_stable_source(sock: socket.socket) -> None:
    """Ask the kernel not to choose a temporary address (RFC 8981) as the source of an IPv6 socket."""
    if sys.platform == "linux":
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)


def list_temporary_ips() -> set[str]:
    """Return this host's temporary addresses, which the kernel replaces about once a day."""
    return {ip for ip, each in _read_table().items() if each.flags & _TEMPORARY}


def read_interfaces() -> dict[str, str]:
    """Return the name of the interface for each of this host's IPv6 addresses."""
    return {ip: each.interface for ip, each in _read_table().items()}


def has_alternatives(ip: str) -> bool:
    """Return whether `ip` is an IPv6 address, and this host has another stable one on the same subnet."""
    return ":" in ip and len(_list_subnet(ip)) > 1


def choose_listed_ip(source: str, listed: Collection[str]) -> str:
    """Return the best of `listed` among this host's addresses on the subnet of `source`, or else `source`.

    The kernel chooses the newest of a subnet's addresses, which is usually the one from SLAAC. If several are
    listed, a static address is best, and a /128, which may be a floating address, is worst.
    """
    candidates = {ip: each for ip, each in _list_subnet(source).items() if ip in listed}

    def rank(ip: str) -> tuple[bool, bool, bool]:
        return candidates[ip].prefix_length == 128, not candidates[ip].flags & _PERMANENT, ip != source

    return min(candidates, key=rank, default=source)


def _list_subnet(ip: str) -> dict[str, _Properties]:
    """Return the usable, stable addresses that share the interface and the /64 of this host's `ip`."""
    table = _read_table()
    subnet = ipaddress.ip_network(f"{ip}/64", strict=False)
    return {
        other: each
        for other, each in table.items()
        if ip in table
        and each.interface == table[ip].interface
        and ipaddress.ip_address(other) in subnet
        and not each.flags & (_TEMPORARY | _DEPRECATED | _TENTATIVE)
    }


def _read_table() -> dict[str, _Properties]:
    """Return the properties of each IPv6 address, or {} if the system does not list them."""
    try:
        rows = [line.split() for line in _TABLE.read_text("ascii", "replace").splitlines()]
    except OSError:
        return {}
    return {
        str(ipaddress.IPv6Address(int(number, 16))): _Properties(interface, int(prefix, 16), int(flags, 16))
        for number, _, prefix, _, flags, interface in rows
    }
