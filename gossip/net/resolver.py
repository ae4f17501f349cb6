"""Resolve host names to addresses. One that isn't answered holds up no other, and isn't taken for gone."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from typing import Any

import gevent
from gevent import Greenlet, socket
from gevent.lock import BoundedSemaphore
from gevent.monkey import get_original

from gossip.core.text import describe_error
from gossip.core.wire.address import Address, AddressError, split_host_port, try_parse_address
from gossip.util.exhaustion import run_in_thread

_LOOKUP_SLOTS = BoundedSemaphore(8)  # look-ups; the hub has ten threads, and others need some, too
_NO_SUCH_NAME = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})
_DEFAULT_WAIT_S = 0.2  # most name servers answer within that
_getaddrinfo = get_original("socket", "getaddrinfo")


class SharedLookups:
    """Runs look-ups, only one at a time for each key.

    If a caller gives up, its look-up goes on, and the next caller waits for the same one: it may hang, and
    holds a thread meanwhile.
    """

    def __init__(self) -> None:
        self._in_flight: dict[Hashable, Greenlet] = {}

    def result(self, key: Hashable, look_up: Callable[[], Any]) -> Any:
        """Return the result of a look-up, or raise its OSError. The caller sets a deadline, as a Timeout."""
        found = self.start(key, look_up).get()
        if isinstance(found, OSError):
            raise found
        return found

    def start(self, key: Hashable, look_up: Callable[[], Any]) -> Greenlet:
        """Begin a look-up, unless one is under way. The greenlet's value is its result, or its OSError."""
        if key not in self._in_flight:
            self._in_flight[key] = gevent.spawn(self._run, key, look_up)
        return self._in_flight[key]

    def _run(self, key: Hashable, look_up: Callable[[], Any]) -> Any:
        try:
            return look_up()
        except OSError as error:  # as a value, so that `result` can raise it in each caller
            return error
        finally:
            del self._in_flight[key]


class ResolverCache:
    """What names stand for, as far as it is known. While no name server answers, the last answer counts."""

    def __init__(self) -> None:
        self._lookups = SharedLookups()
        self._results: dict[str, list[Address] | str] = {}

    def resolve(
        self, names: Iterable[str], timeout_s: float | None = _DEFAULT_WAIT_S
    ) -> dict[str, list[Address] | str]:
        """Return what each name stands for, or why it has no address, without those that take longer."""
        names = list(names)
        gevent.get_hub().loop.update_now()  # `joinall` counts from the last time that the event loop ran
        gevent.joinall([self._lookups.start(name, partial(self._refresh, name)) for name in names], timeout_s)
        return {name: self._results[name] for name in names if name in self._results}

    def _refresh(self, name: str) -> None:
        try:
            found: list[Address] | str = resolve(name)
        except (OSError, AddressError, UnicodeError) as error:
            if is_temporary_failure(error) and isinstance(self._results.get(name), list):
                return
            found = describe_error(error)
        self._results[name] = found


def lookup_host(host: str, port: int, kind: int = socket.SOCK_STREAM) -> list[Any]:
    """Return what `getaddrinfo` returns; raise OSError. It may take as long as the system waits."""
    with _LOOKUP_SLOTS:
        return run_in_thread(gevent.get_hub().threadpool, partial(_getaddrinfo, host, port, type=kind))


def is_temporary_failure(error: Exception) -> bool:
    """Tell whether nobody could say what a name stands for. If a name server did, that is an answer."""
    return isinstance(error, OSError) and not (
        isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME
    )


def resolve(name: str) -> list[Address]:
    """Return the current addresses of a `host:port`.

    Raise OSError or AddressError, or UnicodeError if the name can't be sent to a name server.
    """
    address = try_parse_address(name)
    if address is not None:
        return [address]
    host, port = split_host_port(name)
    host.encode("idna")
    found = lookup_host(host.strip("[]"), port)
    hosts = dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in found)
    known = [try_parse_address(str(Address(host, port))) for host in hosts]
    usable = [address for address in known if address is not None]  # None: link-local, for example
    if not usable:
        raise AddressError(f"nobody can gossip with {', '.join(hosts)}")
    return usable


def resolve_all(names: Iterable[str]) -> Mapping[str, list[Address] | str]:
    """Return what each name stands for now, or why it stands for nothing. They are looked up side by side."""
    return ResolverCache().resolve(names, None)
