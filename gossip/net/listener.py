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

from gossip.core.effects import BufferedReply, Step
from gossip.core.settings import ListenerSettings
from gossip.core.wire.messages import REQUEST_BYTES
from gossip.net.reply_memory import ReplyMemory
from gossip.net.server import _BACK_OFF_S
from gossip.net.waiting import Held
from gossip.util.system import SPEAKS_AT_ONCE, open_files_max, prefer

Answer = bytes | Iterator[Step]
OnStream = Callable[[Any, str, bytes, frozenset[str] | None], None]
_CHUNK, _CHUNKS_READ_OUT = 16_384, 8
_CALLERS_A_TURN, _BYTES_A_TURN = 100, 1024 * 1024
_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_CROWD = 256  # with this many held callers or more, the system buffers less for each
_EXHAUSTED_LOGGED_EVERY_S = 60.0
_OTHER_DESCRIPTORS = 128  # for pulls, streams, files and the event loop
_FIRST_FLIGHT = 14_000  # bytes that TCP sends without waiting for the other side
_LEAVE_EVERY_S, _LEAVE_S = 0.01, 1.0  # the time that a caller has to end its side
_SPEAK_EVERY_S, _SPEAK_S = 0.001, 0.01  # the time that a caller has for its line, if it may come late
_SILENT_MAX = 256  # callers who have that time at once
_CHANCES = 2  # a second, for an IP of which no line has come late so far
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
        answer: Callable[[str, bytes], Answer | None],
        on_stream: OnStream,
        on_crash: Callable[[Greenlet], None],
        on_exhausted: Callable[[OSError], None],
    ) -> None:
        super().__init__(sock, self._serve)
        self._family = sock.family
        self._answer = answer
        self._on_stream = on_stream
        self._on_crash = on_crash
        self._on_exhausted = on_exhausted
        self._exhausted_logged = -_EXHAUSTED_LOGGED_EVERY_S
        self._callers: dict[Greenlet, None] = {}
        self._reply_memory = ReplyMemory()
        self._accepted = 0
        self._tables: dict[str, bytes] = {}  # of this turn: what each IP gets that says nothing
        self._ready = get_original("select", "poll")()  # gevent's version would switch to other greenlets
        self._ready.register(sock.fileno(), select.POLLIN)
        # If something comes after a close, the system resets the connection, and what is still on its way to
        # the caller is lost. So a caller that speaks late, or says more than a line, is heard out.
        self._answered = Held(self.loop, _LEAVE_EVERY_S, _LEAVE_S, read_out, _end)
        self._silent = Held(self.loop, _SPEAK_EVERY_S, _SPEAK_S, lambda _: True, self._hear)
        self._known_ips: set[str] = set()  # that have called without a word
        self._late_ips: set[str] = set()
        self._chances: Counter[str] = Counter()  # in this second, by IP
        self._second = 0
        self.use(settings)

    def use(self, settings: ListenerSettings) -> None:
        self._timeout_s = settings.answer_timeout_s
        self._send_buffer = settings.send_buffer_bytes or sys.maxsize
        self._max_callers = max(1, min(settings.max_callers, open_files_max() - _OTHER_DESCRIPTORS))

    @property
    def counts(self) -> tuple[int, int]:
        """How many callers are connected now, and how many were accepted since the start; no streams."""
        return len(self._answered) + len(self._callers), self._accepted

    def do_read(self) -> None:
        """Accept and serve callers while there are any.

        Return after a number of callers or bytes, too, so that other greenlets can run.
        """
        accept, ready, tables = self.socket._accept, self._ready, self._tables
        tables.clear()
        written = 0
        for _ in range(_CALLERS_A_TURN):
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
                written += self._meet(sock, host, has_spoken)
            else:  # the way of most callers in a crowd: a method would take 1 µs more
                try:
                    sent = sock.send(table, _socket.MSG_DONTWAIT)
                except OSError:
                    sent = 0  # the next try tells why
                if sent == len(table):
                    sock.close()
                else:
                    self._serve_at_once(sock, table[sent:], is_quiet=True)
                written += len(table)
            if written > _BYTES_A_TURN or len(found) == has_spoken:
                return

    def close_callers(self) -> None:
        """Disconnect the remaining callers, but not the streams; call it after `stop`."""
        self._silent.close()
        gevent.killall(list(self._callers))
        self._answered.close()

    def _meet(self, sock: _socket.socket, host: str, has_spoken: bool) -> int:
        """Serve a caller, or begin to; return how many bytes were written."""
        if has_spoken:
            return self._take(sock, host, has_spoken=True)
        if self._may_speak(host):
            self._silent.add(sock, host)
            return 0
        answer = self._asked(sock, host, b"")
        has_no_chance = self._chances[host] > _CHANCES
        if has_no_chance and isinstance(answer, bytes) and len(answer) <= _FIRST_FLIGHT:
            self._tables[host] = answer
        return self._give(sock, host, b"", answer, is_quiet=True)

    def _may_speak(self, host: str) -> bool:
        """Tell whether to wait a moment for the line of a silent caller.

        That is so for an IP of which a line has come late, and a few times a second for all others: most have
        nothing to say. Our own nodes say nothing in their first call. Where this system can't speak at once,
        neither can the others on this machine.
        """
        if len(self._silent) >= _SILENT_MAX:
            return False
        if host in self._late_ips or not SPEAKS_AT_ONCE:
            return True
        if host not in self._known_ips and len(self._known_ips) < _IPS_MAX:
            self._known_ips.add(host)
            return False
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._chances.clear()
        self._chances[host] += 1
        return self._chances[host] <= _CHANCES

    def _hear(self, sock: _socket.socket, host: str) -> None:
        """Serve a caller after its moment to speak."""
        try:
            first = sock.recv(1, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
        except BlockingIOError:
            self._take(sock, host, has_spoken=False)
            return
        except OSError:  # the caller is gone
            sock.close()
            return
        if first == b"#" and len(self._late_ips) < _IPS_MAX:
            self._late_ips.add(host)
        self._take(sock, host, has_spoken=True)

    def _take(self, sock: _socket.socket, host: str, *, has_spoken: bool) -> int:
        """Serve a caller by what it has said so far."""
        request, is_quiet = b"", True
        if has_spoken:
            try:
                said = sock.recv(REQUEST_BYTES, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
                request = line_of(said)
                is_quiet = not said or (bool(request) and len(sock.recv(len(request) + 1)) == len(said))
            except OSError:  # the caller is gone
                sock.close()
                return 0
        return self._give(sock, host, request, self._asked(sock, host, request), is_quiet=is_quiet)

    def _asked(self, sock: _socket.socket, host: str, request: bytes) -> Answer | None:
        """Return the answer for a caller, who is let go if there is none because of a bug."""
        try:
            return self._answer(host, request)
        except BaseException:
            sock.close()
            raise  # gevent reports it, and goes on

    def _give(
        self, sock: _socket.socket, host: str, request: bytes, answer: Answer | None, *, is_quiet: bool
    ) -> int:
        """Answer a caller, or begin to; return how many bytes were written."""
        if answer is None:
            self._on_stream(self._as_gevents(sock), host, request, None)
        elif isinstance(answer, bytes):
            return self._serve_at_once(sock, answer, is_quiet=is_quiet)
        else:
            self._hold(self._serve, self._as_gevents(sock), answer)
        return 0

    def _serve_at_once(self, sock: _socket.socket, answer: bytes, *, is_quiet: bool) -> int:
        """Write an answer, and leave to a greenlet what doesn't fit. `is_quiet`: nothing is left unread."""
        if len(answer) > self._send_buffer and len(self._answered) + len(self._callers) >= _CROWD:
            prefer(sock, _socket.SOL_SOCKET, _socket.SO_SNDBUF, self._send_buffer)
        try:
            sent = sock.send(answer, _socket.MSG_DONTWAIT)
        except BlockingIOError:
            sent = 0
        except OSError:  # the caller is gone
            sock.close()
            return 0
        if sent < len(answer):
            self._hold(self._serve, self._as_gevents(sock), answer, sent)
        elif is_quiet and sent <= _FIRST_FLIGHT:
            sock.close()
        else:
            self._end(sock)
        return sent

    def _end(self, sock: _socket.socket) -> None:
        """End an answer, and the connection once the caller has ended its side."""
        try:
            sock.shutdown(_socket.SHUT_WR)
        except OSError:  # the caller is gone
            sock.close()
            return
        self._make_room()
        self._answered.add(sock)

    def _make_room(self) -> None:
        while len(self._answered) + len(self._callers) >= self._max_callers:
            self._drop_longest()

    def _drop_longest(self) -> None:
        """Disconnect the caller that has been here longest. Callers that have their answer go first."""
        if len(self._answered):
            self._answered.end_longest()
        elif self._callers:
            # Delete it now, not when the greenlet ends: each caller in a burst must evict another one.
            longest = next(iter(self._callers))
            del self._callers[longest]
            longest.kill(block=False)

    def _back_off(self, error: OSError) -> None:
        self.stop_accepting()
        self._drop_longest()
        if monotonic() - self._exhausted_logged >= _EXHAUSTED_LOGGED_EVERY_S:
            self._exhausted_logged = monotonic()
            self._on_exhausted(error)
        gevent.spawn_later(_BACK_OFF_S, self._start_accepting_if_started).link_exception(self._on_crash)

    # Callers that take longer, in a greenlet each.

    def _as_gevents(self, sock: _socket.socket) -> socket.socket:
        return socket.socket(self._family, socket.SOCK_STREAM, 0, fileno=sock.detach())

    def _hold(self, serve: Callable[..., None], sock: socket.socket, *args: object) -> None:
        """Run `serve` in a greenlet, and close the socket afterwards, even if the greenlet never began."""
        self._make_room()
        greenlet = gevent.spawn(serve, sock, *args)
        self._callers[greenlet] = None
        greenlet.link_exception(self._on_crash)
        greenlet.rawlink(lambda _: self._let_go(greenlet, sock))

    def _let_go(self, greenlet: Greenlet, sock: socket.socket) -> None:
        self._callers.pop(greenlet, None)
        sock.close()

    def _serve(self, sock: socket.socket, answer: Answer, sent: int = 0) -> None:
        """Send an answer, or the rest of one, until the deadline."""
        whole = False
        with suppress(OSError):  # the caller is gone, or was too slow
            whole = self._send(sock, answer, sent)
        if whole:
            self._end_held(sock)

    def _end_held(self, sock: socket.socket) -> None:
        self._callers.pop(gevent.getcurrent(), None)  # to free its place for `_end`
        self._end(_socket.socket(self._family, _socket.SOCK_STREAM, 0, sock.detach()))

    def _send(self, sock: Any, answer: Answer, sent: int = 0) -> bool:
        """Send an answer; return False if the time is up. Of an answer in one piece, skip `sent` bytes."""
        if isinstance(answer, bytes):
            with self._reply_memory.holding([answer]):
                return self._send_steps(sock, iter([memoryview(answer)[sent:]]))
        # Other iterators come from adversarial gossip, and generate their steps on demand.
        with self._reply_memory.holding(answer.pieces if isinstance(answer, BufferedReply) else ()):
            return self._send_steps(sock, answer)

    def _send_steps(self, sock: Any, steps: Iterator[Step | memoryview]) -> bool:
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


def line_of(said: bytes) -> bytes:
    """Return the whole line that begins with `#` at the start of what a caller said, or b""."""
    return said[: said.find(b"\n")] if said.startswith(b"#") and b"\n" in said else b""


def _end(sock: _socket.socket, _: str) -> None:
    read_out(sock)
    sock.close()


def read_out(sock: Any) -> bool:
    """Read what has come, up to a limit; return whether the other side has ended."""
    try:
        for _ in range(_CHUNKS_READ_OUT):
            if not sock.recv(_CHUNK, _socket.MSG_DONTWAIT):
                return True
    except BlockingIOError:
        return False
    except OSError:  # reset
        return True
    return False
