"""Resolve host names without blocking the event loop.

`getaddrinfo` runs in gevent's thread pool. Concurrent lookups of one name are coalesced (singleflight), so a
hanging name server ties up one thread per name. A temporary failure is distinguished from a name that does
not exist, and the last known addresses stay in use meanwhile (serve-stale).
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from socket import getaddrinfo  # noqa: TID251 - it runs in a thread
from typing import Any

import gevent
from gevent import Greenlet, socket
from gevent.lock import BoundedSemaphore

from gossip.common.addressing.own_address import is_own_hostname
from gossip.common.util.exhaustion import run_in_thread
from gossip.core.text import describe_error
from gossip.core.wire.address import Address, AddressError, split_host_port, try_parse_address
from gossip.server.net.name_service import is_hidden_outage

_LOOKUP_SLOTS = BoundedSemaphore(8)  # gevent's pool has ten threads, and other work needs some too
_NO_SUCH_NAME = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})
_DEFAULT_WAIT_S = 0.2  # most name servers answer within this time


class SharedLookups:
    """Run at most one lookup per key at a time, and share its result among all who wait for it.

    A lookup continues when its caller gives up, and the next caller joins it, because it may hang and occupy
    a thread.
    """

    def __init__(self) -> None:
        self._in_flight: dict[Hashable, Greenlet] = {}

    def result(self, key: Hashable, lookup: Callable[[], Any]) -> Any:
        """Wait for the lookup of `key` and return its result, or raise its OSError.

        There is no timeout; wrap the call in a `gevent.Timeout`.
        """
        found = self.start(key, lookup).get()
        if isinstance(found, OSError):
            raise found
        return found

    def start(self, key: Hashable, lookup: Callable[[], Any]) -> Greenlet:
        """Start `lookup` unless one is running for `key`. The greenlet returns a result or OSError."""
        if key not in self._in_flight:
            self._in_flight[key] = gevent.spawn(self._run, key, lookup)
        return self._in_flight[key]

    def _run(self, key: Hashable, lookup: Callable[[], Any]) -> Any:
        """Run `lookup`, return its result or its OSError, and allow a new lookup for `key`."""
        try:
            return lookup()
        except OSError as error:  # as a value, so that `result` can raise it in each caller
            return error
        finally:
            del self._in_flight[key]


class ResolverCache:
    """The latest result for each `host:port`. A temporary failure does not replace known addresses."""

    def __init__(self) -> None:
        self._lookups = SharedLookups()
        self._results: dict[str, list[Address] | str] = {}

    def resolve(
        self, names: Iterable[str], timeout_s: float | None = _DEFAULT_WAIT_S
    ) -> dict[str, list[Address] | str]:
        """Look up all `names` concurrently, and map each to its addresses or to an error message.

        After `timeout_s` (None waits for all), a pending name keeps its previous result, or is left out if it
        has none.
        """
        names = list(names)
        gevent.get_hub().loop.update_now()  # `joinall` counts from the last time that the event loop ran
        gevent.joinall([self._lookups.start(name, partial(self._refresh, name)) for name in names], timeout_s)
        return {name: self._results[name] for name in names if name in self._results}

    def _refresh(self, name: str) -> None:
        """Resolve `name` and store the addresses or the error message."""
        try:
            found: list[Address] | str = resolve(name)
        except (OSError, AddressError, UnicodeError) as error:
            if is_temporary_failure(error) and isinstance(self._results.get(name), list):
                return
            found = describe_error(error)
        self._results[name] = found


def lookup_host(host: str, port: int, kind: int = socket.SOCK_STREAM) -> list[Any]:
    """Run `getaddrinfo` in a thread, with only the system's timeout. Return its result, or raise OSError."""
    with _LOOKUP_SLOTS:
        return run_in_thread(gevent.get_hub().threadpool, partial(getaddrinfo, host, port, type=kind))


def lookup_or_diagnose(host: str, port: int) -> list[Any]:
    """Like `lookup_host`, but an outage that the C library reports as "no such name" raises EAI_AGAIN."""
    try:
        return lookup_host(host, port)
    except socket.gaierror as error:
        if is_temporary_failure(error):
            raise
        with _LOOKUP_SLOTS:
            if not run_in_thread(gevent.get_hub().threadpool, is_hidden_outage, host):
                raise
    raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


def is_temporary_failure(error: Exception) -> bool:
    """Return whether a lookup got no answer, as opposed to an invalid name or one that does not exist."""
    is_unknown_name = isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME
    return isinstance(error, OSError) and not is_unknown_name


def resolve(name: str) -> list[Address]:
    """Return the current addresses of a `host:port`. A literal IP needs no lookup.

    Raise OSError if the lookup fails, AddressError if the text is malformed or no address is usable for
    gossip, and UnicodeError if the name cannot be encoded for DNS.
    """
    address = try_parse_address(name)
    if address is not None:
        return [address]
    host, port = split_host_port(name)
    host.encode("idna")  # raises UnicodeError for a name that DNS cannot carry
    found = lookup_or_diagnose(host.strip("[]"), port)
    hosts = dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in found)
    known = [try_parse_address(str(Address(host, port))) for host in hosts]
    usable = [address for address in known if address is not None]  # None: link-local, for example
    if not usable:
        raise AddressError(f"not usable as a peer address: {', '.join(hosts)}")
    return usable


def resolve_all(names: Iterable[str]) -> Mapping[str, list[Address] | str]:
    """Look up all `names` concurrently, and map each to its addresses or to an error message."""
    return ResolverCache().resolve(names, None)


def narrow_own_name(found: Mapping[str, list[Address] | str], own: Address) -> dict[str, list[Address] | str]:
    """Return lookup results in which this host's name leads to the IP of `own`, the node's address.

    With nss-myhostname the name resolves to all of the host's IPs, and on Debian to 127.0.1.1, where the node
    would find no peer. With another port the name means another node, so its other IPs only move to
    the end.
    """
    narrowed = dict(found)
    for name, addresses in found.items():
        if isinstance(addresses, str) or not is_own_hostname(split_host_port(name)[0]):
            continue
        is_loopback_alias = all(each.is_loopback and each.port == own.port for each in addresses)
        if own in addresses or (is_loopback_alias and not own.is_loopback):
            narrowed[name] = [own]
        else:
            narrowed[name] = sorted(addresses, key=lambda each: each.host != own.host)
    return narrowed
