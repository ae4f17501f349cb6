"""Send the core's requests, and those of the commands `join` and `pull`."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import gevent
from gevent import Greenlet, GreenletExit
from gevent.pool import Group
from msgspec.structs import replace

from gossip.common.util.slices import enable_time_slicing, in_slices
from gossip.core.effects import SendRequest
from gossip.core.events import PullFailed, PullFinished
from gossip.core.node import Node
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.server.api import JoinReport, TableReadResult
from gossip.server.driver.handlers import Execute, Turns, now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.driver.transport import Transport

_LARGE_REPLY_BYTES = 32_768  # so many new records take about 10 ms


class Requests:
    """The outbound requests of one node. Each runs in a greenlet of `queues`."""

    def __init__(
        self, node: Node, execute: Execute, supervisor: Supervisor, transport: Transport, turns: Turns
    ) -> None:
        self._node = node
        self._turns = turns
        self._execute = execute
        self._stopping = supervisor.stopping
        self._transport = transport
        self.queues = PeerRequests()
        self._queued_reads: dict[Address, Greenlet] = {}  # table reads that have not begun yet

    def start(self, request: SendRequest) -> None:
        """Queue a request of the core, or abandon it if the node is stopping. Never blocks."""
        if self._stopping.is_set():
            self._node.abandon_request(request.peer, now())
        else:
            self.queues.start(request.peer, partial(self._run, request))

    def _run(self, request: SendRequest) -> PullFinished | PullFailed | None:
        """Send a request, hand the core the reply or failure, and return the event that reports it."""
        peer = request.peer
        self._node.mark_request_started(peer, now())
        result = None
        try:
            with self.queues.cancellable(peer):
                received = self._transport.send_request(request)
                if isinstance(received, RawReply) and len(received.data) > _LARGE_REPLY_BYTES:
                    self._turns.wait()
                result = received
        finally:
            if result is None:  # it was cancelled, the node is stopping, or there is a bug
                self._node.abandon_request(peer, now())
        if isinstance(result, RequestFailure):
            return self._execute(self._node.handle_request_failure(peer, result, now())).finished
        return self._execute(self._node.handle_reply(peer, result, now())).finished

    def join(self, address: Address) -> JoinReport:
        """Pull from `address` now, and wait for the outcome. A blocked address is not contacted."""
        tombstones = self._node.membership.tombstones
        if tombstones.is_blocked(address):
            return JoinReport(str(address), "blocked by hand", is_blacklisted=True)
        self._execute(self._node.connect(address, now()))
        request = self.queues.latest(address)
        finished = request.get() if request is not None else None
        if isinstance(finished, GreenletExit) and not self._stopping.is_set():
            return self.join(address)  # the open request was a probe that the core had just cancelled
        if not isinstance(finished, PullFinished | PullFailed):  # the request never started, or was killed
            return JoinReport(str(address), "the node is stopping")
        entry = self._node.table.entry_of(address)
        state = None if entry is None else entry.state
        report = JoinReport(str(finished.peer), state=state, is_blacklisted=address in tombstones)
        if isinstance(finished, PullFailed):
            return replace(report, failure=_describe_failure(finished))
        return replace(report, entries=finished.entries, against=finished.against, detail=finished.detail)

    def read_table(self, address: Address) -> TableReadResult:
        """Read a peer's table. Callers share a read that is still queued, so the queue cannot grow."""
        if address not in self._queued_reads:
            self._queued_reads[address] = self.queues.start_read(address, partial(self._read, address))
        result = self._queued_reads[address].get()
        if isinstance(result, TableReadResult):
            return result
        return TableReadResult(address, duration_ms=0.0, bytes=0, failure="the node is stopping")

    def _read(self, peer: Address) -> TableReadResult:
        """Fetch and inspect a table without merging it. Reading continues if the user stops waiting."""
        del self._queued_reads[peer]
        began = time.monotonic()
        result = self._transport.fetch_table(peer)
        duration_ms = round(1000 * (time.monotonic() - began), 3)
        if isinstance(result, RequestFailure):
            return TableReadResult(peer, duration_ms, result.received, _describe_failure(result))
        enable_time_slicing()
        inspection = self._node.inspect(peer, result, now(), in_slices)
        return TableReadResult(peer, duration_ms, len(result.data), end=result.end, inspection=inspection)


def _describe_failure(failure: PullFailed | RequestFailure) -> str:
    return f"{failure.reason}: {failure.detail}" if failure.detail else failure.reason


class PeerRequests:
    """A queue of requests for each peer, so that at most one is in flight to any peer."""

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
