"""The gossip port's listener: a gevent `StreamServer` that answers each client in a greenlet of its own.

A client either sends one request line that starts with `#`, or sends nothing and gets the legacy table. A
Linux client sends its line with the last packet of the TCP handshake, so the line is readable at accept time.
From other systems the line arrives slightly later, so silent clients that may be on such a system get a short
grace period.

A short reply takes one write. A client that needs longer occupies one of `listener.max_callers` slots, has a
deadline, and delays nobody else. When all slots are taken, the oldest client is evicted.

Most clients share the same buffers, because the member table is encoded once per change. But a slow client
keeps its buffers alive after the table has changed, so many slow clients can each hold a different copy.
`ReplyMemory` limits their total.
"""

import errno
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from time import monotonic
from typing import Any

import gevent
from gevent import Greenlet, getcurrent, socket

from gossip.common.util.system import HAS_DEFER_ACCEPT, open_files_limit, try_setsockopt
from gossip.core.effects import BufferedReply, ReplyStep
from gossip.core.settings import ListenerSettings
from gossip.core.wire.messages import MAX_REQUEST_BYTES
from gossip.server.net.connection import Connection
from gossip.server.net.lingering import LingeringConnections
from gossip.server.net.server import BackoffServer

type ListenerReply = bytes | Iterator[ReplyStep]
type StreamHandler = Callable[[Connection, str, bytes, frozenset[str] | None], None]
FIRST_FLIGHT_BYTES = 14_000  # TCP's initial congestion window: bytes sent without waiting for an ACK
_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_MANY_CLIENTS = 256  # from this many connected clients on, each gets a smaller send buffer
_OTHER_DESCRIPTORS = 128  # reserved for requests, streams, files, the event loop and one accept batch
_REQUEST_WAIT_S = 0.01  # the grace period for a late request line
_SILENT_MAX = 256  # clients in their grace period at once
_IPS_MAX = 4096
REPLY_BYTES_MAX = 64 * 1024 * 1024


class Listener(BackoffServer):
    """Serve the gossip port in plain text. A misbehaving client affects only its own connection.

    `handle_request(ip, line)` returns the reply. The line has no newline, and is b"" if the client sent no
    line that starts with `#`. If the reply is None, `on_stream(connection, ip, line, certificate_ips)` takes
    ownership of the connection; `certificate_ips` is None without TLS. Neither callback may block.

    `on_exhausted` is called whenever file descriptors or memory run out.
    """

    max_accept = 64  # per event loop iteration

    def __init__(
        self,
        sock: socket.socket,
        settings: ListenerSettings,
        handle_request: Callable[[str, bytes], ListenerReply | None],
        on_stream: StreamHandler,
        on_exhausted: Callable[[OSError], None],
    ) -> None:
        super().__init__(sock, spawn=self.spawn_handler)
        self._handle_request = handle_request
        self._on_stream = on_stream
        self._on_exhausted = on_exhausted
        self._handlers: set[Greenlet] = set()
        self._clients: dict[Greenlet, None] = {}  # the handlers that occupy a slot, oldest first
        self._lingering = LingeringConnections()  # each occupies a slot too
        self._reply_memory = ReplyMemory()
        self._accepted = 0
        self._silent_count = 0  # clients in their grace period
        self._known_ips: set[str] = set()  # have connected without sending anything
        self._late_ips: set[str] = set()  # have sent a request line during a grace period
        self.apply_settings(settings)

    def apply_settings(self, settings: ListenerSettings) -> None:
        """Apply new limits and timeouts. The backlog of the listening socket does not change."""
        self._timeout_s = settings.answer_timeout_s
        self._send_buffer = settings.send_buffer_bytes or sys.maxsize
        self._max_clients = max(1, min(settings.max_callers, open_files_limit() - _OTHER_DESCRIPTORS))

    @property
    def client_counts(self) -> tuple[int, int]:
        """The number of clients being served or lingering (not streams), and the total accepted so far."""
        return len(self._lingering) + len(self._clients), self._accepted

    def close_clients(self) -> None:
        """Disconnect the remaining clients, but not the streams. Call this after `stop`."""
        gevent.sleep(0)  # a handler that is killed before it starts would not close its socket
        gevent.killall(list(self._handlers))
        self._lingering.close()

    # Accepting. These methods run in the event loop.

    def do_read(self) -> Any:
        """Accept and count one client. Return its socket and address, or None."""
        client = super().do_read()
        if client is not None:
            self._accepted += 1
        return client

    def handle_accept_error(self, error: OSError) -> None:
        """After resource exhaustion, pause accepting, evict one client, and report at most once a minute."""
        if error.errno not in _EXHAUSTED:
            return  # the client disconnected while it was in the backlog
        super().handle_accept_error(error)
        self._evict_oldest()
        self._on_exhausted(error)

    def spawn_handler(self, handler: Callable[..., None], *args: object) -> None:
        """Run `handler(*args)` in a greenlet that `close_clients` ends."""
        greenlet = gevent.spawn(handler, *args)
        self._handlers.add(greenlet)
        greenlet.rawlink(self._handlers.discard)

    # Serving one client. These methods run in the client's greenlet.

    def handle(self, sock: socket.socket, address: tuple[Any, ...]) -> None:
        """Serve one client. gevent closes `sock` afterwards."""
        host = client_ip(address)
        with suppress(OSError):  # the client has disconnected, or was too slow
            self._answer(sock, host, self._wait_for_input(sock, host))

    def finish_reply(self, sock: socket.socket, reply: ListenerReply, sent: int = 0) -> None:
        """Send a reply from offset `sent` within the timeout, and close `sock`. Socket errors are ignored."""
        with closing(sock), suppress(OSError):
            with self._slot():
                is_complete = self._send(sock, reply, sent)
            if is_complete:
                self.linger(take_over(sock))

    def _wait_for_input(self, sock: socket.socket, host: str) -> bytes:
        """Return the client's first bytes without consuming them, after a grace period if it gets one."""
        received = peek(sock, 0.0)
        if received is None and self._gets_grace_period(host):
            self._silent_count += 1
            try:
                received = peek(sock, _REQUEST_WAIT_S)
            finally:
                self._silent_count -= 1
            if received and received.startswith(b"#") and len(self._late_ips) < _IPS_MAX:
                self._late_ips.add(host)
        return received or b""

    def _gets_grace_period(self, host: str) -> bool:
        """Return whether a silent client from `host` gets a moment to send its request line.

        There is none on first contact, when native peers send nothing either. But if this system lacks
        TCP_DEFER_ACCEPT, clients on the same host lack it too, and always get one.
        """
        if HAS_DEFER_ACCEPT and host not in self._known_ips and len(self._known_ips) < _IPS_MAX:
            self._known_ips.add(host)
            return False
        return self._silent_count < _SILENT_MAX

    def _answer(self, sock: socket.socket, host: str, received: bytes) -> None:
        """Answer a plaintext client, or hand over its stream. `received` was peeked. Raise OSError."""
        request = parse_request_line(received)
        consumed = sock.recv(len(request) + 1) if request else b""
        reply = self._handle_request(host, request)
        if reply is None:
            self._on_stream(take_over(sock), host, request, None)
            return
        sent = self.write_once(sock, reply) if isinstance(reply, bytes) else 0
        if not isinstance(reply, bytes) or sent < len(reply):
            self.finish_reply(sock, reply, sent)
        elif consumed != received or sent > FIRST_FLIGHT_BYTES:  # a reset could destroy the reply
            self.linger(take_over(sock))

    def _send(self, sock: Any, reply: ListenerReply, sent: int = 0) -> bool:
        """Send a reply and account for its memory. Return False if time ran out between steps; raise OSError.

        For a bytes reply, the first `sent` bytes are skipped.
        """
        if isinstance(reply, bytes):
            with self._reply_memory.holding([reply]):
                return self._send_steps(sock, iter([memoryview(reply)[sent:]]))
        # Other iterators come from adversarial gossip, and generate their steps on demand.
        with self._reply_memory.holding(reply.pieces if isinstance(reply, BufferedReply) else ()):
            return self._send_steps(sock, reply)

    def _send_steps(self, sock: Any, steps: Iterator[ReplyStep | memoryview]) -> bool:
        """Send bytes steps and sleep for numeric ones. Return False if time ran out; raise OSError."""
        deadline = monotonic() + self._timeout_s
        for step in steps:
            left_s = deadline - monotonic()
            if left_s <= 0:
                return False
            if isinstance(step, bytes | memoryview):
                sock.settimeout(left_s)
                sock.sendall(step)
                gevent.sleep(0)  # yield: sending to a fast reader never blocks, and the reply may be endless
            else:
                gevent.sleep(min(step, left_s))
        return True

    # Writes and slots. These methods never block.

    def write_once(self, sock: socket.socket, reply: bytes) -> int:
        """Write as much of `reply` as the kernel accepts, and return that size. After an error, return 0."""
        if len(reply) > self._send_buffer and self.client_counts[0] >= _MANY_CLIENTS:
            try_setsockopt(sock, socket.SOL_SOCKET, socket.SO_SNDBUF, self._send_buffer)
        try:
            sock.settimeout(0.0)
            sent: int = sock.send(reply)
        except OSError:
            return 0
        return sent

    def linger(self, sock: socket.socket) -> None:
        """Take ownership of a connection whose reply is complete, and close it without a reset."""
        self._free_slot()
        self._lingering.add(sock)

    @contextmanager
    def _slot(self) -> Iterator[None]:
        """Occupy a slot during the block. The current greenlet is killed if it is evicted."""
        self._free_slot()
        self._clients[gevent.getcurrent()] = None
        try:
            yield
        finally:
            self._clients.pop(gevent.getcurrent(), None)

    def _free_slot(self) -> None:
        """Evict clients until there is room for one more."""
        while len(self._lingering) + len(self._clients) >= self._max_clients:
            self._evict_oldest()

    def _evict_oldest(self) -> None:
        """Disconnect the oldest lingering client, or else the oldest client still being served."""
        if self._lingering:
            self._lingering.close_oldest()
        elif self._clients:
            # Delete it now, not when the greenlet ends: each client in a burst must evict a different one.
            oldest = next(iter(self._clients))
            del self._clients[oldest]
            oldest.kill(block=False)


def parse_request_line(received: bytes) -> bytes:
    """Return the first line without its newline, or b"" unless it is complete and starts with `#`."""
    return received[: received.find(b"\n")] if received.startswith(b"#") and b"\n" in received else b""


def client_ip(address: tuple[Any, ...]) -> str:
    """Return the IP in an accepted socket address. An IPv4 client of an IPv6 socket gets its plain form."""
    host: str = address[0].removeprefix("::ffff:")
    return host


def peek(sock: socket.socket, timeout_s: float) -> bytes | None:
    """Return pending input without consuming it: b"" if the client has closed, None if it stays silent."""
    sock.settimeout(timeout_s)
    try:
        received: bytes = sock.recv(MAX_REQUEST_BYTES, socket.MSG_PEEK)
    except BlockingIOError, TimeoutError:
        return None
    return received


def take_over(sock: socket.socket) -> socket.socket:
    """Move a connection into a new socket object, so that it stays open when its handler returns."""
    return socket.socket(sock.family, socket.SOCK_STREAM, 0, sock.detach())


class ReplyMemory:
    """Count the bytes of unsent replies, a shared buffer once. Over the limit, kill the oldest senders."""

    def __init__(self) -> None:
        self._buffers: dict[Greenlet, Sequence[bytes]] = {}  # by the greenlet that sends them, oldest first
        self._references: Counter[int] = Counter()  # by the id() of a buffer
        self._total_bytes = 0

    @contextmanager
    def holding(self, buffers: Sequence[bytes]) -> Iterator[None]:
        """Account for the buffers that the current greenlet sends. Entering never kills that greenlet."""
        # The greenlet stays out of this frame: if it is killed, its traceback would form a reference cycle
        # that keeps the buffers alive until the next garbage collection.
        self._add(getcurrent(), buffers)
        try:
            yield
        finally:
            self._release(getcurrent())

    def _add(self, sender: Greenlet, buffers: Sequence[bytes]) -> None:
        """Count the buffers of `sender`, and kill older senders while the total exceeds the limit."""
        self._buffers[sender] = buffers
        for buffer in buffers:
            if not self._references[id(buffer)]:
                self._total_bytes += len(buffer)
            self._references[id(buffer)] += 1
        while self._total_bytes > REPLY_BYTES_MAX and len(self._buffers) > 1:
            oldest = next(iter(self._buffers))
            self._release(oldest)
            oldest.kill(block=False)

    def _release(self, sender: Greenlet) -> None:
        """Stop counting the buffers of `sender`. Does nothing if they were already released."""
        for buffer in self._buffers.pop(sender, ()):
            self._references[id(buffer)] -= 1
            if not self._references[id(buffer)]:
                del self._references[id(buffer)]
                self._total_bytes -= len(buffer)
