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
from gossip.core.wire.reply import End, Failure, Pulled, TableReader
from gossip.net.connection import Connection, Source
from gossip.net.tls.errors import NOT_FROM, OTHER_WAY, REQUIRED, PlainPeer, TlsProblem, TlsReason
from gossip.util.system import call_from, seconds_left, speak_at_once

if TYPE_CHECKING:
    from gossip.net.tls.policy import Tls, Way


_CHUNK = 65_536
_READ, _WRITE = 1, 2  # events of libev
_LAST = -1  # after a pause, what has come counts before the time that is up
_TOO_EARLY = frozenset({errno.EAGAIN, errno.ENOTCONN})
_OURS = {
    errno.EMFILE: "no_descriptors",
    errno.ENFILE: "no_descriptors",
    errno.EADDRNOTAVAIL: "no_local_port",
    errno.ENOBUFS: "no_memory",
    errno.ENOMEM: "no_memory",
}
_THEIRS = {
    errno.ECONNREFUSED: "refused",
    errno.ECONNRESET: "reset",
    errno.EPIPE: "reset",
    errno.EHOSTUNREACH: "unreachable",
    errno.ENETUNREACH: "unreachable",
}
_TLS_ONLY = "it speaks TLS only: start this node with the cluster's secret (--secret FILE), or set tls.mode"
_OTHER_IP = "it is called from {}, and this node's pass isn't for that: `gossipd pass` makes one for both IPs"


def call(
    peer: Address,
    request: bytes,
    enough: bytes,
    limits: PullSettings,
    timeout_s: float,
    source: str | None,
    tls: Tls | None = None,
    *,
    takes_sealed: bool = False,
) -> Pulled | Failure:
    """Say `request` (one line without its newline, b"" for nothing) and return what `peer` answers.

    A fault of the peer never raises an exception. The call comes from the local IP `source`, or from any if
    that is None. It ends early only after a line that begins with `enough`, if that is given.
    """
    deadline = monotonic() + timeout_s
    ways = tls.ways(peer, request, takes_sealed=takes_sealed) if tls is not None else (None,)
    tried: list[Way | None] = []
    for way in ways:
        tried.append(way)
        try:
            connection = _begin(peer, way, request, deadline, source, limits)
        except OSError as error:
            result: Pulled | Failure = failure_of(error)
        else:
            with closing(connection):
                result = _result(
                    connection,
                    TableReader(limits.max_bytes, limits.max_lines, enough),
                    limits.quiet_s,
                    deadline,
                )
        if not isinstance(result, Failure) or result.reason not in OTHER_WAY:
            break
    if tls is not None:  # a peer that is away may use TLS when it comes back
        tls.found(peer, tried, is_answered=isinstance(result, Pulled))
    return result


def connect(
    peer: Address, line: bytes, deadline: float, source: str | None, tls: Tls | None = None
) -> Connection:
    """Connect to one of our nodes in the way that it understands, and say a line; raise OSError."""
    ways = tls.ways(peer) if tls is not None else (None,)
    for way in ways[:-1]:
        try:
            return dial(peer, way, line, deadline, source, PullSettings())
        except TlsProblem as problem:
            if problem.reason not in OTHER_WAY:
                raise
    return dial(peer, ways[-1], line, deadline, source, PullSettings())


def dial(
    peer: Address, way: Way | None, line: bytes, deadline: float, source: str | None, limits: PullSettings
) -> Connection:
    """Connect in plain text or by TLS (`way`), and say a line if there is one; raise OSError."""
    sock = socket.socket(socket.AF_INET6 if peer.is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        _prepare(sock, line, source)
        sock.settimeout(seconds_left(deadline))
        sock.connect((peer.host, peer.port))
        connection = way(sock, peer, deadline) if callable(way) else sock
        if line:
            with suppress(ConnectionError):  # a node that did not wait for the line has answered nevertheless
                connection.sendall(line + b"\n")
        return connection
    except PlainPeer as plain:
        read_away(sock, plain.received, limits, deadline)
        sock.close()
        raise
    except BaseException:
        sock.close()
        raise


def _begin(
    peer: Address, way: Way | None, line: bytes, deadline: float, source: str | None, limits: PullSettings
) -> Source:
    """Do what `dial` does, for a single answer."""
    if callable(way):
        return dial(peer, way, line, deadline, source, limits)
    line = line if way is None else way.line
    sock = _socket.socket(_socket.AF_INET6 if peer.is_ipv6 else _socket.AF_INET, _socket.SOCK_STREAM)
    try:
        _prepare(sock, line, source)
        connection = PlainCall(sock, peer, seconds_left(deadline))
        if line:
            connection.say(line + b"\n")
        return connection if way is None else way.answered_on(connection)
    except BaseException:
        sock.close()
        raise


def _prepare(sock: Any, line: bytes, source: str | None) -> None:
    """Let a socket call from an IP, and say a line at once if there is one."""
    if source is not None:
        try:
            call_from(sock, source)
        except OSError as error:
            raise LostIp(source) from error
    if line:
        speak_at_once(sock)


class LostIp(OSError):
    """This machine has lost the IP that the node calls from. So it reaches nobody, as without a cable."""

    def __init__(self, source: str) -> None:
        super().__init__(errno.ENETUNREACH, f"this machine doesn't have the IP {source} any more")


def read_away(connection: Connection, received: bytes, limits: PullSettings, deadline: float) -> None:
    """Read a classic table to its end: a seed's server stops for good if a caller hangs up first."""
    reader = TableReader(limits.max_bytes, limits.max_lines)
    if reader.feed(received) is None:
        with suppress(OSError):
            _read(connection, reader, limits.quiet_s, deadline)


def _result(connection: Source, reader: TableReader, quiet_s: float, deadline: float) -> Pulled | Failure:
    try:
        end = _read(connection, reader, quiet_s, deadline)
    except OSError as error:
        return failure_of(error, reader.size)
    if end in (End.TIMEOUT, End.RESET) and not reader.has_line:
        return Failure(str(end), reader.size)
    pulled = reader.pulled(end)
    if pulled.data.startswith(REQUIRED):
        return Failure(str(TlsReason.REQUIRED), reader.size, detail=_TLS_ONLY)
    if pulled.data.startswith(NOT_FROM):
        ip = printable(pulled.data.splitlines()[0].removeprefix(NOT_FROM).decode("ascii", "replace"), 45)
        return Failure(str(TlsReason.REJECTED), reader.size, detail=_OTHER_IP.format(ip))
    return pulled


def failure_of(error: OSError, received: int = 0) -> Failure:
    if isinstance(error, TlsProblem):
        is_ours = error.reason is TlsReason.NAME_UNANSWERED
        return Failure(str(error.reason), received, ours=is_ours, detail=error.detail)
    if isinstance(error, TimeoutError):
        return Failure("timeout", received)
    if isinstance(error, LostIp):
        return Failure("unreachable", received, detail=error.strerror)
    if error.errno in _OURS:
        return Failure(_OURS[error.errno], received, ours=True)
    return Failure(_THEIRS.get(error.errno or 0, _name(error)), received)


def _read(connection: Source, reader: TableReader, quiet_s: float, deadline: float) -> End:
    while True:
        left_s = deadline - monotonic()
        if left_s <= 0:
            return End.TIMEOUT
        connection.settimeout(min(left_s, quiet_s) if reader.size else left_s)
        try:
            chunk = connection.recv(_CHUNK)
        except TimeoutError:
            return End.QUIET if reader.size and left_s > quiet_s else End.TIMEOUT
        except ConnectionResetError:
            return End.RESET
        if not chunk:
            return End.CLOSED
        end = reader.feed(chunk)
        if end is not None:
            return end


def _name(error: OSError) -> str:
    return errno.errorcode.get(error.errno or 0, "os_error").lower()


class PlainCall:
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
        self._may_have_come = False
        self._readable: Any = None
        failed = sock.connect_ex((peer.host, peer.port))
        if failed != errno.EINPROGRESS:
            _check(failed)

    def settimeout(self, timeout_s: float, /) -> None:
        """Wait so long from now on, each time."""
        self._timeout_s = timeout_s

    def say(self, line: bytes) -> None:
        """Send a line. It fits into the buffer of a new connection."""
        if self._send(line):
            return
        writable = self._loop.io(self._sock.fileno(), _WRITE)
        try:
            self._wait(writable)
        finally:
            writable.close()
        _check(self._sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_ERROR))
        self._send(line)

    def recv(self, size: int, /) -> bytes:
        """Return what has come, or b"" at the end of the connection; raise OSError."""
        while True:
            if self._may_have_come:
                try:
                    return self._sock.recv(size)
                except BlockingIOError:
                    pass
            if self._readable is None:
                self._readable = self._loop.io(self._sock.fileno(), _READ)
            self._wait(self._readable)
            self._may_have_come = True

    def close(self) -> None:
        if self._readable is not None:
            self._readable.close()
        self._sock.close()

    def _send(self, line: bytes) -> bool:
        """Return False if the connection isn't there yet."""
        try:
            self._sock.send(line)
        except (BrokenPipeError, ConnectionResetError):
            pass  # a node that did not wait for the line has answered nevertheless
        except OSError as error:
            if error.errno in _TOO_EARLY:
                return False
            raise
        return True

    def _wait(self, watcher: Any) -> None:
        waiter = Waiter()
        timer = self._loop.timer(self._timeout_s, priority=_LAST)
        watcher.start(waiter.switch, True)
        timer.start(waiter.switch, False)
        try:
            has_come = waiter.get()
        finally:
            watcher.stop()
            timer.close()
        if not has_come:
            raise TimeoutError("timed out")


def _check(number: int) -> None:
    if number:
        raise OSError(number, os.strerror(number))
