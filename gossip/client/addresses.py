"""TODO: split from gossip/client/process.py."""

from __future__ import annotations

import os
import re
import socket
import threading
from collections.abc import Generator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from gossip.client.members import NodeFailed
from gossip.config.own_address import detect_own_ip, normalize_node_address, wildcard_addresses

# Signals.

if TYPE_CHECKING:
    pass

_PORT_TRIES = 5


# Where a node listens.

_PORT_RANGE = re.compile(r"(.*:)([0-9]{1,5})-([0-9]{1,5})")
_PORT_MAX = 65_535


def bind_candidates(
    node: Mapping[str, Any], has_secret: bool, resolve_timeout_s: float
) -> Generator[tuple[str, str]]:
    """Yield where to listen and what to advertise, one place after the other; `close` frees the last one."""
    listen, advertise = (
        normalize_node_address(str(node.get("listen", ""))),
        normalize_node_address(str(node.get("advertise", ""))),
    )
    join = node["join"] if isinstance(node.get("join"), list) else []
    if not listen:
        ip = source_ip_for(join, resolve_timeout_s) if join or has_secret else "127.0.0.1"
        yield from ((pick_free_address(ip), advertise) for _ in range(_PORT_TRIES))
        return
    places = [(text, advertise) for text in expand_port_range(listen)]
    if listen.startswith(":") and not advertise:
        ip = source_ip_for(join, resolve_timeout_s)
        places = [wildcard_addresses(text[1:], ip=ip) for text, _ in places]
    if len(places) == 1:
        yield places[0]
        return
    for place in places:
        reserved = reserve_address(place[0]) if can_bind(place[0]) else None
        if reserved is not None:
            with reserved:
                yield place
    yield from (place for place in places if can_bind(place[0]))  # the start that had them may have failed


def expand_port_range(text: str) -> list[str]:
    """Return the addresses that a text such as `10.0.0.5:5001-5008` stands for; any other text is one."""
    found = _PORT_RANGE.fullmatch(text)
    if found is None:
        return [text]
    host, first, last = found[1], int(found[2]), int(found[3])
    if not 0 < first <= last <= _PORT_MAX:
        raise NodeFailed(f"{text}: expected the first and the last port, such as {host}5001-5008")
    return [f"{host}{port}" for port in range(first, last + 1)]


def source_ip_for(peers: Sequence[str], timeout_s: float) -> str:
    """Return the IP from which this machine calls these peers.

    If names are among them, a name server that doesn't answer holds nobody up for longer than this.
    """
    found: list[str] = []
    looking = threading.Thread(
        target=lambda: found.append(detect_own_ip(peers)), name="gossip names", daemon=True
    )
    looking.start()
    looking.join(timeout_s)
    return found[0] if found else detect_own_ip()


def pick_free_address(ip: str) -> str:
    with _socket_for(ip) as sock:
        sock.bind((ip, 0))
        port = sock.getsockname()[1]
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


def can_bind(address: str) -> bool:
    host, _, port = address.rpartition(":")
    ip = host.strip("[]")
    with suppress(OSError, ValueError, OverflowError), _socket_for(ip) as sock:
        socket.inet_pton(sock.family, ip)  # a name would be looked up
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((ip, int(port)))
        return True
    return False


def reserve_address(address: str) -> socket.socket | None:
    """Keep others off a port while a node starts there; return None if another program does so.

    Several programs that start together so find a port each, at the first try. The reservation ends with the
    socket. Only Linux has such names; elsewhere a node that finds its port taken starts again at the next.
    """
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.bind(f"\0gossipd {os.geteuid()} {address}")
    except OSError:
        sock.close()
        return None
    return sock


def _socket_for(ip: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET)
