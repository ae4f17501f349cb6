"""Which IP others can reach this machine at, and by which names hosts can be looked up."""

from __future__ import annotations

import fcntl
import re
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

from gossip.core.text import normalize_text
from gossip.core.wire.address import AddressError, normalize_ip_port, split_host_port

normalize_node_address = normalize_ip_port  # for programs: reads an `ip:port` as their nodes do
_DOCUMENTATION_ADDRESSES = (
    "192.0.2.1:9",
    "[2001:db8::1]:9",
)  # addresses for documentation, which are nobody's
_LOOPBACK = "127.0.0.1"
_SIOCGIFADDR = 0x8915 if sys.platform == "linux" else 0xC020_6921  # asks for the IPv4 address of an interface
_IFREQ_BYTES, _IFREQ_IP = 40, slice(20, 24)  # net/if.h
_NAME = re.compile(r"(?=.{1,253}\.?\Z)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII)
_NAME_EXPECTED = (
    "expected a host's name of letters, digits, '-' and '_': at most 63 between dots, and at most 253 in all"
)
_IDNA_DEVIATIONS = re.compile("[ßẞς\u200c\u200d]")  # Python's `idna` has the rules before 2008


def detect_own_ip(peers: Iterable[str] = ()) -> str:
    """Return the IP from which this machine calls these peers (`host:port`), or else the rest of the world.

    Nothing is sent: the system only looks up the way. Without one, it is that of the first interface with an
    IP. Without any network, it is the loopback address.
    """
    for peer in (*peers, *_DOCUMENTATION_ADDRESSES):
        with suppress(OSError, AddressError, UnicodeError):
            host, port = split_host_port(peer)
            family, kind, protocol, _, address = socket.getaddrinfo(
                host.strip("[]"), port, type=socket.SOCK_DGRAM
            )[0]
            with socket.socket(family, kind, protocol) as sock:
                sock.connect(address)
                return str(sock.getsockname()[0])
    return next(_interface_ips(), _LOOPBACK)


def is_offline() -> bool:
    return detect_own_ip() == _LOOPBACK


def _interface_ips() -> Iterator[str]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # it has none
                found = fcntl.ioctl(sock, _SIOCGIFADDR, name.encode().ljust(_IFREQ_BYTES, b"\0"))
                ip = socket.inet_ntoa(found[_IFREQ_IP])
                if not ip.startswith("127."):
                    yield ip


def wildcard_port(listen: str | None) -> str:
    """Return the port of `:5001` or `*:5001`, which stand for all interfaces, or nothing."""
    host, colon, port = normalize_text(listen or "").rpartition(":")
    return port if colon and host in ("", "*") else ""


def wildcard_addresses(port: str, peers: Iterable[str] = (), ip: str = "") -> tuple[str, str]:
    """Return where to listen on every interface, and the address at which others then reach this machine.

    They reach it at this IP, if there is one, or else where it calls these peers from.
    """
    ip = ip or detect_own_ip(peers)
    if ip == _LOOPBACK:
        return f"{ip}:{port}", f"{ip}:{port}"
    return (f"[::]:{port}", f"[{ip}]:{port}") if ":" in ip else (f"0.0.0.0:{port}", f"{ip}:{port}")


def to_ascii_hostname(host: str) -> str:
    """Return a host's name as name servers know it; raise ValueError if none can."""
    if _IDNA_DEVIATIONS.search(host):
        raise ValueError("expected the host's name as browsers send it, which begins with xn--")
    try:
        name = host if host.isascii() else host.encode("idna").decode("ascii")
    except UnicodeError:
        name = ""
    if not _NAME.fullmatch(name):
        raise ValueError(_NAME_EXPECTED)
    return name
