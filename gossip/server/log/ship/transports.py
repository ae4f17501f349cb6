"""The transports that learn a batch's fate at once or never: `confirm=sent`, UDP and the local syslog socket.

HTTP is in `http_transport`, RELP in `relp_transport`, and TCP with the default confirmation in
`confirmed_stream`.
"""

import errno
from collections.abc import Sequence
from time import monotonic
from typing import Any, Final, assert_never

import gevent
from gevent import socket

from gossip.common.config.sinks import Sink
from gossip.common.util.system import unacknowledged_bytes
from gossip.server.log.ship.delivery import (
    DatagramTooLongError,
    DeliveryError,
    Receipt,
    SinkTransport,
    delivery_deadline,
)
from gossip.server.log.ship.http_transport import HttpTransport
from gossip.server.log.ship.relp_transport import RelpTransport
from gossip.server.log.ship.tcp import closed_error, connect, send, stays_open
from gossip.server.net.outbound import dial
from gossip.server.net.outbound.https import disconnect

_DATAGRAM_MAX_BYTES: Final = 65_507
_DATAGRAMS_IN_A_ROW: Final = 256
_POLL_S: Final = 0.005
_LOOK_UP_EVERY_S: Final = 30.0
_TLS_REFUSAL_S: Final = 2.0  # how long a collector may take to refuse the client's certificate


def create_transport(sink: Sink) -> SinkTransport:
    """Return the transport for a remote sink. A TCP sink is treated as if it had `confirm=sent`."""
    transport = sink.scheme.transport
    assert transport != "local"
    match transport:
        case "http":
            return HttpTransport(sink)
        case "relp":
            return RelpTransport(sink)
        case "unix":
            return UnixTransport(sink)
        case "udp":
            return DatagramTransport(sink)
        case "tcp":
            return StreamTransport(sink)
        case _:
            assert_never(transport)


class _SocketTransport:
    """Base class: a SinkTransport that keeps one socket between batches."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._sock: Any = None
        self._resolve_at = 0.0

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Send an encoded batch within `timeout_s`. Raises OSError."""
        with delivery_deadline(timeout_s):
            self._send(payload)
        return Receipt()

    def close(self) -> None:
        if self._sock is not None:
            disconnect(self._sock)
            self._sock = None

    def _send(self, payload: Sequence[bytes]) -> None:
        raise NotImplementedError

    def _send_each(self, messages: Sequence[bytes]) -> None:
        """Send each message as a datagram; if one is too long for UDP, send none."""
        if max(map(len, messages)) > _DATAGRAM_MAX_BYTES:
            raise DatagramTooLongError
        for number, message in enumerate(messages, 1):
            try:
                self._sock.send(message)
            except OSError as error:
                if error.errno == errno.EMSGSIZE:  # macOS and BSD have lower limits
                    raise DatagramTooLongError from None
                raise
            if number % _DATAGRAMS_IN_A_ROW == 0:
                gevent.sleep(0)  # yield: sending rarely blocks, and there may be 100,000 messages


class StreamTransport(_SocketTransport):
    """Delivers over TCP or TLS with `confirm=sent`: the ACKs of the collector's kernel confirm a batch.

    The kernel also acknowledges the data of a client that TLS then refuses. The first batch on a TLS
    connection therefore counts only if the connection stays open afterwards.
    """

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Send an encoded batch within `timeout_s`, and wait for a possible refusal. Raises OSError."""
        known = self._sock
        receipt = super().deliver(payload, timeout_s)
        if self._sink.is_tls and self._sock is not known:
            self._require_open(_TLS_REFUSAL_S)
        return receipt

    def _send(self, payload: Sequence[bytes]) -> None:
        if self._sock is None or not stays_open(self._sock) or self._has_moved():
            self.close()
            self._sock = connect(self._sink)
            self._resolve_at = monotonic() + _LOOK_UP_EVERY_S
        send(self._sock, b"".join(payload))
        while unacknowledged_bytes(self._sock):
            self._require_open(_POLL_S)
        self._require_open(0.0)

    def _require_open(self, for_s: float) -> None:
        if not stays_open(self._sock, for_s):
            raise closed_error(self._sock)

    def _has_moved(self) -> bool:
        """Resolve the collector's name periodically; return whether the connected address is gone from it."""
        if monotonic() < self._resolve_at:
            return False
        self._resolve_at = monotonic() + _LOOK_UP_EVERY_S
        try:
            found = dial.lookup_addresses(self._sink.host, self._sink.port)
            return self._sock.getpeername()[:2] not in [address[:2] for *_, address in found]
        except DeliveryError:  # the deadline
            raise
        except OSError:  # the connection works without the name server
            return False


class DatagramTransport(_SocketTransport):
    """Delivers over UDP, without any confirmation that messages arrive."""

    _refusals = 0  # selects the address: `localhost` may be ::1 first, with the collector on 127.0.0.1

    def _send(self, payload: Sequence[bytes]) -> None:
        self._refresh_address()
        try:
            self._send_each(payload)
        except ConnectionRefusedError:  # an earlier datagram caused an ICMP error
            self._refusals += 1
            raise

    def _refresh_address(self) -> None:
        """Resolve the collector's name periodically and reconnect, as UDP does not report that it has moved.

        If resolution fails, the old address is kept; without one, raises OSError.
        """
        if self._sock is not None and monotonic() < self._resolve_at:
            return
        try:
            found = dial.lookup_addresses(self._sink.host, self._sink.port, socket.SOCK_DGRAM)
        except OSError:  # including the deadline
            if self._sock is None:
                raise
        else:
            family, kind, protocol, _, address = found[self._refusals % len(found)]
            self.close()
            self._sock = socket.socket(family, kind, protocol)
            self._sock.connect(address)
        self._resolve_at = monotonic() + _LOOK_UP_EVERY_S


class UnixTransport(_SocketTransport):
    """Delivers to a local syslog socket, such as /dev/log. Sending blocks while the daemon is behind."""

    def _send(self, payload: Sequence[bytes]) -> None:
        """Connect for each batch, because a restarted daemon has a new socket at the same path."""
        try:
            if self.connect() == socket.SOCK_DGRAM:
                self._send_each(payload)
            else:  # as in syslog-ng's unix-stream()
                self._sock.sendall(b"".join(message + b"\n" for message in payload))
        finally:
            self.close()

    def connect(self) -> int:
        """Connect to the daemon, and return the type of its socket. Raises OSError."""
        for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            self.close()
            self._sock = socket.socket(socket.AF_UNIX, kind)
            try:
                self._sock.connect(self._sink.target)
                return int(kind)
            except OSError as error:
                if error.errno != errno.EPROTOTYPE:  # which means that the daemon's socket has another type
                    raise
        raise OSError(errno.EPROTOTYPE, "not a syslog socket")
