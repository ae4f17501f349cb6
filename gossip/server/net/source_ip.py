"""Choose the local IP for outbound connections, so that peers see them come from the node's own address."""

from contextlib import closing, suppress

from gevent import socket

from gossip.core.wire.address import Address

_SELF_TEST_TIMEOUT_S = 0.5  # a packet to this host itself takes microseconds


def choose_source_ip(listen: str, address: Address) -> str:
    """Return the IP that a node connects from, given its listen IP and its advertised address.

    A specific listen IP is used as it is. For a wildcard, the advertised IP is used if a datagram sent to it
    arrives on this host. Otherwise (behind NAT) the wildcard is returned, and the kernel chooses.
    """
    if listen not in ("0.0.0.0", "::"):
        return listen
    family = socket.AF_INET6 if address.is_ipv6 else socket.AF_INET
    with suppress(OSError), closing(socket.socket(family, socket.SOCK_DGRAM)) as sock:
        sock.bind((address.host, 0))
        sock.connect(sock.getsockname())  # binding proves nothing if net.ipv4.ip_nonlocal_bind is set
        sock.settimeout(_SELF_TEST_TIMEOUT_S)
        sock.send(b".")
        sock.recv(1)
        return address.host
    return listen


def source_ip_for(peer: Address, host: str) -> str | None:
    """Return `host` if it can be the source IP for `peer`, or None to let the kernel choose.

    It cannot if it is a wildcard, if the IP versions differ, or if only one of the two is a loopback address.
    """
    if host in ("0.0.0.0", "::") or (":" in host) != peer.is_ipv6:
        return None
    return host if Address(host, 1).is_loopback == peer.is_loopback else None
