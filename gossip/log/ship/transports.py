"""Send a batch to a collector over TCP, UDP or HTTP, and find out whether it was accepted.

`deliver` returns once the collector has accepted the batch. It raises DeliveryError if the collector was
reached but did not accept it, and another OSError if it could not be reached. The caller sets the deadline,
and calls `close` after a failure.

A plain TCP stream has no application-level acknowledgement, so a half-close serves as one. After each batch
the transport shuts down its side, and the collector closes its own once it has read everything. The collector
must then accept a new connection, which the next batch uses. A collector that was killed or stopped in
between resets the connection or does not respond, and the batch is sent again.
"""

from __future__ import annotations

import errno
import gzip
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, RemoteDisconnected
from time import monotonic, time
from typing import Any, Final

import gevent
from gevent import Timeout, socket, ssl
from gevent.socket import wait_write

from gossip.config.sinks import Sink
from gossip.net import resolver
from gossip.net.bounded_response import BoundedResponse
from gossip.net.https import parse_retry_after, start_tls, system_tls_context
from gossip.util.paths import expand_path
from gossip.util.system import try_setsockopt, unacknowledged_bytes
from gossip.util.text_file import UnreadableError, read_pem, read_text

REFUSAL_STATUSES: Final = frozenset({400, 413, 422})  # caused by the events; other statuses are retried
_BROKEN: Final = (ConnectionError, ssl.SSLError)
_REASON_MAX_CHARS: Final = 200
_RESPONSE_MAX_BYTES: Final = 65_536
_DATAGRAM_MAX_BYTES: Final = 65_507
_DATAGRAMS_IN_A_ROW: Final = 256
_SECRET_MAX_BYTES: Final = 65_536
# Accepts the bare header value, or curl's form: -H "Authorization: Bearer abc"
_HEADER: Final = re.compile(r"""(?:-H\s*)?(["']?)(?:authorization\s*:\s*)?([ -~]+)\1""", re.IGNORECASE)
_SECRETS: Final = re.compile(r"[^\s=&]{8,}")
_POLL_S: Final = 0.005
_LOOK_UP_EVERY_S: Final = 30.0
_RETRY_AFTER_MAX_S: Final = 3600.0
_CONNECT_S: Final = 3.0  # then the host's next address is tried


class DeliveryError(OSError):
    """The collector did not accept the batch, or the outcome is unknown. A retry may succeed."""

    retry_after_s = 0.0  # from the Retry-After header
    status = 0  # the HTTP status, or 0 if there was no response


class DeliveryTimeoutError(DeliveryError):
    """The collector took too long. It may have stored the batch, or may still be processing it."""

    status = 408


class DatagramTooLongError(DeliveryError):
    """An event in the batch does not fit into a UDP datagram."""

    status = 413


class SinkTransport:
    """Base class: delivers batches to one collector, reusing the connection between batches."""

    _sock: Any = None

    def __init__(self, sink: Sink) -> None:
        self._sink = sink

    def deliver(self, payload: Sequence[bytes]) -> None:
        """Send an encoded batch and return once it is accepted. Raises OSError."""
        raise NotImplementedError

    def close(self) -> None:
        if self._sock is not None:
            self._sock.close()
            self._sock = None

    def _connected(self) -> Any:
        """Return the open connection, reconnecting if there is none or the collector has closed it."""
        if self._sock is None or not is_open(self._sock):
            self.close()
            self._sock = connect(self._sink)
        return self._sock


class StreamTransport(SinkTransport):
    """Delivers over TCP or TLS, for `tcp`, `syslog+tcp` and `syslog+tls` sinks."""

    def deliver(self, payload: Sequence[bytes]) -> None:
        """Send a batch and wait for the half-close handshake, or with `confirm=sent` only for TCP's ACKs."""
        sock = self._connected()
        sock.sendall(b"".join(payload))
        if self._sink.option("confirm") == "sent":
            while unacknowledged_bytes(sock):  # ACKs come from the collector's kernel, not its process
                gevent.sleep(_POLL_S)
            if not is_open(sock):
                raise DeliveryError(errno.ECONNRESET, "the collector closed the connection")
            return
        shutdown_and_drain(sock)
        following = connect(self._sink)  # proves that the collector is still running
        is_whole = not unacknowledged_bytes(sock) and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self.close()
        self._sock = following
        if not is_whole:
            raise DeliveryError(
                errno.ECONNRESET, "the collector closed the connection before it had everything"
            )


class DatagramTransport(SinkTransport):
    """Delivers over UDP, without any confirmation that messages arrive."""

    _resolve_at = 0.0

    def deliver(self, payload: Sequence[bytes]) -> None:
        """Send each message as a datagram; if one is too long, send none and raise DatagramTooLongError."""
        if max(map(len, payload)) > _DATAGRAM_MAX_BYTES:
            raise DatagramTooLongError(errno.EMSGSIZE, "too long for a datagram")
        self._refresh_address()
        for number, message in enumerate(payload, 1):
            self._sock.send(message)
            if number % _DATAGRAMS_IN_A_ROW == 0:
                gevent.sleep(0)  # yield: sending never blocks, and there may be 100,000 messages

    def _refresh_address(self) -> None:
        """Resolve the collector's name periodically and reconnect, as UDP does not report that it has moved.

        If resolution fails, the old address is kept; without one, raises OSError.
        """
        if self._sock is not None and monotonic() < self._resolve_at:
            return
        try:
            family, kind, protocol, _, address = addresses(self._sink, socket.SOCK_DGRAM)[0]
        except OSError:  # including the deadline
            if self._sock is None:
                raise
        else:
            self.close()
            self._sock = socket.socket(family, kind, protocol)
            self._sock.connect(address)
        self._resolve_at = monotonic() + _LOOK_UP_EVERY_S


class HttpTransport(SinkTransport):
    """Delivers by HTTP or HTTPS POST; a 2xx status acknowledges a batch.

    The standard library's client writes the request and parses the response. It is given a gevent socket, so
    it works without monkey patching.
    """

    def __init__(self, sink: Sink) -> None:
        super().__init__(sink)
        is_loki = sink.kind.startswith("loki")
        content_type = "application/json" if is_loki else sink.option("type", "application/x-ndjson")
        self._headers = {"Content-Type": content_type, "User-Agent": "gossipd"}
        given = (header.partition(":") for header in sink.option_values("header"))
        self._headers |= {name: value.strip() for name, _, value in given}
        self._is_gzipped = is_loki or sink.option("gzip", "yes") == "yes"
        if self._is_gzipped:
            self._headers["Content-Encoding"] = "gzip"

    def deliver(self, payload: Sequence[bytes]) -> None:
        """Post a batch; raise DeliveryError unless the status is 2xx. After a 415, retry without gzip."""
        headers = self._all_headers()
        body = b"".join(payload)
        if self._is_gzipped and "Content-Encoding" not in headers:
            body = gzip.decompress(body)
        response, text = self._post(body, headers)
        if not response.isclosed() or response.will_close:
            self.close()
        if 200 <= response.status < 300:
            return
        if response.status == HTTPStatus.UNSUPPORTED_MEDIA_TYPE and self._headers.pop("Content-Encoding", ""):
            self.deliver(payload)
            return
        detail = _response_detail(response, text)
        for secret in _SECRETS.findall(
            f"{self._sink.target.partition('?')[2]} {headers.get('Authorization')}"
        ):
            detail = detail.replace(secret, "…")  # some collectors echo the credential that they reject
        status = f"{response.status} {response.reason[:_REASON_MAX_CHARS]}"
        reason = status + (f": {detail[:_REASON_MAX_CHARS]}" if detail else "")
        failure = DeliveryError(errno.EPROTO, reason)
        failure.status = response.status
        failure.retry_after_s = retry_after_s(response.getheader("Retry-After", ""), time())
        raise failure

    def _post(self, body: bytes, headers: Mapping[str, str]) -> tuple[HTTPResponse, bytes]:
        """Send one request; return the response and the start of its body. Raises OSError."""
        client = HTTPConnection(self._sink.host, self._sink.port)
        client.default_port = 443 if self._sink.is_tls else 80  # omitted from the Host header
        client.response_class = BoundedResponse
        client.sock = self._connected()
        try:
            with suppress(*_BROKEN):  # some collectors respond and close before reading the whole body
                client.request("POST", self._sink.target, body, headers)
            response = client.getresponse()
            return response, response.read(_RESPONSE_MAX_BYTES)
        except RemoteDisconnected:
            raise DeliveryError(
                errno.ECONNRESET, "the collector closed the connection without an answer"
            ) from None
        except (HTTPException, ValueError) as error:  # ValueError: a chunk has a negative size
            reason = str(error) or type(error).__name__
            raise DeliveryError(
                errno.EPROTO, f"the answer is not HTTP: {reason[:_REASON_MAX_CHARS]}"
            ) from None
        except _BROKEN as error:
            raise DeliveryError(error.errno, error.strerror) from None

    def _all_headers(self) -> dict[str, str]:
        """Return the request headers, with Authorization freshly read from its file. Raises OSError."""
        path = self._sink.option("authorization")
        if not path:
            return self._headers
        with name_file_in_errors(path):
            secret = _HEADER.fullmatch(read_text(path, _SECRET_MAX_BYTES).strip())
        if secret is None:
            raise DeliveryError(errno.EINVAL, f"{path}: expected one line of printable ASCII")
        return {**self._headers, "Authorization": secret[2]}


def _response_detail(response: HTTPResponse, text: bytes) -> str:
    """Return one line that explains an error response: a hint, or its body unless that is HTML."""
    if response.status == HTTPStatus.UNSUPPORTED_MEDIA_TYPE:
        return "see the option type"
    if 300 <= response.status < 400 and (to := response.getheader("Location")):
        return f"its address in log.sinks should be {to}"
    is_page = "html" in response.getheader("Content-Type", "")  # an HTML page adds nothing to the status
    return "" if is_page else " ".join(text.decode("utf-8", "replace").split())


def retry_after_s(value: str, now: float) -> float:
    """Return the delay in a Retry-After header (seconds or a date), at most an hour; 0 if it is invalid."""
    return min(max(0.0, parse_retry_after(value, now) or 0.0), _RETRY_AFTER_MAX_S)


def create_transport(sink: Sink) -> SinkTransport:
    """Return the transport for a remote sink. It connects on first use."""
    if "http" in sink.kind:
        return HttpTransport(sink)
    return DatagramTransport(sink) if sink.kind == "syslog+udp" else StreamTransport(sink)


# Connections to collectors. The caller sets the deadline, as a gevent Timeout.

_READ_BYTES: Final = 65_536
_READS_MAX: Final = 16
_lookups: Final = resolver.SharedLookups()


def connect(sink: Sink) -> Any:
    """Return a socket connected to a sink; with TLS, the certificate is verified. Raises OSError."""
    sock = _connect_to_first(addresses(sink, socket.SOCK_STREAM))
    try_setsockopt(
        sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1
    )  # a request's head and body are two writes
    if not sink.is_tls:
        return sock
    try:
        return start_tls(sock, sink.host, _tls_context(sink))
    except BaseException:  # including gevent's Timeout
        sock.close()
        raise


def _tls_context(sink: Sink) -> ssl.SSLContext:
    """Return a TLS client context with the sink's `ca`, `cert` and `key` options. Raises OSError."""
    ca = sink.option("ca")
    cert = sink.option("cert")
    if not (ca or cert):
        return system_tls_context()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca:
        with name_file_in_errors(ca):
            context.load_verify_locations(cadata=read_pem(ca).decode("ascii", "replace") or "-")
    else:
        context.load_default_certs()
    if cert:
        with name_file_in_errors(cert):
            # A key with a password is an error: OpenSSL must not ask for it at the terminal.
            context.load_cert_chain(expand_path(cert), expand_path(sink.option("key", cert)), str)
    return context


def addresses(sink: Sink, kind: int) -> list[Any]:
    """Resolve a sink's host for the socket type `kind`; return `getaddrinfo` tuples. Raises OSError."""
    look_up = partial(resolver.lookup_host, sink.host, sink.port, kind)
    return list(_lookups.result((sink.host, sink.port, kind), look_up))


def _connect_to_first(found: list[Any]) -> Any:
    """Try `getaddrinfo` tuples in order and return the first connected socket, or raise the last error."""
    for number, (family, kind, protocol, _, address) in enumerate(found, 1):
        sock = socket.socket(family, kind, protocol)
        is_last = number == len(found)
        try:
            with Timeout(None if is_last else _CONNECT_S, TimeoutError(errno.ETIMEDOUT, "no answer")):
                sock.connect(address)
            return sock
        except BaseException as error:  # including gevent's Timeout
            sock.close()
            if is_last or not isinstance(error, OSError) or isinstance(error, DeliveryError):
                raise
    raise OSError(errno.EADDRNOTAVAIL, "the host name has no address")


@contextmanager
def name_file_in_errors(path: str) -> Iterator[None]:
    """Re-raise an OSError or UnreadableError as an OSError whose message starts with `path`."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, f"{path}: {error.strerror or error}") from None
    except UnreadableError as error:
        raise OSError(errno.EINVAL, f"{path}: {error}") from None


def is_open(sock: Any) -> bool:
    """Return, without blocking, whether the peer has kept the connection open. Discards what it sent."""
    sock.settimeout(0.0)
    try:
        for _ in range(_READS_MAX):
            if not sock.recv(_READ_BYTES):
                return False
    except (BlockingIOError, ssl.SSLWantReadError):
        return True
    except OSError:
        return False
    finally:
        sock.settimeout(None)
    return True


def shutdown_and_drain(sock: Any) -> None:
    """Half-close a connection, then read until the peer closes it. Raises OSError, as after a reset."""
    if isinstance(sock, ssl.SSLSocket):
        # Do not wait for the peer's close_notify: some Pythons (3.11.2) then send a second one, which resets
        # the connection.
        sock.settimeout(0.0)
        with suppress(ssl.SSLWantReadError):
            while True:
                try:
                    sock.unwrap()
                    break
                except ssl.SSLWantWriteError:  # the collector is slow to read
                    wait_write(sock.fileno())
        sock.settimeout(None)
    sock.shutdown(socket.SHUT_WR)
    while sock.recv(_READ_BYTES):
        gevent.sleep(0)  # a collector that keeps sending must not block the hub
