"""The listener answers each caller at once, in one write, and ends the connection.

If a caller speaks first, its line comes with the last packet of the handshake, so it is there at accept. Only
Linux can do that: on other systems it comes a moment later, so callers who may be there get that moment. All
others get the classic table. The accept callback serves both itself, on the raw descriptor, which costs
little more than in C. If a caller takes longer, because the answer doesn't fit into one write or the node
lies, it gets a greenlet for a limited time and delays nobody else.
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
_CHUNK, _DISCARD_CHUNKS_MAX = 16_384, 8
_CLIENTS_PER_BATCH, _BYTES_PER_BATCH = 100, 1024 * 1024
_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_MANY_CLIENTS = 256  # with this many held callers or more, the system buffers less for each
_EXHAUSTED_LOGGED_EVERY_S = 60.0
_OTHER_DESCRIPTORS = 128  # for pulls, streams, files and the event loop
_FIRST_FLIGHT = 14_000  # bytes that TCP sends without waiting for the other side
_LINGER_POLL_S, _LINGER_S = 0.01, 1.0  # the time that a caller has to end its side
_REQUEST_POLL_S, _REQUEST_WAIT_S = 0.001, 0.01  # the time that a caller has for its line, if it may come late
_SILENT_MAX = 256  # callers who have that time at once
_WAITS_PER_SECOND = 2  # a second, for an IP of which no line has come late so far
_IPS_MAX = 4096


class Listener(StreamServer):  # type: ignore[misc]
    """Answers every caller. A misbehaving caller affects only its own connection.

    `answer(IP, line)` returns what a caller gets. The line has no newline, and is b"" if the caller said
    nothing that begins with `#`; a crowd from one IP that says nothing shares an answer. If the answer is
    None, the caller asks for a stream, and `on_stream(connection, IP, line, the IPs that its certificate is
    for, or None)` owns the connection from then on. Neither of them may wait.

    `on_crash` gets every greenlet that a bug has stopped. `on_exhausted` is called when descriptors or memory
    run out, once a minute at most.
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
        self._clients: dict[Greenlet, None] = {}
        self._reply_memory = ReplyMemory()
        self._accepted = 0
        self._tables: dict[str, bytes] = {}  # of this turn: what each IP gets that says nothing
        self._ready = get_original("select", "poll")()  # gevent's version would switch to other greenlets
        self._ready.register(sock.fileno(), select.POLLIN)
        # If something comes after a close, the system resets the connection, and what is still on its way to
        # the caller is lost. So a caller that speaks late, or says more than a line, is heard out.
        self._lingering = WaitingConnections(
            self.loop, _LINGER_POLL_S, _LINGER_S, discard_input, _drain_and_close
        )
        self._silent = WaitingConnections(
            self.loop, _REQUEST_POLL_S, _REQUEST_WAIT_S, lambda _: True, self._serve_after_wait
        )
        self._known_ips: set[str] = set()  # that have called without a word
        self._late_ips: set[str] = set()
        self._waits_this_second: Counter[str] = Counter()  # in this second, by IP
        self._second = 0
        self.apply_settings(settings)

    def apply_settings(self, settings: ListenerSettings) -> None:
        self._timeout_s = settings.answer_timeout_s
        self._send_buffer = settings.send_buffer_bytes or sys.maxsize
        self._max_clients = max(1, min(settings.max_callers, open_files_limit() - _OTHER_DESCRIPTORS))

    @property
    def client_counts(self) -> tuple[int, int]:
        """How many callers are connected now, and how many were accepted since the start; no streams."""
        return len(self._lingering) + len(self._clients), self._accepted

    def do_read(self) -> None:
        """Accept and serve callers while there are any.

        Return after a number of callers or bytes, too, so that other greenlets can run.
        """
        accept, ready, tables = self.socket._accept, self._ready, self._tables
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
                continue  # this caller left while it waited
            self._accepted += 1
            # One system call tells whether this caller has said something, and whether the next one is there.
            ready.register(fd, select.POLLIN)
            found = ready.poll(0)  # in the order of registration
            ready.unregister(fd)
            has_spoken = bool(found) and found[-1][0] == fd
            sock = _socket.socket(self._family, _socket.SOCK_STREAM, 0, fd)
            host = address[0].removeprefix("::ffff:")
            table = None if has_spoken else tables.get(host)
            if table is None:
                written += self._handle_client(sock, host, has_spoken)
            else:  # the way of most callers in a crowd: a method would take 1 µs more
                try:
                    sent = sock.send(table, _socket.MSG_DONTWAIT)
                except OSError:
                    sent = 0  # the next try tells why
                if sent == len(table):
                    sock.close()
                else:
                    self._send_inline(sock, table[sent:], is_quiet=True)
                written += len(table)
            if written > _BYTES_PER_BATCH or len(found) == has_spoken:
                return

    def close_clients(self) -> None:
        """Disconnect the remaining callers, but not the streams; call it after `stop`."""
        self._silent.close()
        gevent.killall(list(self._clients))
        self._lingering.close()

    def _handle_client(self, sock: _socket.socket, host: str, has_spoken: bool) -> int:
        """Serve a caller, or begin to; return how many bytes were written."""
        if has_spoken:
            return self._read_and_serve(sock, host, has_spoken=True)
        if self._should_wait_for_request(host):
            self._silent.add(sock, host)
            return 0
        answer = self._reply_or_close(sock, host, b"")
        has_no_chance = self._waits_this_second[host] > _WAITS_PER_SECOND
        if has_no_chance and isinstance(answer, bytes) and len(answer) <= _FIRST_FLIGHT:
            self._tables[host] = answer
        return self._dispatch_reply(sock, host, b"", answer, is_quiet=True)

    def _should_wait_for_request(self, host: str) -> bool:
        """Tell whether to wait a moment for the line of a silent caller.

        That is so for an IP of which a line has come late, and a few times a second for all others: most have
        nothing to say. Our own nodes say nothing in their first call. Where this system can't speak at once,
        neither can the others on this machine.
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
        """Serve a caller after its moment to speak."""
        try:
            first = sock.recv(1, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
        except BlockingIOError:
            self._read_and_serve(sock, host, has_spoken=False)
            return
        except OSError:  # the caller is gone
            sock.close()
            return
        if first == b"#" and len(self._late_ips) < _IPS_MAX:
            self._late_ips.add(host)
        self._read_and_serve(sock, host, has_spoken=True)

    def _read_and_serve(self, sock: _socket.socket, host: str, *, has_spoken: bool) -> int:
        """Serve a caller by what it has said so far."""
        request, is_quiet = b"", True
        if has_spoken:
            try:
                said = sock.recv(MAX_REQUEST_BYTES, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
                request = parse_request_line(said)
                is_quiet = not said or (bool(request) and len(sock.recv(len(request) + 1)) == len(said))
            except OSError:  # the caller is gone
                sock.close()
                return 0
        return self._dispatch_reply(
            sock, host, request, self._reply_or_close(sock, host, request), is_quiet=is_quiet
        )

    def _reply_or_close(self, sock: _socket.socket, host: str, request: bytes) -> ListenerReply | None:
        """Return the answer for a caller, who is let go if there is none because of a bug."""
        try:
            return self._handle_request(host, request)
        except BaseException:
            sock.close()
            raise  # gevent reports it, and goes on

    def _dispatch_reply(
        self, sock: _socket.socket, host: str, request: bytes, answer: ListenerReply | None, *, is_quiet: bool
    ) -> int:
        """Answer a caller, or begin to; return how many bytes were written."""
        if answer is None:
            self._on_stream(self._to_gevent_socket(sock), host, request, None)
        elif isinstance(answer, bytes):
            return self._send_inline(sock, answer, is_quiet=is_quiet)
        else:
            self._spawn_client(self._serve, self._to_gevent_socket(sock), answer)
        return 0

    def _send_inline(self, sock: _socket.socket, answer: bytes, *, is_quiet: bool) -> int:
        """Write an answer, and leave to a greenlet what doesn't fit. `is_quiet`: nothing is left unread."""
        if len(answer) > self._send_buffer and len(self._lingering) + len(self._clients) >= _MANY_CLIENTS:
            try_setsockopt(sock, _socket.SOL_SOCKET, _socket.SO_SNDBUF, self._send_buffer)
        try:
            sent = sock.send(answer, _socket.MSG_DONTWAIT)
        except BlockingIOError:
            sent = 0
        except OSError:  # the caller is gone
            sock.close()
            return 0
        if sent < len(answer):
            self._spawn_client(self._serve, self._to_gevent_socket(sock), answer, sent)
        elif is_quiet and sent <= _FIRST_FLIGHT:
            sock.close()
        else:
            self._linger(sock)
        return sent

    def _linger(self, sock: _socket.socket) -> None:
        """End an answer, and the connection once the caller has ended its side."""
        try:
            sock.shutdown(_socket.SHUT_WR)
        except OSError:  # the caller is gone
            sock.close()
            return
        self._free_slot()
        self._lingering.add(sock)

    def _free_slot(self) -> None:
        while len(self._lingering) + len(self._clients) >= self._max_clients:
            self._evict_oldest()

    def _evict_oldest(self) -> None:
        """Disconnect the caller that has been here longest. Callers that have their answer go first."""
        if len(self._lingering):
            self._lingering.end_oldest()
        elif self._clients:
            # Delete it now, not when the greenlet ends: each caller in a burst must evict another one.
            longest = next(iter(self._clients))
            del self._clients[longest]
            longest.kill(block=False)

    def _back_off(self, error: OSError) -> None:
        self.stop_accepting()
        self._evict_oldest()
        if monotonic() - self._exhausted_logged >= _EXHAUSTED_LOGGED_EVERY_S:
            self._exhausted_logged = monotonic()
            self._on_exhausted(error)
        gevent.spawn_later(ACCEPT_BACKOFF_S, self._start_accepting_if_started).link_exception(self._on_crash)

    # Callers that take longer, in a greenlet each.

    def _to_gevent_socket(self, sock: _socket.socket) -> socket.socket:
        return socket.socket(self._family, socket.SOCK_STREAM, 0, fileno=sock.detach())

    def _spawn_client(self, serve: Callable[..., None], sock: socket.socket, *args: object) -> None:
        """Run `serve` in a greenlet, and close the socket afterwards, even if the greenlet never began."""
        self._free_slot()
        greenlet = gevent.spawn(serve, sock, *args)
        self._clients[greenlet] = None
        greenlet.link_exception(self._on_crash)
        greenlet.rawlink(lambda _: self._release_client(greenlet, sock))

    def _release_client(self, greenlet: Greenlet, sock: socket.socket) -> None:
        self._clients.pop(greenlet, None)
        sock.close()

    def _serve(self, sock: socket.socket, answer: ListenerReply, sent: int = 0) -> None:
        """Send an answer, or the rest of one, until the deadline."""
        whole = False
        with suppress(OSError):  # the caller is gone, or was too slow
            whole = self._send(sock, answer, sent)
        if whole:
            self._hand_over_to_linger(sock)

    def _hand_over_to_linger(self, sock: socket.socket) -> None:
        self._clients.pop(gevent.getcurrent(), None)  # to free its place for `_end`
        self._linger(_socket.socket(self._family, _socket.SOCK_STREAM, 0, sock.detach()))

    def _send(self, sock: Any, answer: ListenerReply, sent: int = 0) -> bool:
        """Send an answer; return False if the time is up. Of an answer in one piece, skip `sent` bytes."""
        if isinstance(answer, bytes):
            with self._reply_memory.holding([answer]):
                return self._send_steps(sock, iter([memoryview(answer)[sent:]]))
        # Other iterators come from adversarial gossip, and generate their steps on demand.
        with self._reply_memory.holding(answer.pieces if isinstance(answer, BufferedReply) else ()):
            return self._send_steps(sock, answer)

    def _send_steps(self, sock: Any, steps: Iterator[ReplyStep | memoryview]) -> bool:
        """Send the steps of an answer; return False if the time is up."""
        deadline = monotonic() + self._timeout_s
        for step in steps:
            left_s = deadline - monotonic()
            if left_s <= 0:
                return False
            if isinstance(step, bytes | memoryview):
                sock.settimeout(left_s)
                sock.sendall(step)
                gevent.sleep(0)  # sending to a fast reader never waits, and the answer may be endless
            else:
                gevent.sleep(min(step, left_s))
        return True


def parse_request_line(said: bytes) -> bytes:
    """Return the whole line that begins with `#` at the start of what a caller said, or b""."""
    return said[: said.find(b"\n")] if said.startswith(b"#") and b"\n" in said else b""


def _drain_and_close(sock: _socket.socket, _: str) -> None:
    discard_input(sock)
    sock.close()


def discard_input(sock: Any) -> bool:
    """Read what has come, up to a limit; return whether the other side has ended."""
    try:
        for _ in range(_DISCARD_CHUNKS_MAX):
            if not sock.recv(_CHUNK, _socket.MSG_DONTWAIT):
                return True
    except BlockingIOError:
        return False
    except OSError:  # reset
        return True
    return False
