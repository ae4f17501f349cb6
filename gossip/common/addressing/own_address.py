"""Detect the IP at which other hosts can reach this one.

The kernel's source address selection makes the choice. Connecting a UDP socket reveals the source IP for a
destination, and sends nothing.
"""

import fcntl
import ipaddress
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import takewhile, tee
from time import monotonic
from typing import NamedTuple

from gossip.common.addressing import ipv6_addresses
from gossip.common.util.running_node import sleep
from gossip.core.wire.address import (
    AddressError,
    is_loopback,
    split_host_port,
    try_parse_address,
)

type Warn = Callable[[str], None]
_DOCUMENTATION_ADDRESSES = ("192.0.2.1:9", "[2001:db8::1]:9")  # RFC 5737, RFC 3849; to find the default route
LOOPBACK = "127.0.0.1"
_DEBIAN_HOSTNAME_IP = "127.0.1.1"  # where /etc/hosts maps the host's own name on Debian and Ubuntu
_LOOPBACK_INTERFACES = ("lo", "lo0")
_NEIGHBOURS = 7  # the other addresses of an IPv4 /29
_SIOCGIFADDR = 0x8915  # see netdevice(7)
_IFREQ_BYTES = 40
_IFREQ_IP = slice(20, 24)
_LOOKUP_POLL_S = 0.005
RESOLVE_TIMEOUT_S = 6.0  # the system's resolver turns to its second name server after 5 s


def ignore_warning(_text: str) -> None:
    """A `Warn` for callers that report no warnings."""


def detect_own_ip(
    peers: Sequence[str] = (), timeout_s: float = RESOLVE_TIMEOUT_S, warn: Warn = ignore_warning
) -> str:
    """Return this host's source IP for `peers`, as `find_source_ip_within` does, or else for the Internet.

    Without a route, the result is the best non-loopback IPv4 address of an interface, or else 127.0.0.1.
    """
    if source := find_source_ip_within(peers, timeout_s, warn) or find_default_source_ip():
        return source
    candidates = [(name, ip) for name, ip in list_interface_ips() if ":" not in ip and not is_loopback(ip)]
    return next(iter(rank_ips(candidates)), LOOPBACK)


def find_default_source_ip() -> str | None:
    """Return the source IP of the default route, or None. IPv4 is preferred."""
    return find_source_ip(_DOCUMENTATION_ADDRESSES)


def find_source_ip_within(
    peers: Sequence[str], timeout_s: float = RESOLVE_TIMEOUT_S, warn: Warn = ignore_warning
) -> str | None:
    """Like `find_source_ip`, but after `timeout_s` call `warn`, and use only the peers that are given by IP.

    A lookup cannot be cancelled, so the one in progress finishes in a background thread.
    """
    names = [peer for peer in peers if try_parse_address(peer) is None]
    if names:
        found: list[str | None] = []
        has_timed_out = False
        remaining = takewhile(lambda _: not has_timed_out, peers)
        lookups = threading.Thread(
            target=lambda: found.append(find_source_ip(remaining)), name="gossip names", daemon=True
        )
        with suppress(RuntimeError):  # no thread can be started
            lookups.start()
        deadline = monotonic() + timeout_s
        while lookups.is_alive() and monotonic() < deadline:
            sleep(_LOOKUP_POLL_S)
        if found:
            return found[0]
        has_timed_out = True
        warn(
            f"node.join: the name server did not resolve {', '.join(names)} within {timeout_s:g} s, so this "
            "node chose its IP without these names; check /etc/resolv.conf, or give the IP in node.listen"
        )
    return find_source_ip([peer for peer in peers if peer not in names])


def find_source_ip(peers: Iterable[str]) -> str | None:
    """Return this host's source IP for `peers` (`host:port`), or None. Resolving a name may block.

    The first routable peer decides. Among the IPv6 addresses of that subnet, one that `peers` lists wins.
    """
    lookups, all_lookups = tee(map(_resolve_peer, peers))  # a name is resolved only once it is needed
    source = _choose_source(lookups)
    if source is None or not ipv6_addresses.has_alternatives(source):
        return source
    return ipv6_addresses.choose_listed_ip(source, {ip for peer in all_lookups for ip in peer.ips})


class _ResolvedPeer(NamedTuple):
    """A peer's IPs. `is_whole_host` means that they are this host's IPs on all of its networks."""

    ips: list[str]
    is_whole_host: bool = False


def _choose_source(peers: Iterable[_ResolvedPeer]) -> str | None:
    """Return the source IP for the first routable peer, or None.

    A seed list is often shared by all hosts. So a peer on loopback counts only if there is no other, and a
    name for the whole host, which does not show the cluster's network, only if it is the only name.
    """
    loopback_source = None
    seen = []
    for peer in peers:
        seen.append(peer)
        for ip in () if peer.is_whole_host else peer.ips:
            source = route_source(ip)
            if source is not None and is_loopback(source):
                loopback_source = loopback_source or source
            elif source is not None:
                source = _replace_floating_ip(source) if source == ip else source
                if ":" not in source or source not in ipv6_addresses.list_temporary_ips():
                    return source
    if seen and all(peer.is_whole_host for peer in seen):
        own = [(interface, ip) for interface, ip in list_interface_ips() if ip in seen[0].ips]
        return find_default_source_ip() or next(iter(rank_ips(own)), None)
    return loopback_source


def _resolve_peer(peer: str) -> _ResolvedPeer:
    """Return the IPs of `peer`, or none if its name fails. Skip a loopback IP that stands for this host."""
    if address := try_parse_address(peer):
        return _ResolvedPeer([address.host])
    try:
        host, port = split_host_port(peer)
        found = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM)
    except OSError, AddressError, UnicodeError:
        return _ResolvedPeer([])
    ips = [ip for ip in dict.fromkeys(str(each[4][0]) for each in found) if ip != _DEBIAN_HOSTNAME_IP]
    if not is_own_hostname(host):
        return _ResolvedPeer(ips)
    ips = [ip for ip in ips if not is_loopback(ip)]
    # DNS gives a host one IP of each version. nss-myhostname and systemd-resolved give it all of its IPs.
    return _ResolvedPeer(ips, is_whole_host=len(ips) > len({":" in ip for ip in ips}))


def is_own_hostname(host: str) -> bool:
    """Return whether `host` is this host's name, in any domain. Other hosts may resolve it differently."""
    name = host.partition(".")[0].lower()
    return name != "localhost" and name == socket.gethostname().partition(".")[0].lower()


def route_source(destination: str) -> str | None:
    """Return the source IP for the IP `destination`, or None if there is no route or only a link-local IP."""
    family = socket.AF_INET6 if ":" in destination else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:
        if family == socket.AF_INET6:
            ipv6_addresses.prefer_stable_source(sock)
        sock.connect((destination, 9))
        source = str(sock.getsockname()[0])
        return None if ipaddress.ip_address(source).is_link_local else source
    return None


def _neighbourhood_source(ip: str) -> str | None:
    """Return the source IP for the hosts next to `ip`, which is one of this host's IPs, or None.

    The result differs from `ip` if that is a floating, secondary or deprecated address.
    """
    own = ipaddress.ip_address(ip)
    for bits in range(1, _NEIGHBOURS + 1):
        neighbour = str(type(own)(int(own) ^ bits))
        source = route_source(neighbour)
        if source not in (None, neighbour):  # a neighbour that is its own source is on this host
            return source
    return None


def _replace_floating_ip(ip: str) -> str:
    """Return this host's main IP if `ip` is an additional one on that interface or on loopback, else `ip`."""
    interfaces = {each: name for name, each in list_interface_ips()}
    source = _neighbourhood_source(ip)
    if source in interfaces and interfaces.get(ip) in (interfaces[source], *_LOOPBACK_INTERFACES):
        return source
    return ip


def rank_ips(candidates: Sequence[tuple[str, str]]) -> list[str]:
    """Return the IPs of `(interface, ip)` pairs, the best for a node first.

    IPv4 comes first. Within a version, so do the kernel's source addresses, and then those that are not on
    the loopback interface, where the hosts behind a load balancer keep their shared address.
    """

    def rank(candidate: tuple[str, str]) -> tuple[bool, bool, bool]:
        interface, ip = candidate
        return ":" in ip, _neighbourhood_source(ip) != ip, interface in _LOOPBACK_INTERFACES

    return [ip for _, ip in sorted(candidates, key=rank)]


def is_own_ip(ip: str) -> bool:
    """Return whether this host has `ip`, also as a secondary address."""
    if is_loopback(ip):
        return True
    if ":" in ip:  # each own address is the source of the route to itself (RFC 6724, rule 1)
        return route_source(ip) == ip
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ip, 0))
        sock.connect((ip, 9))  # with `ip_nonlocal_bind`, as for keepalived, only this fails for a foreign IP
        return True
    return False


def has_neighbours(ip: str) -> bool:
    """Return whether this host uses its `ip` for the hosts next to it. It does not while the link is down."""
    return _neighbourhood_source(ip) == ip


def find_interface(ip: str) -> str | None:
    """Return the name of the interface that has `ip`, or None."""
    # Every node that chose its IP calls this, so the usual cases avoid the import in `list_interface_ips`.
    name = read_interfaces().get(ip)
    return name or next((name for name, each in list_interface_ips() if each == ip), None)


def read_interfaces() -> dict[str, str]:
    """Return the name of the interface for each IPv6 address and primary IPv4 address. Linux only."""
    interfaces = ipv6_addresses.read_interfaces()
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            for _, name in socket.if_nameindex():
                with suppress(OSError):  # the interface has no IPv4 address
                    reply = fcntl.ioctl(sock, _SIOCGIFADDR, os.fsencode(name).ljust(_IFREQ_BYTES, b"\0"))
                    interfaces.setdefault(socket.inet_ntoa(reply[_IFREQ_IP]), name)
    return interfaces


def is_offline() -> bool:
    """Return whether this host has no address other than loopback."""
    return detect_own_ip() == LOOPBACK


def list_interface_ips() -> list[tuple[str, str]]:
    """Return `(interface, ip)` for each of this host's IPs that is neither link-local nor temporary."""
    import ifaddr  # deferred: it loads ctypes, and most nodes never list their interfaces

    try:
        adapters = ifaddr.get_adapters()
    except OSError:  # a sandbox may forbid netlink sockets
        return []
    found = [
        # An alias such as eth0:1 belongs to eth0. An IPv6 address comes with its flow and scope.
        (adapter.name.partition(":")[0], each.ip if isinstance(each.ip, str) else each.ip[0])
        for adapter in adapters
        for each in adapter.ips
    ]
    temporary = ipv6_addresses.list_temporary_ips()
    return [
        (name, ip) for name, ip in found if not (ipaddress.ip_address(ip).is_link_local or ip in temporary)
    ]


def wildcard_addresses(port: str, ip: str) -> tuple[str, str]:
    """Return `(listen, advertise)` for all interfaces at `port`. If `ip` is 127.0.0.1, both are loopback."""
    if ip == LOOPBACK:
        return f"{ip}:{port}", f"{ip}:{port}"
    return (f"[::]:{port}", f"[{ip}]:{port}") if ":" in ip else (f"0.0.0.0:{port}", f"{ip}:{port}")
