"""Open, accept and close streams, and pass their lines to the core."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import batched, count
from math import ceil

import gevent
from gevent.pool import Group

from gossip.core.effects import OfferOutcome, Output, SendLeave
from gossip.core.node import Node
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ALIVE
from gossip.core.wire.record import RECORD_PREFIX
from gossip.server.driver.handlers import Execute, Turns, find_refusal, now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.driver.transport import Transport
from gossip.server.net.connection import Connection
from gossip.server.net.stream import REFUSAL_PREFIX, PeerStream, StreamRefusedError

_BURST_BYTES = 8192  # of new records in one read; fewer do not wait, or a rack's leave would arrive late
_BYTES_PER_TURN = 2048  # about ten records; with hooks and alerts, so many departures take 10 ms


class Streams:
    """The open streams of one node, by id. `on_refusal` receives a peer that refuses one, and its reason."""

    def __init__(
        self,
        node: Node,
        execute: Execute,
        supervisor: Supervisor,
        transport: Transport,
        turns: Turns,
        settings: LiveSettings,
        on_refusal: Callable[[Address, str], None],
    ) -> None:
        self._node = node
        self._execute = execute
        self._supervisor = supervisor
        self._transport = transport
        self._turns = turns
        self._settings = settings
        self._on_refusal = on_refusal
        self.open: dict[int, PeerStream] = {}
        self._ids = count(1)
        self.leaves = Group()
        self._is_closed = False

    def dial(self, peer: Address, hello: bytes) -> None:
        """Open an outbound stream and run it until it ends, or report the failure to the core."""
        try:
            stream = self._transport.open_stream(peer, hello)
        except OSError as error:
            if isinstance(error, StreamRefusedError):
                self._on_refusal(peer, str(error))
            if not self._supervisor.stopping.is_set():
                self._execute(self._node.handle_dial_failure(peer, now()))
            return
        stream_id = next(self._ids)
        self._run(stream_id, stream, lambda: self._node.handle_outbound_stream(stream_id, peer, now()))

    def accept(
        self, connection: Connection, client_ip: str, hello: bytes, certificate_ips: frozenset[str] | None
    ) -> None:
        """Run an inbound stream in a greenlet. If the core refuses the stream, send the reason.

        A stopping node closes the connection, or a peer that stops too would rely on it to spread its leave.
        """
        if self._supervisor.stopping.is_set() and not self._node.early_leave.expects_stream(now().mono):
            connection.close()
            return
        stream_id = next(self._ids)
        is_verified = partial(self._node.is_stream_authenticated, stream_id)
        stream = PeerStream(connection, self._settings.current.streams, is_verified=is_verified)

        def announce() -> Output:
            out = self._node.handle_inbound_stream(stream_id, client_ip, hello, now(), certificate_ips)
            if refusal := find_refusal(out):
                stream.send(REFUSAL_PREFIX + refusal.encode())
            return out

        gevent.spawn(self._run, stream_id, stream, announce)

    def _run(self, stream_id: int, stream: PeerStream, begin: Callable[[], Output]) -> None:
        """Register a stream, announce it to the core with `begin`, and deliver its lines until it ends."""
        self.open[stream_id] = stream
        if self._is_closed:
            self.close(stream_id)  # it was still connecting when shutdown closed the other streams
        else:
            self._execute(begin())
        stream.run(
            partial(self._deliver, stream_id),
            lambda: self._execute(self._node.handle_missed_heartbeat(stream_id, now())),
            partial(self._node.awaits_answer_on, stream_id),
        )
        self.end(stream_id)

    def _deliver(self, stream_id: int, lines: list[bytes]) -> None:
        """Pass the lines of one read to the core. If many are new records, do so in parts, by turns."""
        known = self._node.table.lines
        new_bytes = sum(len(line) for line in lines if line.startswith(RECORD_PREFIX) and line not in known)
        parts = ceil(new_bytes / _BYTES_PER_TURN) if new_bytes >= _BURST_BYTES else 1
        for part in batched(lines, ceil(len(lines) / parts), strict=False):
            if parts > 1:
                self._turns.wait()
            if stream_id not in self.open:
                return
            self._execute(self._node.handle_stream_lines(stream_id, part, now()))

    def send(self, stream_id: int, data: bytes) -> None:
        """Queue data on a stream, if it is still open. End the stream if its send queue overflows."""
        stream = self.open.get(stream_id)
        if stream is not None and not stream.send(data):  # the peer reads too slowly
            gevent.spawn(self.end, stream_id)

    def end(self, stream_id: int) -> None:
        """Close a stream that failed or ended, and notify the core unless it was closed already."""
        if self.close(stream_id) and not self._supervisor.stopping.is_set():
            self._execute(self._node.handle_stream_end(stream_id, now()))

    def close(self, stream_id: int) -> bool:
        """Close a stream without notifying the core. Return whether it was open."""
        stream = self.open.pop(stream_id, None)
        if stream is not None:
            stream.close()
        return stream is not None

    def close_all(self) -> None:
        """Close all streams without notifying the core."""
        self._is_closed = True
        for stream_id in list(self.open):
            self.close(stream_id)

    def send_leave(self, leave: SendLeave) -> None:
        """Offer a leave record on a stream of its own, in a greenlet that `leaves` holds."""
        self.leaves.spawn(self._offer_leave, leave)

    def _offer_leave(self, leave: SendLeave) -> None:
        def report(outcome: OfferOutcome) -> None:
            self._execute(self._node.handle_offer_outcome(leave.peer, outcome, now()))

        def close_at_ack(lines: list[bytes]) -> None:
            if any(line.startswith(ALIVE) for line in lines):
                stream.close()
                report(OfferOutcome.ACCEPTED)

        self.leaves.add(gevent.spawn_later(leave.late_s, report, OfferOutcome.LATE))
        with suppress(OSError):
            stream = self._transport.open_stream(leave.peer, leave.hello)
            stream.send(leave.lines)
            stream.run(close_at_ack)
        report(OfferOutcome.FAILED)
