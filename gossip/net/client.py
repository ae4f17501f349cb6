"""One call: connect, say the request if there is one, and read the answer to its end.

Nothing here judges what the answer says. With `tls`, the settings decide whether the node calls a peer over
TLS, in plain text, or first one way and then the other.
"""

from __future__ import annotations

import _socket
import errno
import os
from contextlib import closing, suppress
from time import monotonic
from typing import TYPE_CHECKING, Any

from gevent import get_hub, socket
from gevent.hub import Waiter

from gossip.core.settings import PullSettings
from gossip.core.text import printable
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from gossip.net.connection import Connection, Readable
from gossip.net.tls.errors import (
    FALLBACK_REASONS,
    TLS_REQUIRED_LINE,
    WRONG_SOURCE_PREFIX,
    PlaintextPeerError,
    TlsError,
    TlsReason,
)
from gossip.util.system import bind_source_ip, defer_handshake_ack, seconds_left

if TYPE_CHECKING:
    from gossip.net.tls.policy import TlsPolicy, Transport


_CHUNK = 65_536
_READ, _WRITE = 1, 2  # events of libev
_LOW_PRIORITY = -1  # after a pause, what has come counts before the time that is up
_NOT_CONNECTED_YET = frozenset({errno.EAGAIN, errno.ENOTCONN})
_LOCAL_ERRORS = {
    errno.EMFILE: "no_descriptors",
    errno.ENFILE: "no_descriptors",
    errno.EADDRNOTAVAIL: "no_local_port",
    errno.ENOBUFS: "no_memory",
    errno.ENOMEM: "no_memory",
}
_PEER_ERRORS = {
    errno.ECONNREFUSED: "refused",
    errno.ECONNRESET: "reset",
    errno.EPIPE: "reset",
    errno.EHOSTUNREACH: "unreachable",
    errno.ENETUNREACH: "unreachable",
}
_TLS_ONLY = "it speaks TLS only: start this node with the cluster's secret (--secret FILE), or set tls.mode"
_OTHER_IP = "it is called from {}, and this node's pass isn't for that: `gossipd pass` makes one for both IPs"


def send_request(
    peer: Address,
    request: bytes,
    stop_prefix: bytes,
    limits: PullSettings,
    timeout_s: float,
    source: str | None,
    tls: TlsPolicy | None = None,
    *,
    accepts_sealed: bool = False,
) -> RawReply | RequestFailure:
    """Say `request` (one line without its newline, b"" for nothing) and return what `peer` answers.

    A fault of the peer never raises an exception. The call comes from the local IP `source`, or from any if
    that is None. It ends early only after a line that begins with `enough`, if that is given.
    """
    deadline = monotonic() + timeout_s
    ways = tls.transports_for(peer, request, accepts_sealed=accepts_sealed) if tls is not None else (None,)
    tried: list[Transport | None] = []
    for way in ways:
        tried.append(way)
        try:
            connection = _start_request(peer, way, request, deadline, source, limits)
        except OSError as error:
            result: RawReply | RequestFailure = failure_from_error(error)
        else:
            with closing(connection):
                result = _read_result(
                    connection,
                    ReplyReader(limits.max_bytes, limits.max_lines, stop_prefix),
                    limits.quiet_s,
                    deadline,
                )
        if not isinstance(result, RequestFailure) or result.reason not in FALLBACK_REASONS:
            break
    if tls is not None:  # a peer that is away may use TLS when it comes back
        tls.record_outcome(peer, tried, is_answered=isinstance(result, RawReply))
    return result


def connect(
    peer: Address, line: bytes, deadline: float, source: str | None, tls: TlsPolicy | None = None
) -> Connection:
    """Connect to one of our nodes in the way that it understands, and say a line; raise OSError."""
    ways = tls.transports_for(peer) if tls is not None else (None,)
    for way in ways[:-1]:
        try:
            return connect_via(peer, way, line, deadline, source, PullSettings())
        except TlsError as problem:
            if problem.reason not in FALLBACK_REASONS:
                raise
    return connect_via(peer, ways[-1], line, deadline, source, PullSettings())


def connect_via(
    peer: Address,
    transport: Transport | None,
    line: bytes,
    deadline: float,
    source: str | None,
    limits: PullSettings,
) -> Connection:
    """Connect in plain text or by TLS (`way`), and say a line if there is one; raise OSError."""
    sock = socket.socket(socket.AF_INET6 if peer.is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        _prepare_socket(sock, line, source)
        sock.settimeout(seconds_left(deadline))
        sock.connect((peer.host, peer.port))
        connection = transport(sock, peer, deadline) if callable(transport) else sock
        if line:
            with suppress(ConnectionError):  # a node that did not wait for the line has answered nevertheless
                connection.sendall(line + b"\n")
        return connection
    except PlaintextPeerError as plain:
        drain_legacy_table(sock, plain.received, limits, deadline)
        sock.close()
        raise
    except BaseException:
        sock.close()
        raise


def _start_request(
    peer: Address,
    transport: Transport | None,
    line: bytes,
    deadline: float,
    source: str | None,
    limits: PullSettings,
) -> Readable:
    """Do what `dial` does, for a single answer."""
    if callable(transport):
        return connect_via(peer, transport, line, deadline, source, limits)
    line = line if transport is None else transport.line
    sock = _socket.socket(_socket.AF_INET6 if peer.is_ipv6 else _socket.AF_INET, _socket.SOCK_STREAM)
    try:
        _prepare_socket(sock, line, source)
        connection = PlainConnection(sock, peer, seconds_left(deadline))
        if line:
            connection.send_line(line + b"\n")
        return connection if transport is None else transport.reply_reader(connection)
    except BaseException:
        sock.close()
        raise


def _prepare_socket(sock: Any, line: bytes, source: str | None) -> None:
    """Let a socket call from an IP, and say a line at once if there is one."""
    if source is not None:
        try:
            bind_source_ip(sock, source)
        except OSError as error:
            raise SourceIpLostError(source) from error
    if line:
        defer_handshake_ack(sock)


class SourceIpLostError(OSError):
    """This machine has lost the IP that the node calls from. So it reaches nobody, as without a cable."""

    def __init__(self, source: str) -> None:
        super().__init__(errno.ENETUNREACH, f"this machine doesn't have the IP {source} any more")


def drain_legacy_table(
    connection: Connection, received: bytes, limits: PullSettings, deadline: float
) -> None:
    """Read a classic table to its end: a seed's server stops for good if a caller hangs up first."""
    reader = ReplyReader(limits.max_bytes, limits.max_lines)
    if reader.feed(received) is None:
        with suppress(OSError):
            _read_reply(connection, reader, limits.quiet_s, deadline)


def _read_result(
    connection: Readable, reader: ReplyReader, quiet_s: float, deadline: float
) -> RawReply | RequestFailure:
    try:
        end = _read_reply(connection, reader, quiet_s, deadline)
    except OSError as error:
        return failure_from_error(error, reader.size)
    if end in (ReplyEnd.TIMEOUT, ReplyEnd.RESET) and not reader.has_line:
        return RequestFailure(str(end), reader.size)
    pulled = reader.to_reply(end)
    if pulled.data.startswith(TLS_REQUIRED_LINE):
        return RequestFailure(str(TlsReason.REQUIRED), reader.size, detail=_TLS_ONLY)
    if pulled.data.startswith(WRONG_SOURCE_PREFIX):
        ip = printable(
            pulled.data.splitlines()[0].removeprefix(WRONG_SOURCE_PREFIX).decode("ascii", "replace"), 45
        )
        return RequestFailure(str(TlsReason.REJECTED), reader.size, detail=_OTHER_IP.format(ip))
    return pulled


def failure_from_error(error: OSError, received: int = 0) -> RequestFailure:
    if isinstance(error, TlsError):
        is_ours = error.reason is TlsReason.NAME_UNANSWERED
        return RequestFailure(str(error.reason), received, is_local=is_ours, detail=error.detail)
    if isinstance(error, TimeoutError):
        return RequestFailure("timeout", received)
    if isinstance(error, SourceIpLostError):
        return RequestFailure("unreachable", received, detail=error.strerror)
    if error.errno in _LOCAL_ERRORS:
        return RequestFailure(_LOCAL_ERRORS[error.errno], received, is_local=True)
    return RequestFailure(_PEER_ERRORS.get(error.errno or 0, _errno_name(error)), received)


def _read_reply(connection: Readable, reader: ReplyReader, quiet_s: float, deadline: float) -> ReplyEnd:
    while True:
        left_s = deadline - monotonic()
        if left_s <= 0:
            return ReplyEnd.TIMEOUT
        connection.settimeout(min(left_s, quiet_s) if reader.size else left_s)
        try:
            chunk = connection.recv(_CHUNK)
        except TimeoutError:
            return ReplyEnd.QUIET if reader.size and left_s > quiet_s else ReplyEnd.TIMEOUT
        except ConnectionResetError:
            return ReplyEnd.RESET
        if not chunk:
            return ReplyEnd.CLOSED
        end = reader.feed(chunk)
        if end is not None:
            return end


def _errno_name(error: OSError) -> str:
    return errno.errorcode.get(error.errno or 0, "os_error").lower()


class PlainConnection:
    """A connection in plain text for one call.

    It begins to connect as soon as it is made. What goes wrong on the way is raised by the first wait.
    gevent's sockets would wait twice, and make some objects for each time-out: too much for a node that calls
    all others.
    """

    def __init__(self, sock: _socket.socket, peer: Address, timeout_s: float) -> None:
        sock.setblocking(False)
        self._sock = sock
        self._loop = get_hub().loop
        self._timeout_s = timeout_s
        self._may_be_readable = False
        self._readable: Any = None
        failed = sock.connect_ex((peer.host, peer.port))
        if failed != errno.EINPROGRESS:
            _raise_for_errno(failed)

    def settimeout(self, timeout_s: float, /) -> None:
        """Wait so long from now on, each time."""
        self._timeout_s = timeout_s

    def send_line(self, line: bytes) -> None:
        """Send a line. It fits into the buffer of a new connection."""
        if self._try_send(line):
            return
        writable = self._loop.io(self._sock.fileno(), _WRITE)
        try:
            self._wait(writable)
        finally:
            writable.close()
        _raise_for_errno(self._sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_ERROR))
        self._try_send(line)

    def recv(self, size: int, /) -> bytes:
        """Return what has come, or b"" at the end of the connection; raise OSError."""
        while True:
            if self._may_be_readable:
                try:
                    return self._sock.recv(size)
                except BlockingIOError:
                    pass
            if self._readable is None:
                self._readable = self._loop.io(self._sock.fileno(), _READ)
            self._wait(self._readable)
            self._may_be_readable = True

    def close(self) -> None:
        if self._readable is not None:
            self._readable.close()
        self._sock.close()

    def _try_send(self, line: bytes) -> bool:
        """Return False if the connection isn't there yet."""
        try:
            self._sock.send(line)
        except (BrokenPipeError, ConnectionResetError):
            pass  # a node that did not wait for the line has answered nevertheless
        except OSError as error:
            if error.errno in _NOT_CONNECTED_YET:
                return False
            raise
        return True

    def _wait(self, watcher: Any) -> None:
        waiter = Waiter()
        timer = self._loop.timer(self._timeout_s, priority=_LOW_PRIORITY)
        watcher.start(waiter.switch, True)
        timer.start(waiter.switch, False)
        try:
            has_come = waiter.get()
        finally:
            watcher.stop()
            timer.close()
        if not has_come:
            raise TimeoutError("timed out")


def _raise_for_errno(number: int) -> None:
    if number:
        raise OSError(number, os.strerror(number))
