"""The load tester's clients. Each kind is a function that performs one interaction; a worker calls it in a
loop.

Pulling clients use the node's own request client. They return whether the pull was retried, and raise OSError
or BadReply if it fails. Misbehaving clients expect to be disconnected, and raise OSError only if they cannot
connect.
"""

import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import cycle
from random import Random
from time import monotonic
from typing import TYPE_CHECKING

import gevent
from gevent import socket

from gossip.common.util.system import bind_source_ip, defer_handshake_ack
from gossip.core.detection.congestion import CLOSED_REASONS, draw_shed_pause_s
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.lab.load.replies import EMPTY_DIGEST_PULL, ReplyChecker, next_pull_request
from gossip.lab.load.tally import BadReply, RequestError, Tally
from gossip.server.net.client import send_request, send_request_via, start_connecting
from gossip.server.net.connection import Connection
from gossip.server.net.tls.errors import TlsReason

if TYPE_CHECKING:
    from gossip.lab.load.tls_transport import ClientTls

HTTP_PROBLEM = "speaks HTTP: give the node's gossip port (node.listen), or test HTTP with a tool such as wrk"
_CHUNK = 65_536
_TABLE_MAX = 64 * 1024 * 1024
_SMALL_BUFFER = 2048  # so that the target, not the kernel, has to hold the table
_HOLD_S = 5.0
_SLOW_BYTES = 64
_SLOW_EVERY_S = 0.05
_RUBBISH_PREFIXES = (b"#stream ", b"#pull ", b"")
_RUBBISH_MAX = 4096
_RUBBISH_PAUSE_S = 0.02
_FLOOD_BURST = 20
_FLOOD_PAUSE_S = 0.1
_LINGER_RESET = struct.pack("ii", 1, 0)  # SO_LINGER with a timeout of 0: close() sends a reset


class LoadContext:
    """The state shared by all clients of one process: the target, transport, reply checkers and tally.

    `pull_request` is the `#pull` line that anti-entropy clients send next. `count_clients` returns how many
    clients are at work. Each stands for a member, and the members of a larger cluster pause for longer.
    """

    def __init__(self, target: Address, timeout_s: float, rng: Random, tls: ClientTls | None = None) -> None:
        self.target = target
        self.family = socket.AF_INET6 if target.is_ipv6 else socket.AF_INET
        self.timeout_s = timeout_s
        self.rng = rng
        self.checkers = {kind: ReplyChecker() for kind in PULLING_CLIENTS}
        self.pull_request = EMPTY_DIGEST_PULL
        self.rubbish_prefixes = cycle(_RUBBISH_PREFIXES)  # in turn, so that a short load has every kind
        self.tally = Tally()
        self.count_clients: Callable[[], int] = lambda: 1
        self.transport = tls.make_transport() if tls else None
        self.source_ip = tls.source_ip if tls else None
        self._may_fall_back = tls is not None and tls.is_optional
        # Unlike a node, wait out a pause within a reply, and read a table of any number of lines.
        self._limits = PullSettings(quiet_s=timeout_s, max_bytes=_TABLE_MAX, max_lines=sys.maxsize)

    def request_of(self, kind: str) -> bytes:
        """Return what a pulling client of this kind would pass to `exchange` now."""
        return {"honest": b"", "ask": ASK, "pull": self.pull_request}[kind]

    def exchange(self, request: bytes) -> bytes:
        """Send a request line, or b"" for the legacy table, and return the reply without validating it.

        Raise RequestError unless the target ends its reply properly within `timeout_s`, and BadReply if the
        reply reaches 64 MiB.
        """
        deadline = monotonic() + self.timeout_s
        result = send_request_via(
            self.target,
            self.transport,
            request,
            b"",
            self._limits,
            deadline,
            self.source_ip,
            needs_round_trip=False,
        )
        if isinstance(result, RequestFailure):
            if result.reason == TlsReason.PLAIN_PEER and self._may_fall_back:
                self.transport = None
                return self.exchange(request)
            raise RequestError(result)
        self.tally.received += len(result.data)
        if result.end is ReplyEnd.CLOSED:
            return result.data
        if result.end is ReplyEnd.MAX_BYTES:
            raise BadReply("endless")
        raise RequestError(RequestFailure(str(result.end)))


def speaks_http(target: Address, timeout_s: float) -> bool:
    """Return whether `target` answers HTTP. Call this only after a pull: data can crash a legacy peer."""
    reply = send_request(target, b"HEAD / HTTP/1.0\r\n\r", b"HTTP/", PullSettings(), timeout_s, None)
    return isinstance(reply, RawReply) and reply.data.startswith(b"HTTP/")


# Clients that pull.


def pull_legacy_table(load: LoadContext) -> bool:
    """Pull the legacy table, as a legacy peer does, and validate it. This is the kind `honest`."""
    reply, is_retried = _exchange_with_retries(load, b"")
    _validate_reply(reply, load.checkers["honest"])
    return is_retried


def request_record(load: LoadContext) -> bool:
    """Request the node's own record, as a probe does, and validate it. This is the kind `ask`."""
    reply, is_retried = _exchange_with_retries(load, ASK)
    _validate_reply(reply, load.checkers["ask"])
    return is_retried


def pull_differences(load: LoadContext) -> bool:
    """Run one anti-entropy exchange, as a native peer does every round. This is the kind `pull`."""
    request = load.pull_request
    checker = load.checkers["pull"]
    reply, is_retried = _exchange_with_retries(load, request)
    if _validate_reply(reply, checker) or request == EMPTY_DIGEST_PULL:
        load.pull_request = next_pull_request(request, checker.last_valid)
    return is_retried


def _exchange_with_retries(load: LoadContext, request: bytes) -> tuple[bytes, bool]:
    """Call `load.exchange`, and retry as a member would. Return the reply, and whether it took a retry.

    A TLS connection that was shed or closed unanswered is repeated after a member's pauses. Without TLS, a
    request line is repeated once after a reset. If the line arrives late, the node takes the client for a
    legacy peer, and the line can hit the closing socket. A busy host does that once in 10,000 requests.
    """
    repeats = 0
    while True:
        try:
            return load.exchange(request), repeats > 0
        except RequestError as error:
            failure = error.failure
            pause_s = None
            if failure.is_shed:
                load.tally.shed += 1
                load.tally.last_shed_at = monotonic()
            if load.transport is not None and (failure.is_shed or failure.reason in CLOSED_REASONS):
                pause_s = draw_shed_pause_s(repeats, load.count_clients(), load.rng)
            elif request and failure.reason == ReplyEnd.RESET and not repeats:
                pause_s = 0.0
            if pause_s is None:
                raise
        gevent.sleep(pause_s)
        repeats += 1


def _validate_reply(reply: bytes, checker: ReplyChecker) -> bool:
    """Raise BadReply unless the reply is valid. Return whether it differs from the last valid reply."""
    if reply == checker.last_valid and reply:
        return False
    if problem := checker.find_problem(reply):
        raise BadReply(problem)
    return True


# Clients that misbehave.


def hold_without_reading(load: LoadContext) -> None:
    """Connect, and hold the connection without reading."""
    with _request_table(load):
        gevent.sleep(_HOLD_S)


def read_slowly(load: LoadContext) -> None:
    """Read a few bytes at a time, until EOF, a disconnect or the timeout."""
    until = monotonic() + load.timeout_s
    with _request_table(load) as connection, suppress(OSError):
        while monotonic() < until and (chunk := connection.recv(_SLOW_BYTES)):
            load.tally.received += len(chunk)
            gevent.sleep(_SLOW_EVERY_S)


def send_rubbish(load: LoadContext) -> None:
    """Send random bytes, sometimes behind the prefix of a real request, and read whatever comes back."""
    until = monotonic() + load.timeout_s
    prefix = next(load.rubbish_prefixes)
    with closing(_connect(load, sends_first=True)) as sock, suppress(OSError):
        sock.sendall(prefix + load.rng.randbytes(load.rng.randint(1, _RUBBISH_MAX)) + b"\n")
        sock.shutdown(socket.SHUT_WR)
        while monotonic() < until and (chunk := sock.recv(_CHUNK)):
            load.tally.received += len(chunk)
            gevent.sleep(0)  # an endless answer must not keep the other clients waiting
    gevent.sleep(_RUBBISH_PAUSE_S)


def connect_and_close(load: LoadContext) -> None:
    """Start connecting and close at once, half of the time with a reset. Pause between random bursts."""
    with socket.socket(load.family, socket.SOCK_STREAM) as sock:
        start_connecting(sock, load.target)
        if load.rng.getrandbits(1):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    if load.rng.randrange(_FLOOD_BURST) == 0:
        gevent.sleep(_FLOOD_PAUSE_S)


@contextmanager
def _request_table(load: LoadContext) -> Iterator[Connection]:
    """Yield a connection with a small receive buffer, on which the target sends its table. Raise OSError."""
    with closing(_connect(load, _SMALL_BUFFER)) as sock:
        connection: Connection = sock
        if load.transport is not None:
            connection = load.transport(sock, load.target, monotonic() + load.timeout_s)
            connection.sendall(b"\n")
        yield connection


def _connect(load: LoadContext, receive_buffer: int = 0, *, sends_first: bool = False) -> socket.socket:
    """Return a gevent socket connected to the target, or raise OSError.

    `receive_buffer` sets SO_RCVBUF unless it is 0. With `sends_first`, the end of the TCP handshake is
    deferred until the first data is sent.
    """
    sock = socket.socket(load.family, socket.SOCK_STREAM)
    try:
        if load.source_ip:
            bind_source_ip(sock, load.source_ip)
        if sends_first:
            defer_handshake_ack(sock)
        if receive_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        sock.settimeout(load.timeout_s)
        sock.connect((load.target.host, load.target.port))
    except BaseException:
        sock.close()
        raise
    return sock


# The keys are the kinds that users name in `--mix` and find in reports.
PULLING_CLIENTS: dict[str, Callable[[LoadContext], bool]] = {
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
CLIENT_KINDS: dict[str, Callable[[LoadContext], object]] = {**PULLING_CLIENTS, **MISBEHAVING_CLIENTS}
