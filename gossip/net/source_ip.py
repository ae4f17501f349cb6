"""TODO: split from gossip/net/client.py."""

from __future__ import annotations

from contextlib import closing, suppress
from typing import TYPE_CHECKING

from gevent import socket

from gossip.core.wire.address import Address

if TYPE_CHECKING:
    pass

_SELF_TEST_TIMEOUT_S = 0.5  # a packet to this machine itself takes microseconds


def choose_source_ip(listen: str, address: Address) -> str:
    """Return the IP that a node calls from: the one it listens on, or else the one that others know.

    If this machine doesn't have that one, because of address translation, the system chooses.
    """
    if listen not in ("0.0.0.0", "::"):
        return listen
    family = socket.AF_INET6 if address.is_ipv6 else socket.AF_INET
    with suppress(OSError), closing(socket.socket(family, socket.SOCK_DGRAM)) as sock:
        sock.bind((address.host, 0))
        sock.connect(sock.getsockname())  # with net.ipv4.ip_nonlocal_bind, any IP can be bound
        sock.settimeout(_SELF_TEST_TIMEOUT_S)
        sock.send(b".")
        sock.recv(1)
        return address.host
    return listen


def source_ip_for(peer: Address, host: str) -> str | None:
    """Return the IP to call a peer from: `host`, if it can reach the peer."""
    if host in ("0.0.0.0", "::") or (":" in host) != peer.is_ipv6:
        return None
    return host if Address(host, 1).is_loopback == peer.is_loopback else None
