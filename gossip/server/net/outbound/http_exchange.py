"""One HTTP request and its response on an open socket. This is the only module that imports urllib3.

urllib3 writes the request and parses the response, but its pools do not open the connections: they try a
name's addresses one at a time, block the hub, and do not limit the size of a response.
"""

from collections.abc import Mapping
from contextlib import closing, suppress
from http.client import HTTPException, RemoteDisconnected
from math import inf
from time import monotonic
from typing import Any, Final

from gevent import Timeout, ssl
from urllib3 import HTTPHeaderDict, HTTPResponse
from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError
from urllib3.util import SKIP_HEADER

from gossip.server.net.outbound.bounded_response import BoundedSocket
from gossip.server.net.outbound.http_messages import (
    START_BYTES,
    RequestError,
    Response,
    Stage,
    describe_request_error,
    is_certificate_refusal,
)

_TUNNEL_HEADERS: Final = {"Accept-Encoding": SKIP_HEADER, "User-Agent": SKIP_HEADER}  # CONNECT needs neither
_BODY_WAIT_S: Final = 2.0  # the status is the answer, so a body that never ends must not fail the request


class _LentConnection(HTTPConnection):
    """A urllib3 connection over a socket that is already connected, with or without TLS."""

    def __init__(self, sock: Any) -> None:
        super().__init__("", 0, timeout=None)  # the caller supplies the Host header
        self.lent = BoundedSocket(sock)

    def connect(self) -> None:
        self.sock = self.lent


def exchange(
    sock: Any,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes,
    body_bytes_max: int,
    body_deadline: float = inf,
    awaits_body: bool = False,
) -> tuple[Response, bool]:
    """Send a request; return the response, and whether `sock` can carry another request.

    Of headers that differ only in case, the last counts. The body is not awaited beyond the monotonic time
    `body_deadline`. With `awaits_body`, the caller limits the wait for a 2xx body, which counts as broken if
    the server ends it early. Raises RequestError. Never closes `sock`.
    """
    unique = HTTPHeaderDict(_TUNNEL_HEADERS if method == "CONNECT" else {})
    for name, value in headers.items():
        unique[name] = value
    with closing(_LentConnection(sock)) as connection:
        try:
            with suppress(ConnectionError, ssl.SSLError):  # a server may respond and close before the end
                connection.request(
                    method,
                    target,
                    body or None,
                    unique,
                    preload_content=False,
                    decode_content=False,
                    enforce_content_length=False,
                )
            raw = connection.getresponse()
        except RemoteDisconnected as error:
            raise RequestError(Stage.RECEIVER, "closed the connection without a response") from error
        except OSError as error:
            # In TLS 1.3, the server refuses a certificate only after the client has sent its request.
            stage = Stage.TLS if is_certificate_refusal(error) else Stage.RECEIVER
            raise RequestError(stage, describe_request_error(error)) from error
        except (HTTPException, HTTPError, ValueError) as error:
            raise RequestError(Stage.RECEIVER, "sent a response that is not HTTP") from error
        with closing(raw):
            if awaits_body and 200 <= raw.status < 300:
                response, is_read = _await_body(raw, body_bytes_max, connection.lent)
            else:
                wait_s = max(0.0, min(_BODY_WAIT_S, body_deadline - monotonic()))
                response, is_read = _read_body(raw, body_bytes_max, wait_s)
            return response, is_read and not connection.is_closed


def _await_body(raw: HTTPResponse, bytes_max: int, sock: BoundedSocket) -> tuple[Response, bool]:
    """Like `_read_body`, but wait for the end of the body, and mark it as broken if it is cut off.

    With neither a length nor chunks, only a close ends the body. A minimal server may send such a head and
    keep the connection open, so there the body counts as empty unless it begins promptly.
    """
    start = b""
    if raw.length_remaining is None and not raw.chunked:
        response, is_read = _read_body(raw, 1, _BODY_WAIT_S)
        start = response.body
        if not start:
            return response, is_read
    response, is_read = _read_body(raw, bytes_max - len(start), None)
    is_whole = is_read or (sock.is_at_limit and not response.is_body_broken)
    return response._replace(body=start + response.body, is_body_broken=not is_whole), is_read


def _read_body(raw: HTTPResponse, bytes_max: int, wait_s: float | None) -> tuple[Response, bool]:
    """Return the response with the start of its body, and whether the body was read to its end.

    The body is read in pieces, and only a piece that is late or broken is dropped. So a long body keeps its
    start if it is slow, or if the limit on a response's size ends it in the middle of a chunk. A short one
    is dropped whole, because half a page may show a login box but not yet the confirmation below it.
    """
    body = bytearray()
    is_read = is_broken = False
    try:
        with Timeout(wait_s, False):
            while len(body) < bytes_max and not is_read:
                piece = raw.read(min(START_BYTES, bytes_max - len(body)), decode_content=False)
                body += piece
                is_read = raw.isclosed() or not piece
    except HTTPError, ValueError:  # ValueError: a chunk has a negative size
        is_broken = not body
    response = Response(raw.status, raw.reason or "", raw.headers, bytes(body), is_broken)
    return response, is_read and not raw.length_remaining  # at the limit, the rest is still in the socket
