"""The listener of a node with TLS, which tells protocols apart by a client's first bytes.

A TLS client starts with 0x16, a handshake record. A plaintext client sends a `#` line or waits for the table.
`admission.py` decides when a handshake may begin.
"""

from contextlib import suppress
from time import monotonic
from typing import Any

from gevent import socket

from gossip.common.util.system import has_peer_closed
from gossip.core.wire.messages import MAX_REQUEST_BYTES
from gossip.server.net.lingering import discard_input
from gossip.server.net.listener import (
    FIRST_FLIGHT_BYTES,
    Listener,
    client_ip,
    parse_request_line,
    peek,
    take_over,
)
from gossip.server.net.tls.admission import HandshakeAdmission, OverloadError
from gossip.server.net.tls.connection import HANDSHAKE_CANCELED, TlsConnection
from gossip.server.net.tls.errors import TLS_REQUIRED_LINE, TlsError, TlsReason
from gossip.server.net.tls.policy import TlsPolicy

_HANDSHAKE = b"\x16"


class TlsListener(Listener):
    """Serve the gossip port over TLS. With `tls.mode = "prefer"`, serve plaintext clients too.

    The arguments after `tls` are those of `Listener`.
    """

    def __init__(self, tls: TlsPolicy, *listener_args: Any) -> None:
        super().__init__(*listener_args)
        self._tls = tls
        # A client's own timeout is already running. On a starved host, most of it passes before the client is
        # accepted and after it is admitted or shed, and a late answer looks like a death.
        self._admission = HandshakeAdmission(max_wait_s=tls.settings.handshake_timeout_s / 6)

    def do_handle(self, sock: socket.socket, address: tuple[Any, ...]) -> None:
        """Drop a TLS client that has given up, or let gevent spawn the handler. Runs in the event loop.

        After a pause, the backlog is full of such clients, and each would delay the others in the queue.
        """
        if _is_abandoned_handshake(sock):
            sock.close()
        else:
            super().do_handle(sock, address)

    def handle(self, sock: socket.socket, address: tuple[Any, ...]) -> None:
        """Detect the client's protocol and serve it, or reject the client and log the reason."""
        host = client_ip(address)
        settings = self._tls.settings
        may_be_plain = settings.mode == "prefer"
        wait_s = settings.hello_wait_s if may_be_plain else settings.handshake_timeout_s
        with suppress(OSError):  # the client has disconnected, or was too slow
            with self._slot():
                first = peek(sock, wait_s)
            received = first or b""
            if received.startswith(_HANDSHAKE):
                with self._slot():
                    connection = self._handshake(sock, host)
                    must_linger = connection is not None and self._answer_over_tls(connection, host)
                if must_linger:
                    self.linger(take_over(sock))
            elif may_be_plain:
                self._answer(sock, host, received)
            elif first != b"":  # a port check connects and closes
                self._tls.log_refusal(host, _plaintext_client_error(first, wait_s))
                _send_and_shut_down(sock, TLS_REQUIRED_LINE)

    def _handshake(self, sock: socket.socket, host: str) -> TlsConnection | None:
        """Wait for admission and perform the handshake. Return None if the client left or was rejected."""
        timeout_s = self._tls.settings.handshake_timeout_s
        try:
            with self._admission.admit(host):
                if has_peer_closed(sock):  # the client gave up while it was queued
                    return None
                connection = self._tls.server_handshake(sock, host, monotonic() + timeout_s)
        except TlsError as error:
            self._tls.log_refusal(host, error)
            _send_and_shut_down(sock, HANDSHAKE_CANCELED if isinstance(error, OverloadError) else b"")
            return None
        self._admission.trust(host)
        return connection

    def _answer_over_tls(self, connection: TlsConnection, host: str) -> bool:
        """Wait up to `tls.hello_wait_s` for a request line, then send the reply or hand over the stream.

        Return whether the connection must linger. Raise OSError.
        """
        connection.settimeout(self._tls.settings.hello_wait_s)
        received = b""
        with suppress(TimeoutError):
            received = connection.recv(MAX_REQUEST_BYTES, socket.MSG_PEEK)
        request = parse_request_line(received)
        if request:
            connection.recv(len(request) + 1)
        reply = self._handle_request(host, request)
        if reply is None:
            deadline = monotonic() + self._timeout_s
            certificate_ips = self._tls.certificate_hosts.hosts_of(connection.certificate, deadline, host)
            connection.sock = take_over(connection.sock)
            self._on_stream(connection, host, request, certificate_ips)
            return False
        if isinstance(reply, bytes) and len(reply) <= FIRST_FLIGHT_BYTES:  # one write, and one wake-up
            connection.settimeout(self._timeout_s)
            connection.send_last(reply)
            return received != request + b"\n"  # a client sends nothing after its request line
        is_complete = self._send(connection, reply)
        if is_complete:
            connection.send_last(b"")
        return is_complete


def _is_abandoned_handshake(sock: socket.socket) -> bool:
    """Return whether a client has begun a handshake and then closed. This never blocks."""
    try:
        return has_peer_closed(sock) and (peek(sock, 0.0) or b"").startswith(_HANDSHAKE)
    except OSError:  # reset
        return True


def _plaintext_client_error(first: bytes | None, waited_s: float) -> TlsError:
    """Return the error for a client without TLS. `first` is its data: None if it stays silent."""
    if first and not first.startswith(b"#"):  # an HTTP health check, for example
        return TlsError(TlsReason.HANDSHAKE, "it sent neither a ClientHello nor a gossip request")
    what = "it sent a gossip request" if first else f"it sent nothing for {waited_s:g} s"
    detail = (
        f"{what}, so it speaks plain text: start it with the same secret (--secret FILE), or set its tls.mode"
    )
    return TlsError(TlsReason.PLAIN_CLIENT, detail)


def _send_and_shut_down(sock: socket.socket, text: bytes) -> None:
    """Send `text`, half-close, and discard input so that no reset destroys the text or an earlier alert.

    Errors are ignored. The text must fit into the send buffer of a new connection.
    """
    with suppress(OSError):
        sock.settimeout(0.0)
        if text:
            sock.sendall(text)
        sock.shutdown(socket.SHUT_WR)
        discard_input(sock)
