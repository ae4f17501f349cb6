"""The gossip port's listener: answer each client with one write where possible, then close the connection.

A client either sends one request line that starts with `#`, or sends nothing and gets the legacy table. A
Linux client sends its line with the last packet of the TCP handshake, so the line is readable at accept time.
From other systems the line arrives slightly later, so silent clients that may be on such a system get a short
grace period.

The accept callback serves both kinds inline, on the raw descriptor, at little more than the cost of a C
server. If the reply does not fit into one write, or adversarial gossip draws it out, the client gets its own
greenlet with a deadline and delays nobody else. When the client limit is reached, the oldest is evicted.
"""

from __future__ import annotations

import _socket
import errno
import select
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import Any

import gevent
from gevent import Greenlet, socket
from gevent.monkey import get_original
from gevent.server import StreamServer

from gossip.core.effects import BufferedReply, ReplyStep
from gossip.core.settings import ListenerSettings
from gossip.core.wire.messages import MAX_REQUEST_BYTES
from gossip.net.reply_memory import ReplyMemory
from gossip.net.server import ACCEPT_BACKOFF_S
from gossip.net.waiting import WaitingConnections
from gossip.util.system import HAS_DEFER_ACCEPT, open_files_limit, try_setsockopt

ListenerReply = bytes | Iterator[ReplyStep]
StreamHandler = Callable[[Any, str, bytes, frozenset[str] | None], None]
_CHUNK = 16_384
_DISCARD_CHUNKS_MAX = 8
_CLIENTS_PER_BATCH = 100
_BYTES_PER_BATCH = 1024 * 1024
_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_MANY_CLIENTS = 256  # from this many connected clients on, each gets a smaller send buffer
_EXHAUSTED_LOGGED_EVERY_S = 60.0
_OTHER_DESCRIPTORS = 128  # reserved for requests, streams, files and the event loop
_FIRST_FLIGHT = 14_000  # TCP's initial congestion window: bytes sent without waiting for an ACK
_LINGER_S = 1.0  # how long a client has to close its side after the reply
_LINGER_POLL_S = 0.01
_REQUEST_WAIT_S = 0.01  # the grace period for a late request line
_REQUEST_POLL_S = 0.001
_SILENT_MAX = 256  # clients in their grace period at once
_WAITS_PER_SECOND = 2  # grace periods for an IP that has never sent a late line
_IPS_MAX = 4096


class Listener(StreamServer):  # type: ignore[misc]
    """Serve the gossip port in plain text. A misbehaving client affects only its own connection.

    `handle_request(ip, line)` returns the reply. The line has no newline, and is b"" if the client sent no
    line that starts with `#`. Silent clients from one IP may share a reply within an accept batch. If the
    reply is None, `on_stream(connection, ip, line, certificate_ips)` takes ownership of the connection;
    `certificate_ips` is None without TLS. Neither callback may block.

    `on_crash` receives any greenlet that dies of an exception. `on_exhausted` is called at most once a minute
    when file descriptors or memory run out.
    """

    def __init__(
        self,
        sock: socket.socket,
        settings: ListenerSettings,
        handle_request: Callable[[str, bytes], ListenerReply | None],
        on_stream: StreamHandler,
        on_crash: Callable[[Greenlet], None],
        on_exhausted: Callable[[OSError], None],
    ) -> None:
        super().__init__(sock, self._serve)
        self._family = sock.family
        self._handle_request = handle_request
        self._on_stream = on_stream
        self._on_crash = on_crash
        self._on_exhausted = on_exhausted
        self._exhausted_logged = -_EXHAUSTED_LOGGED_EVERY_S
        self._clients: dict[Greenlet, None] = {}  # an ordered set, oldest first
        self._reply_memory = ReplyMemory()
        self._accepted = 0
        self._tables: dict[str, bytes] = {}  # the reply to silent clients in this accept batch, by IP
        self._ready = get_original("select", "poll")()  # gevent's version would switch to other greenlets
        self._ready.register(sock.fileno(), select.POLLIN)
        # Data that arrives after a close makes the kernel reset the connection, which destroys the part of
        # the reply still in transit. So a client that may send more gets a lingering close.
        self._lingering = WaitingConnections(
            self.loop,
            poll_interval_s=_LINGER_POLL_S,
            wait_s=_LINGER_S,
            is_over=discard_input,
            on_end=_drain_and_close,
        )
        self._silent = WaitingConnections(
            self.loop,
            poll_interval_s=_REQUEST_POLL_S,
            wait_s=_REQUEST_WAIT_S,
            is_over=lambda _: True,
            on_end=self._serve_after_wait,
        )
        self._known_ips: set[str] = set()  # have connected without sending anything
        self._late_ips: set[str] = set()  # have sent a request line during a grace period
        self._waits_this_second: Counter[str] = Counter()  # grace periods requested, by IP
        self._second = 0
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

    def do_read(self) -> None:
        """Accept and serve a batch of clients; gevent calls this when the listening socket is readable.

        A batch is limited in clients and in bytes, so that other greenlets can run.
        """
        # Local names save attribute lookups in the loop.
        accept = self.socket._accept
        ready = self._ready
        tables = self._tables
        tables.clear()
        written = 0
        for _ in range(_CLIENTS_PER_BATCH):
            try:
                fd, address = accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self._back_off(error)
                    return
                if self.is_fatal_error(error):
                    raise
                continue  # this client disconnected while it was in the backlog
            self._accepted += 1
            # One poll shows whether this client has sent data, and whether another is waiting to be accepted.
            ready.register(fd, select.POLLIN)
            readable = ready.poll(0)  # in the order of registration
            ready.unregister(fd)
            has_input = bool(readable) and readable[-1][0] == fd
            sock = _socket.socket(self._family, _socket.SOCK_STREAM, 0, fd)
            host = address[0].removeprefix("::ffff:")
            table = None if has_input else tables.get(host)
            if table is None:
                written += self._handle_client(sock, host, has_input)
            else:  # the common case under load, inlined because a method call would add 1 µs
                try:
                    sent = sock.send(table, _socket.MSG_DONTWAIT)
                except OSError:
                    sent = 0  # `_send_inline` tries again and handles the error
                if sent == len(table):
                    sock.close()
                else:
                    self._send_inline(sock, table[sent:], is_drained=True)
                written += len(table)
            is_backlog_empty = len(readable) == int(has_input)  # the listening socket was not readable
            if written > _BYTES_PER_BATCH or is_backlog_empty:
                return

    def close_clients(self) -> None:
        """Disconnect the remaining clients, but not the streams. Call this after `stop`."""
        self._silent.close()
        gevent.killall(list(self._clients))
        self._lingering.close()

    def _handle_client(self, sock: _socket.socket, host: str, has_input: bool) -> int:
        """Serve a newly accepted client, or start its grace period. Return the bytes written inline."""
        if has_input:
            return self._read_and_serve(sock, host, has_input=True)
        if self._should_wait_for_request(host):
            self._silent.add(sock, host)
            return 0
        reply = self._reply_or_close(sock, host, b"")
        is_out_of_waits = self._waits_this_second[host] > _WAITS_PER_SECOND
        if is_out_of_waits and isinstance(reply, bytes) and len(reply) <= _FIRST_FLIGHT:
            self._tables[host] = reply
        return self._dispatch_reply(sock, host, b"", reply, is_drained=True)

    def _should_wait_for_request(self, host: str) -> bool:
        """Return whether a silent client from `host` gets a grace period to send its request line.

        An IP that has sent a late line before always gets one, and so does every IP if this system lacks
        TCP_DEFER_ACCEPT, because then clients on the same host lack it too. Other IPs get a few per second,
        since most of them only want the table, and none on first contact, when native peers send nothing
        either.
        """
        if len(self._silent) >= _SILENT_MAX:
            return False
        if host in self._late_ips or not HAS_DEFER_ACCEPT:
            return True
        if host not in self._known_ips and len(self._known_ips) < _IPS_MAX:
            self._known_ips.add(host)
            return False
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._waits_this_second.clear()
        self._waits_this_second[host] += 1
        return self._waits_this_second[host] <= _WAITS_PER_SECOND

    def _serve_after_wait(self, sock: _socket.socket, host: str) -> None:
        """Serve a client whose grace period has ended, and remember its IP if a request line arrived late."""
        try:
            first = sock.recv(1, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
        except BlockingIOError:
            self._read_and_serve(sock, host, has_input=False)
            return
        except OSError:  # the client has disconnected
            sock.close()
            return
        if first == b"#" and len(self._late_ips) < _IPS_MAX:
            self._late_ips.add(host)
        self._read_and_serve(sock, host, has_input=True)

    def _read_and_serve(self, sock: _socket.socket, host: str, *, has_input: bool) -> int:
        """Consume the client's request line, if any, and reply. Return the bytes written inline."""
        request = b""
        is_drained = True
        if has_input:
            try:
                received = sock.recv(MAX_REQUEST_BYTES, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
                request = parse_request_line(received)
                if request:
                    consumed = sock.recv(len(request) + 1)
                    is_drained = len(consumed) == len(received)
                else:
                    is_drained = not received
            except OSError:  # the client has disconnected
                sock.close()
                return 0
        reply = self._reply_or_close(sock, host, request)
        return self._dispatch_reply(sock, host, request, reply, is_drained=is_drained)

    def _reply_or_close(self, sock: _socket.socket, host: str, request: bytes) -> ListenerReply | None:
        """Return the handler's reply to `request`. If the handler raises, close `sock` and re-raise."""
        try:
            return self._handle_request(host, request)
        except BaseException:
            sock.close()
            raise  # gevent reports the error and keeps accepting

    def _dispatch_reply(
        self,
        sock: _socket.socket,
        host: str,
        request: bytes,
        reply: ListenerReply | None,
        *,
        is_drained: bool,
    ) -> int:
        """Hand a stream to `on_stream`, write a bytes reply inline, or spawn a greenlet for a stepwise reply.

        Return the bytes written inline. `is_drained` means that the client's input has been read completely.
        """
        if reply is None:
            self._on_stream(self._to_gevent_socket(sock), host, request, None)
        elif isinstance(reply, bytes):
            return self._send_inline(sock, reply, is_drained=is_drained)
        else:
            self._spawn_client(self._serve, self._to_gevent_socket(sock), reply)
        return 0

    def _send_inline(self, sock: _socket.socket, reply: bytes, *, is_drained: bool) -> int:
        """Write a reply without blocking, and leave any remainder to a greenlet. Return the bytes written.

        `is_drained` means that no input is unread, so a short reply can be followed by an immediate close.
        """
        if len(reply) > self._send_buffer and len(self._lingering) + len(self._clients) >= _MANY_CLIENTS:
            try_setsockopt(sock, _socket.SOL_SOCKET, _socket.SO_SNDBUF, self._send_buffer)
        try:
            sent = sock.send(reply, _socket.MSG_DONTWAIT)
        except BlockingIOError:
            sent = 0
        except OSError:  # the client has disconnected
            sock.close()
            return 0
        if sent < len(reply):
            self._spawn_client(self._serve, self._to_gevent_socket(sock), reply, sent)
        elif is_drained and sent <= _FIRST_FLIGHT:
            sock.close()
        else:
            self._linger(sock)
        return sent

    def _linger(self, sock: _socket.socket) -> None:
        """Half-close after a reply, and keep the socket until the client closes or `_LINGER_S` has passed."""
        try:
            sock.shutdown(_socket.SHUT_WR)
        except OSError:  # the client has disconnected
            sock.close()
            return
        self._free_slot()
        self._lingering.add(sock)

    def _free_slot(self) -> None:
        """Evict clients until there is room for one more."""
        while len(self._lingering) + len(self._clients) >= self._max_clients:
            self._evict_oldest()

    def _evict_oldest(self) -> None:
        """Disconnect the oldest lingering client, or else the oldest client still being served."""
        if len(self._lingering):
            self._lingering.end_oldest()
        elif self._clients:
            # Delete it now, not when the greenlet ends: each client in a burst must evict a different one.
            oldest = next(iter(self._clients))
            del self._clients[oldest]
            oldest.kill(block=False)

    def _back_off(self, error: OSError) -> None:
        """Pause accepting, evict one client, and report the exhaustion `error` at most once a minute."""
        self.stop_accepting()
        self._evict_oldest()
        if monotonic() - self._exhausted_logged >= _EXHAUSTED_LOGGED_EVERY_S:
            self._exhausted_logged = monotonic()
            self._on_exhausted(error)
        gevent.spawn_later(ACCEPT_BACKOFF_S, self._start_accepting_if_started).link_exception(self._on_crash)

    # Slow clients, each served in its own greenlet.

    def _to_gevent_socket(self, sock: _socket.socket) -> socket.socket:
        """Move the descriptor of a raw socket into a new gevent socket."""
        return socket.socket(self._family, socket.SOCK_STREAM, 0, fileno=sock.detach())

    def _spawn_client(self, serve: Callable[..., None], sock: socket.socket, *args: object) -> None:
        """Run `serve(sock, *args)` in a greenlet. Close `sock` afterwards, even if the greenlet never
        started.
        """
        self._free_slot()
        greenlet = gevent.spawn(serve, sock, *args)
        self._clients[greenlet] = None
        greenlet.link_exception(self._on_crash)
        greenlet.rawlink(lambda _: self._release_client(greenlet, sock))

    def _release_client(self, greenlet: Greenlet, sock: socket.socket) -> None:
        """Free the slot of a finished greenlet and close its socket."""
        self._clients.pop(greenlet, None)
        sock.close()

    def _serve(self, sock: socket.socket, reply: ListenerReply, sent: int = 0) -> None:
        """Send a reply from offset `sent` within the timeout, then linger. Socket errors are ignored."""
        is_complete = False
        with suppress(OSError):  # the client has disconnected, or was too slow
            is_complete = self._send(sock, reply, sent)
        if is_complete:
            self._hand_over_to_linger(sock)

    def _hand_over_to_linger(self, sock: socket.socket) -> None:
        """Move the current greenlet's client, whose reply is complete, to the lingering connections."""
        self._clients.pop(gevent.getcurrent(), None)  # free this slot, or `_linger` might evict a client
        self._linger(_socket.socket(self._family, _socket.SOCK_STREAM, 0, sock.detach()))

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


def parse_request_line(received: bytes) -> bytes:
    """Return the first line without its newline, or b"" unless it is complete and starts with `#`."""
    return received[: received.find(b"\n")] if received.startswith(b"#") and b"\n" in received else b""


def _drain_and_close(sock: _socket.socket, _: str) -> None:
    """Discard pending input and close the socket, so that closing does not reset the connection."""
    discard_input(sock)
    sock.close()


def discard_input(sock: Any) -> bool:
    """Discard up to 128 KiB of pending input without blocking. Return whether the peer is finished."""
    try:
        for _ in range(_DISCARD_CHUNKS_MAX):
            if not sock.recv(_CHUNK, _socket.MSG_DONTWAIT):
                return True
    except BlockingIOError:
        return False
    except OSError:  # reset
        return True
    return False
