"""Detect the IP at which other hosts can reach this one, and validate host names."""

from __future__ import annotations

import fcntl
import re
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

from gossip.core.text import normalize_text
from gossip.core.wire.address import AddressError, normalize_ip_port, split_host_port

normalize_node_address = normalize_ip_port  # for the library: normalizes `ip:port` as a node does
_DOCUMENTATION_ADDRESSES = (
    "192.0.2.1:9",
    "[2001:db8::1]:9",
)  # reserved for documentation (RFC 5737, RFC 3849)
_LOOPBACK = "127.0.0.1"
_SIOCGIFADDR = 0x8915 if sys.platform == "linux" else 0xC020_6921  # ioctl: get an interface's IPv4 address
_IFREQ_BYTES, _IFREQ_IP = 40, slice(20, 24)  # net/if.h
_NAME = re.compile(r"(?=.{1,253}\.?\Z)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII)
_NAME_EXPECTED = (
    "expected a hostname of letters, digits, '-' and '_': at most 63 between dots, and at most 253 in all"
)
_IDNA_DEVIATIONS = re.compile("[ßẞς\u200c\u200d]")  # Python's IDNA 2003 maps these differently from browsers


def detect_own_ip(peers: Iterable[str] = ()) -> str:
    """Return this host's source IP for the first routable of `peers` (`host:port`), or for the Internet.

    Connecting a UDP socket only consults the routing table, so nothing is sent to the peers; resolving a
    peer's name may block. Without a route, the result is the first non-loopback IPv4 address of an interface,
    or else 127.0.0.1.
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
    """Return whether this host has no address other than loopback."""
    return detect_own_ip() == _LOOPBACK


def _interface_ips() -> Iterator[str]:
    """Yield the IPv4 address of each network interface, except loopback addresses."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # the interface has no IPv4 address
                found = fcntl.ioctl(sock, _SIOCGIFADDR, name.encode().ljust(_IFREQ_BYTES, b"\0"))
                ip = socket.inet_ntoa(found[_IFREQ_IP])
                if not ip.startswith("127."):
                    yield ip


def wildcard_port(listen: str | None) -> str:
    """Return the port if `listen` is `:PORT` or `*:PORT`, which mean all interfaces; otherwise ""."""
    host, colon, port = normalize_text(listen or "").rpartition(":")
    return port if colon and host in ("", "*") else ""


def wildcard_addresses(port: str, peers: Iterable[str] = (), ip: str = "") -> tuple[str, str]:
    """Return `(listen, advertise)` for listening on all interfaces at `port`.

    The advertised IP is `ip`, or else `detect_own_ip(peers)`. If that is 127.0.0.1, both addresses are
    loopback.
    """
    ip = ip or detect_own_ip(peers)
    if ip == _LOOPBACK:
        return f"{ip}:{port}", f"{ip}:{port}"
    return (f"[::]:{port}", f"[{ip}]:{port}") if ":" in ip else (f"0.0.0.0:{port}", f"{ip}:{port}")


def to_ascii_hostname(host: str) -> str:
    """Return a host name in its ASCII (IDNA) form; raise ValueError if it is invalid or ambiguous."""
    if _IDNA_DEVIATIONS.search(host):
        raise ValueError("expected the hostname as browsers send it, which begins with xn--")
    try:
        name = host if host.isascii() else host.encode("idna").decode("ascii")
    except UnicodeError:
        name = ""
    if not _NAME.fullmatch(name):
        raise ValueError(_NAME_EXPECTED)
    return name
