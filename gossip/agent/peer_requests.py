"""Calls to other nodes, one at a time to any peer; questions to many of them; and what the calls lack."""

from __future__ import annotations

from collections.abc import Callable

import gevent
from gevent import Greenlet

from gossip.core.wire.address import Address


class PeerRequests:
    """The calls under way; `crashed` gets every greenlet that a bug has stopped."""

    def __init__(self, on_crash: Callable[[Greenlet], None]) -> None:
        self._on_crash = on_crash
        self._latest: dict[Address, Greenlet] = {}

    def latest(self, peer: Address) -> Greenlet | None:
        """Return the last call to a peer that has not ended, or None."""
        return self._latest.get(peer)

    def start(self, peer: Address, request: Callable[[], object]) -> Greenlet:
        """Make a call after all others to this peer, and return at once; the greenlet has its result."""
        greenlet = gevent.spawn(self._run, peer, self._latest.get(peer), request)
        greenlet.link_exception(self._on_crash)
        self._latest[peer] = greenlet
        return greenlet

    def finish(self, within_s: float) -> None:
        """Give the calls some time to end, then end them.

        A caller that leaves before it has read the table stops a node of Pygossip for good. If a call still
        isn't over, its peer hangs anyway.
        """
        gevent.joinall(list(self._latest.values()), timeout=within_s)
        gevent.killall(list(self._latest.values()), timeout=1)

    def _run(self, peer: Address, earlier: Greenlet | None, call: Callable[[], object]) -> object:
        try:
            if earlier is not None:
                earlier.join()
            return call()
        finally:
            if self._latest.get(peer) is gevent.getcurrent():  # and not a later one
                del self._latest[peer]
