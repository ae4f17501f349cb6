"""Serialise outbound requests, so that at most one is in flight to any peer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import gevent
from gevent import Greenlet
from gevent.pool import Group

from gossip.core.wire.address import Address


class PeerRequests:
    """A queue of requests for each peer."""

    def __init__(self) -> None:
        self._last_queued: dict[Address, Greenlet] = {}
        self._latest: dict[Address, Greenlet] = {}  # as above, but without reads
        self._cancellable: dict[Address, Greenlet] = {}
        self._unfinished = Group()

    def latest(self, peer: Address) -> Greenlet | None:
        """Return the greenlet of the last request that `start` queued for `peer`, or None if it is done."""
        return self._latest.get(peer)

    def start(self, peer: Address, request: Callable[[], object]) -> Greenlet:
        """Queue `request` behind earlier ones to `peer`. Never blocks; the greenlet's value is the result."""
        self._latest[peer] = self.start_read(peer, request)
        return self._latest[peer]

    def start_read(self, peer: Address, request: Callable[[], object]) -> Greenlet:
        """Like `start`, for a request whose result only the caller wants: `latest` does not return it."""
        greenlet = self._unfinished.spawn(self._run, peer, self._last_queued.get(peer), request)
        self._last_queued[peer] = greenlet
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
            for requests in (self._last_queued, self._latest):
                if requests.get(peer) is gevent.getcurrent():  # no later request is queued
                    del requests[peer]
