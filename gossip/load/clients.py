"""The clients of a load: a function for each kind does once what such a client does again and again.

A client that pulls raises OSError or BadTable when the pull fails. One that misbehaves expects to be cut off,
and raises OSError only if it can't connect.
"""

from __future__ import annotations

import _socket
import errno
import os
import ssl
import struct
import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from random import Random
from ssl import SSLWantReadError
from time import monotonic
from typing import Any, NamedTuple

import gevent
from gevent import socket

from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK
from gossip.load.replies import EMPTY_DIGEST_PULL, ReplyChecker, next_pull_request
from gossip.load.tally import BadReply, Tally
from gossip.net.tls.errors import TLS_REQUIRED_LINE, TlsReason
from gossip.util.system import defer_handshake_ack

_CHUNK = 65_536
_TABLE_MAX = 64 * 1024 * 1024
_READ, _WRITE = 1, 2  # gevent's flags of a watcher
_NONBLOCK = getattr(_socket, "SOCK_NONBLOCK", 0)  # saves a system call where there is one
_STREAM = int(socket.SOCK_STREAM) | _NONBLOCK
_SMALL_BUFFER = 2048  # so that the target, not the kernel, has to hold the table
_HOLD_S = 5.0
_SLOW_BYTES, _SLOW_EVERY_S = 64, 0.05
_REQUESTS = (b"", b"#pull ", b"#stream ")
_RUBBISH_MAX, _RUBBISH_PAUSE_S = 4096, 0.02
_REAP_EVERY_S = 0.1
_FLOOD_BURST, _FLOOD_PAUSE_S = 20, 0.1
_LINGER_RESET = struct.pack("ii", 1, 0)


class Credentials(NamedTuple):
    """What a client shows, a key with its certificate, and which CAs it trusts; both in PEM."""

    key_and_certificate: str
    trusted_cas: str


def _make_tls_context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=credentials.trusted_cas)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:  # only its owner can read it
        file.write(credentials.key_and_certificate)
        file.flush()
        context.load_cert_chain(file.name)
    return context


class LoadContext:
    """What the clients of one load share. `pull` is what those say that pull as our own nodes do."""

    def __init__(
        self, target: Address, timeout_s: float, rng: Random, credentials: Credentials | None = None
    ) -> None:
        self.target = (target.host, target.port)
        self.family = socket.AF_INET6 if target.is_ipv6 else socket.AF_INET
        self.timeout_s = timeout_s
        self.rng = rng
        self.checkers = {kind: ReplyChecker() for kind in PULLING_CLIENTS}
        self.pull_request = EMPTY_DIGEST_PULL
        self.tally = Tally()
        self.open_pulls: dict[_socket.socket, float] = {}  # pulls, with their deadlines, the oldest first
        self._tls = None if credentials is None else _make_tls_context(credentials)
        self._hub = gevent.get_hub()
        self._watchers: dict[int, list[Any]] = {_READ: [], _WRITE: []}  # those that nobody uses now

    def exchange(self, request: bytes) -> bytes | bytearray:
        """Connect, say a line if there is one, and return all that comes; `reap` ends it after `timeout_s`.

        This is a pull without any of gevent's sockets, which cost twice as much CPU time.
        """
        sock = _socket.socket(self.family, _STREAM)
        if not _NONBLOCK:
            sock.setblocking(False)
        if self._tls is not None:
            sock = self._tls.wrap_socket(sock, do_handshake_on_connect=False)  # type: ignore[arg-type]
        self.open_pulls[sock] = deadline = monotonic() + self.timeout_s
        try:
            if request:
                defer_handshake_ack(sock)
            _start_connect(self, sock)
            if request or self._tls is not None:
                self._wait(sock, _WRITE)
            if self._tls is not None:
                self._tls_handshake(sock)
            if request:
                sock.send(request + b"\n")
            answer = self._read(sock)
        except OSError:
            if monotonic() < deadline:
                raise
        finally:
            del self.open_pulls[sock]
            sock.close()
        if monotonic() >= deadline:
            raise TimeoutError
        self.tally.received += len(answer)
        return answer

    def _tls_handshake(self, sock: Any) -> None:
        while True:
            try:
                sock.do_handshake()
                return
            except SSLWantReadError:
                self._wait(sock, _READ)

    def _read(self, sock: _socket.socket) -> bytes | bytearray:
        answer: bytes | bytearray = b""
        while True:
            self._wait(sock, _READ)  # readable means connected, too
            try:
                while chunk := sock.recv(_CHUNK):
                    if not answer:
                        answer = chunk
                    elif len(answer) > _TABLE_MAX:
                        raise BadReply("endless")
                    else:
                        answer = bytearray(answer) if type(answer) is bytes else answer
                        answer += chunk
                return answer
            except (BlockingIOError, SSLWantReadError):
                pass

    def _wait(self, sock: _socket.socket, flag: int) -> None:
        """Wait until a socket can be read or written. To make a watcher each time costs a tenth of a pull."""
        idle = self._watchers[flag]
        watcher = idle.pop() if idle else self._hub.loop.io(sock.fileno(), flag)
        watcher.fd = sock.fileno()
        try:
            self._hub.wait(watcher)
        finally:
            idle.append(watcher)

    def enforce_timeouts(self) -> None:
        """Run for ever, and shut the connections of pulls whose time is up, which wakes their clients."""
        while True:
            gevent.sleep(_REAP_EVERY_S)
            now = monotonic()
            for sock, deadline in list(self.open_pulls.items()):
                if deadline > now:
                    break
                with suppress(OSError):  # fails if not connected, but wakes the client all the same
                    sock.shutdown(socket.SHUT_RDWR)


# Clients that pull.


def pull_legacy_table(load: LoadContext) -> None:
    """Pull the classic table and check that it is complete."""
    _validate_reply(load.exchange(b""), load.checkers["honest"])


def request_record(load: LoadContext) -> None:
    """Ask for the node's word, as our own nodes do to see whether it is alive."""
    _validate_reply(_request_with_retry(load, ASK), load.checkers["ask"])


def pull_differences(load: LoadContext) -> None:
    """Ask for what differs from what this load holds, as our own nodes do every round."""
    request, checker = load.pull_request, load.checkers["pull"]
    if _validate_reply(_request_with_retry(load, request), checker) or request == EMPTY_DIGEST_PULL:
        load.pull_request = next_pull_request(request, checker.last_valid)


def _request_with_retry(load: LoadContext, request: bytes) -> bytes | bytearray:
    """Say a line and return the answer.

    A line that comes just while the node closes, as it had heard nothing, resets the connection. On a busy
    machine that happens once in some ten thousand calls. Nodes call again, and so does this.
    """
    try:
        return load.exchange(request)
    except ConnectionResetError:
        return load.exchange(request)


def _validate_reply(answer: bytes | bytearray, checker: ReplyChecker) -> bool:
    """Tell whether an answer differs from the last one; raise BadTable if it isn't complete."""
    if answer == checker.last_valid and answer:
        return False
    if problem := checker.find_problem(bytes(answer)):
        raise BadReply(TlsReason.REQUIRED if answer.startswith(TLS_REQUIRED_LINE) else problem)
    return True


# Clients that misbehave.


def hold_without_reading(load: LoadContext) -> None:
    """Connect, and hold the connection without reading."""
    with closing(_connect(load, _SMALL_BUFFER)):
        gevent.sleep(_HOLD_S)


def read_slowly(load: LoadContext) -> None:
    """Read a few bytes at a time, until the table or the target's patience ends."""
    until = monotonic() + load.timeout_s
    with closing(_connect(load, _SMALL_BUFFER)) as sock, suppress(OSError):
        while monotonic() < until and (chunk := sock.recv(_SLOW_BYTES)):
            load.tally.received += len(chunk)
            gevent.sleep(_SLOW_EVERY_S)


def send_rubbish(load: LoadContext) -> None:
    """Say random bytes first, some as if they were a request, then read whatever comes."""
    until = monotonic() + load.timeout_s
    begin = load.rng.choice(_REQUESTS)
    with closing(_connect(load, speaks_first=True)) as sock, suppress(OSError):
        sock.sendall(begin + load.rng.randbytes(load.rng.randint(1, _RUBBISH_MAX)) + b"\n")
        sock.shutdown(socket.SHUT_WR)
        while monotonic() < until and (chunk := sock.recv(_CHUNK)):
            load.tally.received += len(chunk)
            gevent.sleep(0)  # an endless answer must not keep the other clients waiting
    gevent.sleep(_RUBBISH_PAUSE_S)


def connect_and_close(load: LoadContext) -> None:
    """Connect and close at once, every other time with a reset. Bursts have random lengths."""
    with closing(_socket.socket(load.family, socket.SOCK_STREAM)) as sock:
        sock.setblocking(False)
        _start_connect(load, sock)
        if load.rng.getrandbits(1):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    if load.rng.randrange(_FLOOD_BURST) == 0:
        gevent.sleep(_FLOOD_PAUSE_S)


def _start_connect(load: LoadContext, sock: _socket.socket) -> None:
    """Start connecting, and don't wait for it."""
    failed = sock.connect_ex(load.target)
    if failed not in (0, errno.EINPROGRESS):
        raise OSError(failed, os.strerror(failed))


def _connect(load: LoadContext, receive_buffer: int = 0, *, speaks_first: bool = False) -> socket.socket:
    sock = socket.socket(load.family, socket.SOCK_STREAM)
    try:
        if speaks_first:
            defer_handshake_ack(sock)
        if receive_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        sock.settimeout(load.timeout_s)
        sock.connect(load.target)
    except BaseException:
        sock.close()
        raise
    return sock


PULLING_CLIENTS: dict[str, Callable[[LoadContext], None]] = {
    "honest": pull_legacy_table,
    "ask": request_record,
    "pull": pull_differences,
}
MISBEHAVING_CLIENTS = {
    "never_read": hold_without_reading,
    "slow": read_slowly,
    "rubbish": send_rubbish,
    "flood": connect_and_close,
}
CLIENT_KINDS = PULLING_CLIENTS | MISBEHAVING_CLIENTS
