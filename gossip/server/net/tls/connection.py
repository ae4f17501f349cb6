"""A TLS connection over a gevent socket, with the socket methods that the client and the listener use.

OpenSSL works on memory buffers and never sees the descriptor, so all waiting happens here, under a deadline.
"""

import ssl
from contextlib import suppress
from math import inf
from time import monotonic

import gevent
from gevent import socket

from gossip.common.util.system import seconds_left, try_setsockopt
from gossip.server.net.connection import PeerOverloadedError
from gossip.server.net.tls.certificates import (
    Certificate,
    VerifiedCertificate,
    format_utc,
    parse_secret_name,
    verification_error,
)
from gossip.server.net.tls.errors import PlaintextPeerError, TlsError, TlsReason
from gossip.server.net.tls.identity import TlsIdentity, describe_ssl_error

_CHUNK = 16_384  # at worst (all key updates) this takes 5 ms to process
HANDSHAKE_BYTES_MAX = 65_536  # a certificate chain takes a few thousand bytes
_USUAL_READS = 2  # at each end, for a handshake, a request and a short reply
_CERTIFICATE_ALERTS = ("certificate", "unknown ca", "access denied")  # substrings of OpenSSL's alert names
_RECORDS = (0x15, 0x16)  # an alert or a handshake record: the first byte from a TLS peer
# An overloaded listener's reply to a ClientHello: the alerts user_canceled and close_notify (RFC 8446, 6.1).
HANDSHAKE_CANCELED = bytes.fromhex("1503030002015a 15030300020100")


class TlsConnection:
    """One end of a TLS connection. Methods raise TlsError if TLS fails, and other OSErrors as a socket does.

    Call `handshake` first.
    """

    peer_certificate: VerifiedCertificate  # set by `handshake`

    def __init__(self, sock: socket.socket, identity: TlsIdentity, *, is_server: bool) -> None:
        try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = sock  # a new owner of the descriptor replaces this with its own socket object
        self.identity = identity
        self.is_server = is_server
        self._in = ssl.MemoryBIO()
        self._out = ssl.MemoryBIO()
        self._tls = identity.new_endpoint(self._in, self._out, is_server=is_server)
        self._peeked = b""
        self._received = 0
        self._reads = 0
        self.is_aborted = False
        self.has_peer_closed = False  # `decrypt` has seen the peer's close_notify
        self._deadline = inf

    @property
    def certificate(self) -> Certificate:
        """The fields of `peer_certificate`."""
        return self.peer_certificate.parsed

    def settimeout(self, timeout_s: float) -> None:
        """Set one deadline for all later operations together, in seconds from now."""
        self._deadline = monotonic() + timeout_s

    def handshake(self) -> None:
        """Perform the handshake and set `peer_certificate`. Raise TlsError or OSError.

        Which IPs the certificate covers is not checked. A server may still reject our certificate afterwards.
        """
        while True:
            try:
                self._tls.do_handshake()
                self.peer_certificate = self.identity.read_peer(self._tls)
                if self.is_server:
                    self._flush()  # a client instead sends its last flight with its first line
                return
            except ssl.SSLWantReadError:
                self._flush()
            except ssl.SSLError as error:
                raise self._fail(error) from None
            data = self._read_server_hello() if self._received == 0 and not self.is_server else self._fill()
            if not data:
                raise TlsError(TlsReason.HANDSHAKE, "the peer closed the connection during the handshake")
            if self._received > HANDSHAKE_BYTES_MAX:
                raise TlsError(TlsReason.HANDSHAKE, f"over {HANDSHAKE_BYTES_MAX} bytes of handshake")

    def abort(self) -> None:
        """Shut the connection down at once, because the peer's certificate is no longer accepted."""
        self.is_aborted = True
        with suppress(OSError):  # already disconnected
            self.sock.shutdown(socket.SHUT_RDWR)

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return plaintext, or b"" after close_notify. Raise ConnectionResetError if TCP ends without one.

        With the flag MSG_PEEK, the next call returns the same data again.
        """
        received_max = self._received + HANDSHAKE_BYTES_MAX  # four times the largest record with data
        while not self._peeked:
            try:
                self._peeked = self._tls.read(_CHUNK)
                break
            except ssl.SSLWantReadError:
                self._flush()
            except ssl.SSLZeroReturnError:
                break
            except ssl.SSLError as error:
                raise self._fail(error) from None
            if self._received > received_max:
                raise TlsError(TlsReason.HANDSHAKE, f"over {HANDSHAKE_BYTES_MAX} bytes without data")
            if not self._fill() or self.is_aborted:
                raise ConnectionResetError("the connection closed without a TLS close_notify")
        data = self._peeked[:size]
        if not flags & socket.MSG_PEEK:
            self._peeked = self._peeked[size:]
        return data

    def sendall(self, data: bytes | memoryview) -> None:
        """Encrypt and send all of `data`, one record at a time, before the deadline."""
        left = memoryview(data)
        while left:
            try:
                left = left[self._tls.write(left[:_CHUNK]) :]
            except ssl.SSLError as error:
                raise self._fail(error) from None
            self._flush()

    def send_last(self, data: bytes) -> None:
        """Send `data` and close_notify in one write, before the deadline."""
        self.sock.settimeout(seconds_left(self._deadline))
        self.sock.sendall(self.encrypt(data) + self.close_notify())

    def close(self) -> None:
        """Close the socket without sending close_notify."""
        self.sock.close()

    # Non-blocking methods, for an owner (`PeerStream`) that does its own I/O on `sock`.

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send for `data`, preceded by any pending TLS output. Never raises."""
        left = memoryview(data)
        while left:
            try:
                left = left[self._tls.write(left) :]
            except ssl.SSLError:
                break  # the connection has failed, which `decrypt` will report
        return self._out.read()

    def close_notify(self) -> bytes:
        """Return the bytes to send to end the TLS session."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        return self._out.read()

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt received bytes and return the plaintext, if any; raise TlsError if TLS fails.

        OpenSSL stops consuming input at the peer's close_notify. This sets `has_peer_closed`, and later bytes
        are discarded instead of buffered.
        """
        if self.is_aborted:
            raise TlsError(TlsReason.REJECTED, "this node no longer accepts the peer's certificate")
        if self.has_peer_closed:
            return b""
        self._in.write(data)
        parts = [self._peeked]
        self._peeked = b""
        try:
            while part := self._tls.read(_CHUNK):
                parts.append(part)
            self.has_peer_closed = True
        except ssl.SSLZeroReturnError:
            self.has_peer_closed = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise translate_ssl_error(error, self.identity) from None
        return b"".join(parts)

    def _read_server_hello(self) -> bytes:
        """Read and return the first bytes after our ClientHello.

        Raise TlsError if there are none or they are not TLS, and PeerOverloadedError if the peer sheds load.
        """
        data = b""
        with suppress(ConnectionResetError):
            data = self._fill()
        if not data:
            ended = "the peer closed the connection after the ClientHello: it is stopping or lacks TLS"
            raise TlsError(TlsReason.NO_ANSWER, ended)
        if data.startswith(HANDSHAKE_CANCELED):
            raise PeerOverloadedError
        if data[0] not in _RECORDS:
            raise PlaintextPeerError(data)
        return data

    def _fill(self) -> bytes:
        """Read once from the socket into OpenSSL's input, and return the bytes; b"" means that the peer
        closed.
        """
        self._reads += 1
        if self._reads > _USUAL_READS:
            gevent.sleep(0)  # yield: reading may never block, and a peer can prolong the handshake
        self.sock.settimeout(seconds_left(self._deadline))
        data: bytes = self.sock.recv(_CHUNK)
        self._received += len(data)
        self._in.write(data)
        return data

    def _flush(self) -> None:
        """Send OpenSSL's pending output before the deadline."""
        if data := self._out.read():
            self.sock.settimeout(seconds_left(self._deadline))
            self.sock.sendall(data)

    def _fail(self, error: ssl.SSLError) -> TlsError:
        """Try to send OpenSSL's alert, and return the TlsError for the caller to raise."""
        with suppress(OSError):
            self._flush()
        return translate_ssl_error(error, self.identity)


def translate_ssl_error(error: ssl.SSLError, identity: TlsIdentity) -> TlsError:
    """Convert an OpenSSL error, such as a failed verification or the peer's alert, to a TlsError."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return verification_error(error, identity.cas)
    text = describe_ssl_error(error)
    if "alert" in text:
        own = identity.cert
        alert = text.partition("alert ")[2]
        if "unknown ca" in alert and (secret := parse_secret_name(own.issuer)):
            return TlsError(TlsReason.OTHER_SECRET, f"another secret: that node doesn't know {secret.text}")
        description = f"{own.subject}, issued by {own.issuer}, until {format_utc(own.not_after)}"
        is_about_certificate = any(part in alert for part in _CERTIFICATE_ALERTS)
        what = (
            f"does not accept our certificate ({description})"
            if is_about_certificate
            else "refuses the handshake"
        )
        return TlsError(TlsReason.REJECTED, f"it {what}: {alert}")
    if "did not return a certificate" in text:
        return TlsError(
            TlsReason.NO_CERTIFICATE, "the peer presented no certificate; its tls.cert must be set"
        )
    return TlsError(TlsReason.HANDSHAKE, f"the handshake failed: {text}")
