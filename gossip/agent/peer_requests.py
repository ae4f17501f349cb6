"""Serialise outbound requests, so that at most one is in flight to any peer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import gevent
from gevent import Greenlet
from gevent.pool import Group

from gossip.core.wire.address import Address


class PeerRequests:
    """A queue of requests for each peer. `on_crash` receives any greenlet that dies of an exception."""

    def __init__(self, on_crash: Callable[[Greenlet], None]) -> None:
        self._on_crash = on_crash
        self._latest: dict[Address, Greenlet] = {}
        self._cancellable: dict[Address, Greenlet] = {}
        self._unfinished = Group()

    def latest(self, peer: Address) -> Greenlet | None:
        """Return the greenlet of the most recently queued request to `peer`, or None if all have finished."""
        return self._latest.get(peer)

    def start(self, peer: Address, request: Callable[[], object]) -> Greenlet:
        """Queue `request` behind earlier ones to `peer`. Never blocks; the greenlet's value is the result."""
        greenlet = self._unfinished.spawn(self._run, peer, self._latest.get(peer), request)
        greenlet.link_exception(self._on_crash)
        self._latest[peer] = greenlet
        return greenlet

    @contextmanager
    def cancellable(self, peer: Address) -> Iterator[None]:
        """Let `cancel` kill the current request to `peer` during the block."""
        self._cancellable[peer] = gevent.getcurrent()
        try:
            yield
        finally:
            del self._cancellable[peer]

    def cancel(self, peer: Address) -> None:
        """Kill the request to `peer` if it is in a `cancellable` block. Never blocks."""

        def kill(request: Greenlet) -> None:
            if request in self._cancellable.values():  # it may have its reply by now
                request.throw()

        if peer in self._cancellable:
            gevent.get_hub().loop.run_callback(kill, self._cancellable[peer])

    def finish(self, within_s: float) -> None:
        """Wait up to `within_s` for the requests to finish, then kill all that are running or queued.

        The wait matters because Pygossip stops permanently if a client disconnects before it has read the
        table. A peer that has not replied by then is hanging anyway.
        """
        self._unfinished.join(timeout=max(0.0, within_s))
        gevent.killall(list(self._unfinished), timeout=1)

    def _run(self, peer: Address, earlier: Greenlet | None, request: Callable[[], object]) -> object:
        """Wait for the `earlier` request to the same peer, then run `request` and return its result."""
        try:
            if earlier is not None:
                earlier.join()
            return request()
        finally:
            if self._latest.get(peer) is gevent.getcurrent():  # no later request is queued
                del self._latest[peer]
