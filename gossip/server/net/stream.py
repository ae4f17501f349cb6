"""Streams: long-lived TCP connections on which both peers send lines at any time.

Each side sends a heartbeat (an empty line) at every tick. A stream that receives nothing for 60 % of
`streams.silent_s` is reported as quiet, and after the full time it is closed, unless the node still awaits an
answer on it. Reading is rate-limited by a byte budget that each tick refills.

A node has about eight streams, mostly idle, and a host may run a hundred nodes, so wake-ups are kept rare:

- All streams of a process share one timer.
- On Linux, SO_RCVLOWAT keeps a heartbeat from waking the process. The next tick reads it instead.
- Under load the timer polls all streams, and their read watchers are stopped. Each update arrives on several
  streams at almost the same time, and waking up costs as much as handling the update.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from time import monotonic
from typing import TYPE_CHECKING, cast

from gevent import get_hub, socket
from gevent.hub import Waiter

from gossip.common.util.system import seconds_left, try_setsockopt
from gossip.core.dissemination.heartbeats import derive_silence_rule
from gossip.core.settings import PullSettings, StreamSettings
from gossip.core.wire.address import Address
from gossip.server.net.client import connect, drain_legacy_table
from gossip.server.net.connection import Connection
from gossip.server.net.tls.errors import TlsError, parse_refusal

if TYPE_CHECKING:
    from gossip.server.net.tls.connection import TlsConnection
    from gossip.server.net.tls.policy import TlsPolicy

# Followed by the reason and no newline: a client that does not know this would take a whole line for consent.
REFUSAL_PREFIX = b"#refused "
_CHUNK = 16_384
_READ = 1  # libev's event masks
_WRITE = 2
_LINE_BYTES_MAX = 1024
_HEARTBEAT = b"\n"
_SHORTEST_LINE = 12  # bytes; fewer than this can only be heartbeats or an incomplete line
_TLS_OVERHEAD_BYTES = 22  # what a TLS record adds to a heartbeat; up to 29 with some ciphers
_LINGER_TICKS = 2  # how long a closed stream waits for the peer to close its side
_QUIET = b"quiet"  # a sentinel, compared by identity, that wakes `run` without data
_LATE_TICKS = 0.05  # grace for a heartbeat that was due just at a tick
_BUSY_LINES_PER_S = 200  # poll above this rate; ordinary membership changes cause fewer lines
_POLL_INTERVAL_S = 0.02


class StreamRefusedError(OSError):
    """The peer has refused a stream. The message is its unverified reason, a code as in `caller_refused`."""


def open_stream(
    peer: Address,
    hello: bytes,
    settings: StreamSettings,
    timeout_s: float,
    source: str | None,
    tls: TlsPolicy | None = None,
) -> PeerStream:
    """Connect to `peer`, send `hello` (one line without its newline), and return the stream.

    Raise OSError unless the peer replies with a protocol message within `timeout_s`. That reply is the first
    data that `PeerStream.run` delivers.
    """
    deadline = monotonic() + timeout_s
    connection = connect(peer, hello, deadline, source, tls)
    try:
        return PeerStream(connection, settings, _read_greeting(connection, deadline))
    except BaseException:
        connection.close()
        raise


def _read_greeting(connection: Connection, deadline: float) -> bytes:
    """Read until one whole line has arrived after the optional `#cluster` line, and return all bytes read.

    Raise OSError if the peer refuses, closes, sends an overlong line, or replies with its legacy table.
    """
    data = b""
    while len(data) <= 2 * _LINE_BYTES_MAX:
        connection.settimeout(seconds_left(deadline))
        chunk = connection.recv(_CHUNK)
        if not chunk:
            if data.startswith(REFUSAL_PREFIX):
                raise StreamRefusedError(data.removeprefix(REFUSAL_PREFIX).decode("ascii", "replace"))
            raise ConnectionResetError("the peer closed the connection")
        data += chunk
        if refusal := parse_refusal(data):
            raise refusal
        payload = data.partition(b"\n")[2] if data.startswith(b"#cluster ") else data
        if payload and not payload.startswith(b"#"):
            drain_legacy_table(connection, data, PullSettings(), deadline)
            raise OSError("the peer replied with its table because the hello arrived too late")
        if b"\n" in payload:
            return data
    raise OSError("the peer's first line is not terminated")


class PeerStream:
    """An open stream. It takes ownership of `connection`; call `run` exactly once, because `run` closes it.

    `received` holds bytes that were already read from the connection. Until `is_verified()` confirms the
    peer's identity, the stream gets only a small read budget.
    """

    def __init__(
        self,
        connection: Connection,
        settings: StreamSettings,
        received: bytes = b"",
        is_verified: Callable[[], bool] = lambda: True,
    ) -> None:
        self._tls = None if isinstance(connection, socket.socket) else cast("TlsConnection", connection)
        self._sock = cast(socket.socket, connection) if self._tls is None else self._tls.sock
        self._sock.settimeout(0.0)  # the ticker and the watchers use the socket too, and must not block
        try_setsockopt(self._sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._partial_line = received  # bytes not yet split into lines
        self._unsent = bytearray()
        self._unsent_max = settings.queue_max_bytes
        self._silence = derive_silence_rule(settings)
        self._ticker = _shared_ticker(self._silence.tick_s)
        self._silent_ticks = 0
        self._is_verified = is_verified
        self._awaits_answer: Callable[[], bool] = lambda: False
        self._verified_bytes_per_tick = round(settings.read_bytes_a_second * self._silence.tick_s)
        self._bytes_left = self._verified_bytes_per_tick
        # All unverified clients together get the budget of one member.
        self._unverified_bytes_per_tick = self._verified_bytes_per_tick // max(1, settings.accepted_max)
        self._is_throttled = False
        self._is_waiting = False  # `run` is waiting for data
        self._is_closed = False
        self._linger_ticks_left = _LINGER_TICKS
        self._arrived = Waiter()
        self._low_water_mark = 1  # the socket's SO_RCVLOWAT
        self._loop = get_hub().loop
        self._readable = self._loop.io(self._sock.fileno(), _READ)
        self._writable = self._loop.io(self._sock.fileno(), _WRITE)

    def send(self, data: bytes) -> bool:
        """Queue whole lines for sending. Never blocks, and does nothing on a closed stream.

        Return False if the queue exceeds `streams.queue_max_bytes`; the caller must then close the stream.
        """
        if self._is_closed:
            return True
        if not self._unsent:
            self._loop.run_callback(self._flush)  # coalesce all lines queued until then into one write
        self._unsent += data if self._tls is None else self._tls.encrypt(data)
        if len(self._unsent) > self._unsent_max:
            self._flush()
        return len(self._unsent) <= self._unsent_max

    def run(
        self,
        on_lines: Callable[[list[bytes]], object],
        on_quiet: Callable[[], object] = lambda: None,
        awaits_answer: Callable[[], bool] = lambda: False,
    ) -> None:
        """Deliver incoming lines to `on_lines` until the stream ends, then release the socket.

        Lines come without newlines, and heartbeats are left out. `on_quiet` is called once per period of
        silence. The stream ends when either side closes it, when it breaks, after `streams.silent_s` without
        a heartbeat once `awaits_answer()` is false, when a heartbeat no longer fits into the send queue, and
        at a line of more than 1,024 bytes.
        """
        self._awaits_answer = awaits_answer
        self._ticker.add(self)
        self._refill_read_budget()
        try:
            if self._is_closed:  # the stream was rejected before it ran
                return
            data: bytes | None = b"" if self._tls is None else self._tls.decrypt(b"")
            while data is not None:
                *lines, self._partial_line = (self._partial_line + data).split(b"\n")
                if (
                    max(map(len, lines), default=0) > _LINE_BYTES_MAX
                    or len(self._partial_line) > _LINE_BYTES_MAX
                ):
                    return
                messages = [line for line in lines if line]
                if messages and not self._is_closed:
                    self._ticker.lines += len(messages)
                    on_lines(messages)
                if self._has_peer_closed():
                    return
                if self._bytes_left <= 0:  # wait for the next tick: one peer must not keep this node busy
                    self._is_throttled = True
                    self._arrived.get()
                    self._arrived.clear()
                if self._linger_ticks_left <= 0:
                    return
                data = self._wait_for_data()
                while data is _QUIET:
                    on_quiet()
                    data = self._wait_for_data()
        except TlsError:  # the bytes buffered along with the first line are not valid TLS
            return
        finally:
            self.close()
            self._ticker.discard(self)
            self._readable.close()
            self._writable.close()
            self._sock.close()

    def _has_peer_closed(self) -> bool:
        """Return whether the peer has sent a TLS close_notify. Always False in plain text."""
        return self._tls is not None and self._tls.has_peer_closed

    def _wait_for_data(self) -> bytes | None:
        """Wait for and return plaintext (possibly empty), `_QUIET`, or None at the end of the stream."""
        if self._partial_line:
            self._set_low_water_mark(1)
        elif self._tls is None:
            self._set_low_water_mark(_SHORTEST_LINE)
        else:
            self._set_low_water_mark(_SHORTEST_LINE + _TLS_OVERHEAD_BYTES)
        self._is_waiting = True
        self.update_read_watcher()
        data: bytes | None = self._arrived.get()
        self._arrived.clear()
        return data

    def update_read_watcher(self) -> None:
        """Stop the read watcher while the ticker polls; otherwise start it if `run` is waiting for data."""
        if self._ticker.is_polling:
            self._readable.stop()
        elif self._is_waiting:
            self._readable.start(self._read)

    def poll(self) -> None:
        """Read available data without blocking, if `run` is waiting for data."""
        if self._is_waiting:
            self._read()

    def _set_low_water_mark(self, size: int) -> None:
        """Wake the process only once `size` bytes are readable; `tick` reads smaller amounts. Linux only."""
        if size != self._low_water_mark and sys.platform == "linux":
            self._low_water_mark = size
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

    def close(self) -> None:
        """Flush what the socket accepts and half-close it. Never blocks; `run` returns within about two
        ticks.

        Until then `run` discards what the peer still sends. Closing a socket with unread data would reset the
        connection, and the peer could lose the last lines.
        """
        if self._is_closed:
            return
        if self._tls is not None:
            self._unsent += self._tls.close_notify()
        self._flush()
        self._is_closed = True
        self._unsent.clear()
        self._writable.stop()
        with suppress(OSError):  # the peer has disconnected
            self._sock.shutdown(socket.SHUT_WR)

    def tick(self) -> bool:
        """Refill the read budget, poll, count silence, and send a heartbeat or end a stream that has timed
        out.

        Return whether the peer has just become quiet; `confirm_quiet` then allows for a slightly late
        heartbeat. Silence is counted in ticks, not seconds, so a pause of this process is not held against
        the peer.
        """
        self._refill_read_budget()
        if self._is_closed:
            self._linger_ticks_left -= 1
        if self._is_throttled:
            self._is_throttled = False
            self._arrived.switch(b"")
        self.poll()
        if self._is_waiting:
            self._silent_ticks += 1
        has_timed_out = self._silent_ticks >= self._silence.closing_ticks and not self._awaits_answer()
        is_over = has_timed_out or self._linger_ticks_left <= 0
        if is_over and self._is_waiting:
            self._wake(None)
        elif not self.send(_HEARTBEAT):
            self.close()
        return self._is_quiet()

    def confirm_quiet(self) -> None:
        """Poll once more, and make `run` call `on_quiet` if nothing has arrived since the last tick."""
        self.poll()
        if self._is_quiet():
            self._wake(_QUIET)

    def _is_quiet(self) -> bool:
        """Return whether the open stream reached the quiet threshold at the latest tick."""
        return self._silent_ticks == self._silence.quiet_ticks and self._is_waiting and not self._is_closed

    def _refill_read_budget(self) -> None:
        """Reset the number of bytes that may be read until the next tick."""
        self._bytes_left = (
            self._verified_bytes_per_tick if self._is_verified() else self._unverified_bytes_per_tick
        )

    def _read(self) -> None:
        """Read available data in the event loop, and wake `run` unless the data is only heartbeats."""
        try:
            size = min(_CHUNK, max(_LINE_BYTES_MAX, self._bytes_left))
            received = self._sock.recv(size)
            data = received if self._tls is None else self._tls.decrypt(received)
            if received and not data:  # part of a TLS record; the rest may be short
                self._set_low_water_mark(1)
        except BlockingIOError:
            return
        except OSError:
            received = b""
        if not received:
            self._wake(None)
            return
        self._silent_ticks = 0
        self._bytes_left -= len(received)  # heartbeats and TLS records without data count, too
        is_only_heartbeat = not self._partial_line and not data.strip(_HEARTBEAT)
        if not is_only_heartbeat or self._bytes_left <= 0 or self._has_peer_closed():
            self._wake(data)

    def _wake(self, data: bytes | None) -> None:
        """Resume `run` with plaintext, with `_QUIET`, or with None for the end of the stream."""
        self._is_waiting = False
        self._readable.stop()
        self._arrived.switch(data)

    def _flush(self) -> None:
        """Write as much queued data as the socket accepts, and the rest when it becomes writable again."""
        try:
            if self._unsent:
                sent = self._sock.send(self._unsent)
                del self._unsent[:sent]
        except BlockingIOError:
            pass
        except OSError:
            self._unsent.clear()  # the connection is broken, as `_read` will notice
        if self._unsent and not self._writable.active:
            self._writable.start(self._flush)
        elif not self._unsent:
            self._writable.stop()


class _Ticker:
    """One timer for all streams of this process that have the same tick interval.

    Streams add to `lines` as they receive. If the count is high at a tick, the ticker starts polling.
    """

    def __init__(self, every_s: float) -> None:
        self._every_s = every_s
        self._timer = get_hub().loop.timer(every_s, repeat=every_s)
        # Placeholders that are never started, so that there is always a timer to close.
        self._recheck_timer = self._poll_timer = get_hub().loop.timer(0)
        self._streams: set[PeerStream] = set()
        self.lines = 0
        self.is_polling = False

    def add(self, stream: PeerStream) -> None:
        if not self._streams:
            self._timer.start(self._tick)
        self._streams.add(stream)

    def discard(self, stream: PeerStream) -> None:
        self._streams.discard(stream)
        if not self._streams:
            self._timer.stop()
            self._set_polling(False)

    def _tick(self) -> None:
        """Choose between polling and read watchers, tick every stream, and recheck quiet ones soon."""
        self._set_polling(self.lines > _BUSY_LINES_PER_S * self._every_s)
        self.lines = 0
        quiet = [stream for stream in list(self._streams) if stream.tick()]
        if quiet:
            self._recheck_timer.close()  # replace it: a libev timer does not reset its delay on restart
            self._recheck_timer = get_hub().loop.timer(_LATE_TICKS * self._every_s)
            self._recheck_timer.start(self._confirm_quiet, quiet)

    def _set_polling(self, is_polling: bool) -> None:
        """Switch all streams between polling on a fast timer and their own read watchers."""
        if is_polling == self.is_polling:
            return
        self.is_polling = is_polling
        self._poll_timer.close()
        if is_polling:
            self._poll_timer = get_hub().loop.timer(_POLL_INTERVAL_S, repeat=_POLL_INTERVAL_S)
            self._poll_timer.start(self._poll_all)
        for stream in self._streams:
            stream.update_read_watcher()

    def _poll_all(self) -> None:
        for stream in list(self._streams):
            stream.poll()

    def _confirm_quiet(self, quiet: list[PeerStream]) -> None:
        for stream in quiet:
            if stream in self._streams:
                stream.confirm_quiet()


_shared_ticker = cache(_Ticker)
