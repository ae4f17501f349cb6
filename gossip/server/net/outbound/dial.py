"""Open TCP connections to third-party servers: webhook receivers, log collectors and checked services.

A name's addresses are raced as in Happy Eyeballs (RFC 8305): an attempt starts every quarter of a second,
alternating between IPv6 and IPv4, and earlier attempts continue. An unroutable address therefore costs little
time, and a slow one can still win. Nothing here has a timeout; the caller sets one with `gevent.Timeout`.
"""

import errno
import struct
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, zip_longest
from socket import getaddrinfo  # noqa: TID251 - it only parses IPs here
from typing import Any, Final

import gevent
from gevent import Greenlet, socket, ssl
from gevent.util import wrap_errors

from gossip.common.util.exhaustion import exhausted_resource
from gossip.common.util.system import try_setsockopt
from gossip.core.bounded_dict import put_bounded
from gossip.server.net import resolver

_ATTEMPT_DELAY_S: Final = 0.25
_NO_ROUTE: Final = frozenset({errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})
_READ_BYTES: Final = 65_536
_READS_MAX: Final = 16
_LAST_KNOWN_MAX: Final = 1000
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)  # SO_LINGER, for no time
_lookups: Final = resolver.SharedLookups()
_last_known: Final[dict[tuple[str, int], list[Any]]] = {}  # by host and port


def open_socket(host: str, port: int) -> Any:
    """Look up `host`, and return a TCP socket connected to one of its addresses. Raises OSError."""
    return connect_to_any(lookup_addresses(host, port))


def lookup_addresses(host: str, port: int, kind: int = socket.SOCK_STREAM) -> list[Any]:
    """Return the current `getaddrinfo` tuples of a name or an IP. Raises OSError."""
    lookup = partial(resolver.lookup_host, host, port, kind)
    return _parse_ip(host, port, kind) or list(_lookups.result((host, port, kind), lookup))


def lookup_or_recall(host: str, port: int, wait_s: float) -> list[Any]:
    """Like `lookup_addresses`, but serve the last known addresses while no name server answers (RFC 8767).

    With such addresses, wait only `wait_s`. The lookup goes on, and a later call gets its result.
    """
    if addresses := _parse_ip(host, port, socket.SOCK_STREAM):
        return addresses
    key = host, port
    lookup = _lookups.start(key, partial(_refresh_last_known, host, port))
    lookup.join(wait_s)
    found = _last_known.get(key) or lookup.get()
    if isinstance(found, OSError):
        raise found
    return found


def _refresh_last_known(host: str, port: int) -> list[Any]:
    try:
        addresses = resolver.lookup_or_diagnose(host, port)
    except OSError as error:
        if not resolver.is_temporary_failure(error):  # the name was deleted
            _last_known.pop((host, port), None)
        raise
    put_bounded(_last_known, (host, port), addresses, _LAST_KNOWN_MAX)
    return addresses


def _parse_ip(host: str, port: int, kind: int) -> list[Any]:
    """Return the tuples of an IP, and none for a name. An IP must not wait for a thread while DNS hangs."""
    with suppress(socket.gaierror):
        return list(getaddrinfo(host, port, type=kind, flags=socket.AI_NUMERICHOST))
    return []


def connect_to_any(addresses: Sequence[Any], *, is_half_open: bool = False) -> Any:
    """Race `getaddrinfo` tuples and return the first connected socket, or raise the most telling OSError.

    A socket that `is_half_open` is only good for closing at once. Linux then sends a reset in place of the
    handshake's last ACK, so the server's program never sees the connection.
    """
    waiting = deque(_alternate_families(addresses))
    attempts: list[Greenlet] = []
    errors: list[OSError] = []
    try:
        while waiting or attempts:
            if waiting:
                attempts.append(gevent.spawn(wrap_errors(OSError, _attempt), waiting.popleft(), is_half_open))
            for finished in gevent.wait(attempts, _ATTEMPT_DELAY_S if waiting else None, count=1):
                attempts.remove(finished)
                outcome = finished.get()
                if not isinstance(outcome, OSError):
                    return outcome
                errors.append(outcome)
    finally:
        gevent.killall(attempts)
        for attempt in attempts:
            if isinstance(attempt.value, socket.socket):  # connected just after the winner
                attempt.value.close()
    if not errors:
        raise OSError(errno.EADDRNOTAVAIL, "the host name has no address")
    # "Connection refused" from the IPv4 address says more than a missing route for IPv6.
    raise min(errors, key=lambda error: (not exhausted_resource(error), error.errno in _NO_ROUTE))


def _alternate_families(addresses: Sequence[Any]) -> list[Any]:
    """Interleave the address families, starting with the one that the resolver prefers."""
    by_family: dict[int, list[Any]] = {}
    for address in addresses:
        by_family.setdefault(address[0], []).append(address)
    return [address for address in chain(*zip_longest(*by_family.values())) if address is not None]


def _attempt(address: Any, is_half_open: bool) -> Any:
    """Return a socket connected to a `getaddrinfo` tuple. Raises OSError."""
    family, kind, protocol, _, socket_address = address
    sock = socket.socket(family, kind, protocol)
    if is_half_open and hasattr(socket, "TCP_QUICKACK"):
        try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)  # delays the ACK by 200 ms
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    try:
        sock.connect(socket_address)
    except BaseException:  # including the kill after another attempt has won
        sock.close()
        raise
    # A request's head and body are two writes.
    try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def is_open(sock: Any) -> bool:
    """Return, without blocking, whether the peer has kept the connection open. Discards what it sent."""
    sock.settimeout(0.0)
    try:
        for _ in range(_READS_MAX):
            if not sock.recv(_READ_BYTES):
                return False
    except BlockingIOError, ssl.SSLWantReadError:
        return True
    except OSError:
        return False
    finally:
        sock.settimeout(None)
    return True
