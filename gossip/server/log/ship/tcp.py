"""The steps of a TCP or TLS connection to a collector.

In TLS 1.3, the client's handshake ends before the server has judged the client's certificate. A refusal
therefore arrives later, as an alert. Every function here that reads raises such an alert as an SSLError.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from time import monotonic
from typing import Any, Final

from gevent import socket, ssl
from gevent.socket import wait_read, wait_write

from gossip.common.config.sink_advice import change_tls, format_url
from gossip.common.config.sinks import Sink
from gossip.common.util.system import try_setsockopt
from gossip.core.text import describe_error
from gossip.server.log.ship.delivery import (
    DeliveryError,
    DeliveryTimeoutError,
    advise_certificate,
    tls_options,
)
from gossip.server.net.outbound import dial
from gossip.server.net.outbound.https import start_tls

PROMPT_S: Final = 0.5  # a collector accepts, refuses or closes a connection within this time
_READ_BYTES: Final = 65_536
_TCP_CLOSE_S: Final = 0.2  # twice this still counts as a prompt close
_ANONYMOUS_TLS_HINT: Final = "if it uses anonymous TLS, give it a certificate as in the sample rsyslog.conf"
RESET_HINT: Final = (
    "if it always closes with a reset, set confirm=sent without confirm_s, or in Fluentd linger_timeout 1"
)


class Ending(Enum):
    """How a collector has answered a half-close."""

    CLEAN = auto()
    RESET = auto()  # close_notify and then a reset, which may or may not mean that events were left unread


def connect(sink: Sink) -> Any:
    """Return a TCP socket connected to a sink; with TLS, the certificate is verified. Raises OSError."""
    sock = dial.open_socket(sink.host, sink.port)
    try:
        return start_tls(sock, sink.host, tls_options(sink)) if sink.is_tls else sock
    except DeliveryTimeoutError:
        hint = f"if the port does not use TLS, use {format_url(change_tls(sink, is_tls=False))}"
        raise DeliveryError("no answer to the TLS handshake", hint=hint) from None
    except OSError as error:
        if isinstance(error, ConnectionError | ssl.SSLEOFError | ssl.SSLZeroReturnError):
            hint = "the collector may be full or restarting"
        elif "ALERT_HANDSHAKE_FAILURE" in (getattr(error, "reason", None) or ""):
            hint = f"if the collector requires a client certificate, {advise_certificate(sink)}"  # TLS 1.2
        else:
            raise
        reason = f"{describe_error(error)}; {hint}; {_ANONYMOUS_TLS_HINT}"
        raise ConnectionResetError(errno.EPROTO, reason) from error  # `confirmed_stream` tests for this type


def read_certificate(sock: Any) -> bytes:
    """Return the collector's certificate, or nothing without TLS. Raises OSError after a reset."""
    if not isinstance(sock, ssl.SSLSocket):
        return b""
    with _explain_reset(sock):
        return sock.getpeercert(binary_form=True) or b""


def closed_error(
    sock: Any, reason: str = "the collector closed the connection", hint: str = ""
) -> DeliveryError:
    """Return the error for a connection that the collector closed. Some refuse a certificate just so."""
    tls_hint = "check that it accepts this node's certificate" if isinstance(sock, ssl.SSLSocket) else ""
    return DeliveryError(reason, hint="; ".join(filter(None, (tls_hint, hint))))


@contextmanager
def _explain_reset(sock: Any, hint: str = "") -> Iterator[None]:
    """Replace the error of a broken connection by the collector's TLS alert, or else by `closed_error`."""
    try:
        yield
    except OSError as error:
        if not isinstance(error, ConnectionError | ssl.SSLEOFError) and error.errno != errno.ENOTCONN:
            raise
        _is_open(sock)
        raise closed_error(sock, hint=hint) from error


def send(sock: Any, data: bytes) -> None:
    """Write all of `data`. Raises OSError."""
    with _explain_reset(sock):
        sock.sendall(data)


def receive(sock: Any) -> bytes:
    """Wait for bytes from the collector. Raises OSError, also if the connection ends."""
    with _explain_reset(sock):
        data: bytes = sock.recv(_READ_BYTES)
    if not data:
        raise closed_error(sock)
    return data


def stays_open(sock: Any, seconds: float = 0.0) -> bool:
    """Return whether the collector keeps the connection open for `seconds`. Discards what it sends."""
    deadline = monotonic() + seconds
    while _is_open(sock):
        if (left_s := deadline - monotonic()) <= 0:
            return True
        with suppress(TimeoutError):
            wait_read(sock.fileno(), left_s)
    return False


def wait_for_refusal(sock: Any) -> None:
    """Raise OSError if the collector promptly ends a new connection, as when it refuses a certificate."""
    if not stays_open(sock, PROMPT_S):
        raise closed_error(sock)


def _is_open(sock: Any) -> bool:
    """Read once without blocking. Unlike `dial.is_open`, raise a TLS alert."""
    try:
        return not _is_at_end(sock)
    except OSError as error:
        if "_ALERT_" in (getattr(error, "reason", None) or ""):
            raise
        return False


def shutdown_and_drain(sock: Any, *, may_reset: bool = False) -> Ending:
    """Half-close a connection, then read until the peer closes it.

    A reset raises OSError. With `may_reset`, one that follows the answer to our close_notify is returned
    instead, for the caller to judge.
    """
    with _explain_reset(sock, RESET_HINT):
        # A session ticket or close_notify must not end a wait. macOS refuses options on a closed connection.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, _READ_BYTES)
        is_answer_due = isinstance(sock, ssl.SSLSocket) and _send_close_notify(sock)
        # Through the base class, because an SSLSocket would stop decrypting, and so miss an alert.
        socket.socket.shutdown(sock, socket.SHUT_WR)
        if may_reset and is_answer_due and _drain_to_close_notify(sock):
            try:
                _wait_for_tcp_close(sock)
            except ConnectionError:
                return Ending.RESET
            return Ending.CLEAN
        _wait_for_tcp_close(sock)
        while not _is_at_end(sock):
            _wait_for_tcp_close(sock)
        _wait_for_tcp_close(sock)  # a reset may follow close_notify, but a collector need not close at all
    return Ending.CLEAN


def _drain_to_close_notify(sock: Any) -> bool:
    """Read until close_notify, or return False if TCP ends cleanly without one. Raises OSError after a reset.

    TLS reads only while bytes are waiting. At the end of TCP it would try to send an alert, and that write
    would consume the error of a reset that followed the end, which `_wait_for_tcp_close` must see.
    """
    sock.suppress_ragged_eofs = False
    sock.settimeout(0.0)
    try:
        while True:
            with suppress(TimeoutError):
                wait_read(sock.fileno(), _TCP_CLOSE_S)
            with suppress(BlockingIOError, ssl.SSLWantReadError):
                if not socket.socket.recv(sock, 1, socket.MSG_PEEK):
                    return False
                if not sock.recv(_READ_BYTES):
                    return True
    except ssl.SSLZeroReturnError:
        return True
    finally:
        sock.suppress_ragged_eofs = True
        sock.settimeout(None)


def _wait_for_tcp_close(sock: Any) -> None:
    """Wait briefly until the peer closes the connection or sends a full buffer. Raises OSError after a reset.

    A reset is the only sign that a collector has closed with unread events, as rsyslog does when it refuses
    a certificate. Reading is not enough: a reset that follows close_notify or the end of TCP leaves an
    ordinary end of file, and shows only in the socket's error.
    """
    with suppress(TimeoutError):
        wait_read(sock.fileno(), _TCP_CLOSE_S)  # always yields, so a flood does not block the hub
    if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))


def _is_at_end(sock: Any) -> bool:
    """Read once without blocking, and return whether the peer has ended its data. Raises OSError."""
    sock.settimeout(0.0)
    try:
        return not sock.recv(_READ_BYTES)
    except BlockingIOError, ssl.SSLWantReadError:
        return False
    finally:
        sock.settimeout(None)


def _send_close_notify(sock: Any) -> bool:
    """End TLS in this direction only, and return whether the peer has yet to end its own.

    Does not wait for the peer's close_notify, because the caller must half-close next.
    """
    if hasattr(socket, "TCP_CORK"):
        # Send close_notify together with the half-close. Otherwise a quick collector answers and resets
        # between the two, which looks as if it had closed first, and the events are sent again.
        try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    sock.settimeout(0.0)
    try:
        while True:
            try:
                sock.unwrap()
                return False
            except ssl.SSLWantReadError:
                return True
            except ssl.SSLWantWriteError:  # the collector is slow to read
                wait_write(sock.fileno())
    finally:
        sock.settimeout(None)
