"""The request client: connect to a peer, send one optional request line, and read the reply to its end.

Replies are not interpreted here. If the node has a `TlsPolicy`, the policy lists the transports to try (TLS,
plain text), and the client falls back to the next one when the peer does not speak the previous one.
"""

import errno
import os
from contextlib import suppress
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from gevent import socket

from gossip.common.util.system import bind_source_ip, defer_handshake_ack, read_round_trip_s, seconds_left
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from gossip.server.net.connection import Connection, PeerOverloadedError
from gossip.server.net.read_only_socket import ReadOnlySocket
from gossip.server.net.tls.errors import (
    FALLBACK_REASONS,
    PlaintextPeerError,
    TlsError,
    TlsReason,
    parse_refusal,
)

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy, Transport


_CHUNK = 65_536
_LAST_READ_S = 0.001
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


def send_request(
    peer: Address,
    request: bytes,
    stop_prefix: bytes,
    limits: PullSettings,
    timeout_s: float,
    source: str | None,
    tls: TlsPolicy | None = None,
) -> RawReply | RequestFailure:
    """Send `request` to `peer` and return the reply, or a failure. Network errors are returned, never raised.

    `request` is one line without its newline; with b"" the peer replies with its legacy table. A non-empty
    `stop_prefix` ends reading after the first line that starts with it. `timeout_s` covers all transports
    together. `source` is the local IP to connect from, or None for any.
    """
    deadline = monotonic() + timeout_s
    transports = tls.transports_for(peer) if tls is not None else (None,)
    for transport in transports:
        result = send_request_via(peer, transport, request, stop_prefix, limits, deadline, source)
        if not isinstance(result, RequestFailure) or result.reason not in FALLBACK_REASONS:
            break
    if tls is not None:  # record failures too: a peer that is down may use TLS when it returns
        tls.record_outcome(peer, transport, is_answered=isinstance(result, RawReply))
    return result


def send_request_via(
    peer: Address,
    transport: Transport | None,
    request: bytes,
    stop_prefix: bytes,
    limits: PullSettings,
    deadline: float,
    source: str | None,
    *,
    needs_round_trip: bool = True,
) -> RawReply | RequestFailure:
    """Like `send_request`, but over one transport (None for plain text) and until a monotonic `deadline`.

    Without `needs_round_trip`, the reply may lack `connect_s`, which takes a twentieth of a plain pull's CPU.
    """
    try:
        connection, connect_s = connect_via(peer, transport, request, deadline, source, limits)
    except OSError as error:
        return failure_from_error(error)
    try:
        reader = ReplyReader(limits.max_bytes, limits.max_lines, stop_prefix)
        return _read_result(connection, reader, limits.quiet_s, deadline, connect_s, needs_round_trip)
    finally:
        connection.close()


def connect(
    peer: Address, line: bytes, deadline: float, source: str | None, tls: TlsPolicy | None = None
) -> Connection:
    """Connect to a native peer, send `line`, and return the open connection. Raise OSError.

    Transports are tried in the order that `tls` gives. `deadline` is a monotonic time.
    """
    transports = tls.transports_for(peer) if tls is not None else (None,)
    for transport in transports[:-1]:
        try:
            return connect_via(peer, transport, line, deadline, source, PullSettings())[0]
        except TlsError as error:
            if error.reason not in FALLBACK_REASONS:
                raise
    return connect_via(peer, transports[-1], line, deadline, source, PullSettings())[0]


def connect_via(
    peer: Address,
    transport: Transport | None,
    line: bytes,
    deadline: float,
    source: str | None,
    limits: PullSettings,
) -> tuple[Connection, float]:
    """Connect over one transport, and send `line`. Return the connection and the TCP handshake's duration.

    Raise OSError. `transport` performs the TLS handshake, and None means plain text. If the peer answers the
    handshake in plain text, its table is drained within `limits` before PlaintextPeerError is raised.

    An empty line is sent only over TLS, where it ends the listener's wait for a line (`tls.hello_wait_s`).
    In plain text the peer may be a legacy peer, which must receive nothing. The result is then a
    `ReadOnlySocket` that may still be connecting, and its first read raises any error. The duration
    is then infinite.
    """
    timeout_s = seconds_left(deadline)
    is_silent = not line and transport is None
    socket_class = ReadOnlySocket if is_silent else socket.socket
    sock = socket_class(socket.AF_INET6 if peer.is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        if source is not None:
            _bind_source(sock, source)
        if is_silent:
            start_connecting(sock, peer)
            return sock, inf
        defer_handshake_ack(sock)  # the first bytes travel with the last packet of the TCP handshake
        sock.settimeout(timeout_s)
        began = monotonic()
        try:
            sock.connect((peer.host, peer.port))
        except TimeoutError:
            if _is_connected(sock):  # a busy process may see its timer before the connection
                raise
            raise ConnectTimeoutError from None
        connect_s = min(monotonic() - began, read_round_trip_s(sock))
        connection = sock if transport is None else transport(sock, peer, deadline)
        with suppress(ConnectionError):  # the peer may have replied and closed without reading the line
            connection.sendall(line + b"\n")
        return connection, connect_s
    except PlaintextPeerError as plain:
        drain_legacy_table(sock, plain.received, limits, deadline)
        sock.close()
        raise
    except BaseException:
        sock.close()
        raise


def start_connecting(sock: socket.socket, peer: Address) -> None:
    """Make `sock` non-blocking, and begin the TCP handshake without waiting for it. Raise OSError."""
    sock.setblocking(False)
    error_number = sock.connect_ex((peer.host, peer.port))
    if error_number not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
        raise OSError(error_number, os.strerror(error_number))


def _is_connected(sock: socket.socket) -> bool:
    """Return whether the TCP handshake has completed."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


class ConnectTimeoutError(TimeoutError):
    """The peer's host did not answer the TCP handshake in time."""


def _bind_source(sock: socket.socket, source: str) -> None:
    """Bind `sock` to the local IP `source`, or raise SourceIpLostError."""
    try:
        bind_source_ip(sock, source)
    except OSError as error:
        raise SourceIpLostError(source) from error


class SourceIpLostError(OSError):
    """The host no longer has the node's source IP. Every peer is unreachable, as if the cable were pulled."""

    def __init__(self, source: str) -> None:
        super().__init__(errno.ENETUNREACH, f"this host no longer has the IP {source}")


def drain_legacy_table(
    connection: Connection, received: bytes, limits: PullSettings, deadline: float
) -> None:
    """Read and discard the rest of a legacy table that began with `received`. Socket errors are ignored.

    Pygossip's server stops permanently if a client disconnects before it has read the whole table.
    """
    reader = ReplyReader(limits.max_bytes, limits.max_lines)
    if reader.feed(received) is None:
        with suppress(OSError):
            _read_reply(connection, reader, limits.quiet_s, deadline)


def _read_result(
    connection: Connection,
    reader: ReplyReader,
    quiet_s: float,
    deadline: float,
    connect_s: float,
    needs_round_trip: bool,
) -> RawReply | RequestFailure:
    """Read a reply and classify the outcome.

    Socket errors, a timeout or reset before the first whole line, and the peer's `#tls` refusals become
    failures. Anything else is returned as a reply, even if it is truncated.
    """
    try:
        end = _read_reply(connection, reader, quiet_s, deadline)
    except OSError as error:
        return failure_from_error(error, reader.size)
    if connect_s == inf and needs_round_trip:  # a `ReadOnlySocket` did not wait for the handshake
        connect_s = read_round_trip_s(connection)
    certificate = getattr(connection, "certificate", None)  # only a `TlsConnection` has one
    reply = reader.to_reply(end, connect_s, None if certificate is None else certificate.binding)
    if refusal := parse_refusal(reply.data):
        return failure_from_error(refusal, reader.size)
    if end in (ReplyEnd.TIMEOUT, ReplyEnd.RESET) and not reader.has_line:
        is_connecting = isinstance(connection, ReadOnlySocket) and not _is_connected(connection)
        is_connect_timeout = is_connecting and end is ReplyEnd.TIMEOUT
        return RequestFailure(str(end), reader.size, is_connect_timeout=is_connect_timeout)
    if getattr(connection, "is_aborted", False):  # its certificate must not renew a binding
        return RequestFailure(str(ReplyEnd.RESET), reader.size)
    return reply


def failure_from_error(error: OSError, received: int = 0) -> RequestFailure:
    """Convert a socket or TLS error to a failure, which is marked as local if the peer is not to blame.

    `received` is the number of bytes read before the error.
    """
    if isinstance(error, TlsError):
        is_local = error.reason is TlsReason.NAME_UNANSWERED
        return RequestFailure(str(error.reason), received, is_local=is_local, detail=error.detail)
    if isinstance(error, PeerOverloadedError):
        return RequestFailure("timeout", received, detail=str(error), is_shed=True)
    if isinstance(error, TimeoutError):
        return RequestFailure("timeout", received, is_connect_timeout=isinstance(error, ConnectTimeoutError))
    if isinstance(error, SourceIpLostError):
        return RequestFailure("unreachable", received, detail=error.strerror)
    if error.errno in _LOCAL_ERRORS:
        return RequestFailure(_LOCAL_ERRORS[error.errno], received, is_local=True)
    errno_name = errno.errorcode.get(error.errno or 0, "os_error").lower()  # such as "eacces"
    return RequestFailure(_PEER_ERRORS.get(error.errno or 0, errno_name), received)


def _read_reply(connection: Connection, reader: ReplyReader, quiet_s: float, deadline: float) -> ReplyEnd:
    """Feed `reader` from `connection` until the reply ends, and return why it ended.

    After the first byte, a pause of `quiet_s` also ends the reply. Errors other than timeouts and resets are
    raised.
    """
    while True:
        left_s = deadline - monotonic()
        if left_s <= 0 and reader.size:
            return ReplyEnd.TIMEOUT
        # Try the first read even after the deadline: the reply may have arrived during a process pause.
        connection.settimeout(min(left_s, quiet_s) if reader.size else max(left_s, _LAST_READ_S))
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
