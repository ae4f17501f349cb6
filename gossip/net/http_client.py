"""A small HTTP client for health checks and alerts. The caller sets the deadline with a gevent Timeout.

Only HTTPS requests can go through a proxy; plain HTTP is assumed to stay on the local network.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, RemoteDisconnected
from typing import Any
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit
from urllib.request import getproxies, proxy_bypass

from gevent import socket, ssl

from gossip.config.urls import parse_url
from gossip.net import https
from gossip.net.bounded_response import BoundedResponse
from gossip.net.https import start_tls, system_tls_context

_QUICK_S = 0.8  # for each address
_INTERIM = range(100, 200)
_INTERIMS_MAX = 20
_SECONDS = re.compile(rb"\s*([0-9]{1,9}(?:\.[0-9]*)?)\s*")
_IN_JSON = re.compile(rb'"retry_after"\s*:\s*([0-9]{1,9}(?:\.[0-9]*)?)')
_ERROR_TEXTS: Mapping[type[Exception], str] = {
    RemoteDisconnected: "closed the connection without a response",
    HTTPException: "sent a response that is not HTTP",
    ConnectionRefusedError: "refuses connections",
    socket.gaierror: "hostname not found",
}
_READ_BYTES = 4096
_USUAL_WAIT_S = 5.0
_SHORTEST_WAIT_S = 0.1
_LONGEST_WAIT_S = 300.0


def open_socket(host: str, port: int) -> Any:
    """Return a TCP socket connected to the first of a host's addresses that responds. Raises OSError."""
    try:
        sock = socket.create_connection((host, port), _QUICK_S)  # IPv6 may be unroutable
    except TimeoutError:  # retry without the limit, for slow networks
        return socket.create_connection((host, port))
    sock.settimeout(None)
    return sock


@contextmanager
def open_connection(
    url: str, open_secure: Callable[[str, int], Any] = open_socket
) -> Iterator[HTTPConnection]:
    """Connect to the host of a validated URL, and close the connection on exit. Raises OSError.

    For HTTPS, `open_secure` opens the TCP socket in place of `open_socket`, and TLS is added on top.
    """
    parts = urlsplit(url)
    is_secure = parts.scheme.lower() == "https"
    assert parts.hostname is not None
    usual = 443 if is_secure else 80
    host = parts.hostname
    port = parts.port or usual
    with closing(HTTPConnection(host, port)) as connection:
        connection.default_port = usual  # omitted from the Host header
        connection.response_class = BoundedResponse
        connection.sock = (open_secure if is_secure else open_socket)(host, port)
        if is_secure:  # certificates name neither the dot at the end of a name nor an IP's interface
            connection.sock = start_tls(
                connection.sock, host.partition("%")[0].rstrip("."), system_tls_context()
            )
        yield connection


def send_request(
    connection: HTTPConnection, url: str, method: str = "GET", body: bytes = b"", **headers: str
) -> HTTPResponse:
    """Send a request with the URL's credentials, and return the first response that is not 1xx.

    Raises OSError or HTTPException.
    """
    parts = urlsplit(url)
    target = f"{parts.path or '/'}{parts.query and f'?{parts.query}'}"
    usual = {"Connection": "close", "User-Agent": "gossipd", **basic_auth_header("Authorization", parts)}
    connection.request(method, target, body or None, {**usual, **headers})
    answer = connection.getresponse()
    for _ in range(_INTERIMS_MAX):
        if answer.status not in _INTERIM:
            return answer
        answer.headers = None  # type: ignore[assignment]  # http.client skips only 100: let it read the next
        answer.begin()
    raise HTTPException("only interim answers")


def basic_auth_header(header: str, parts: SplitResult) -> dict[str, str]:
    """Return `header` with the URL's credentials for Basic authentication, or {} if the URL has none."""
    if parts.username is None:
        return {}
    user = unquote_to_bytes(parts.username) + b":" + unquote_to_bytes(parts.password or "")
    return {header: f"Basic {b64encode(user).decode('ascii')}"}


def describe_error(error: OSError | HTTPException) -> str:
    """Return a short reason why a host could not be reached or did not respond."""
    for kind, why in _ERROR_TEXTS.items():
        if isinstance(error, kind):
            return why
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {(error.reason or 'failed').replace('_', ' ').lower()}"
    return (getattr(error, "strerror", "") or "can't be reached").lower()


def parse_retry_after(answer: HTTPResponse, now: float) -> float:
    """Return the seconds to wait after HTTP 429, limited to a sensible range. `now` is the Unix time.

    Retry-After holds seconds or a date. Telegram gives the delay only in its JSON body, and ntfy gives none,
    so there is a default. Raises OSError or HTTPException.
    """
    header = answer.getheader("Retry-After", "")
    found = _SECONDS.fullmatch(header.encode()) or _IN_JSON.search(answer.read(_READ_BYTES))
    after_s = float(found[1]) if found else https.parse_retry_after(header, now)
    return min(max(_USUAL_WAIT_S if after_s is None else after_s, _SHORTEST_WAIT_S), _LONGEST_WAIT_S)


def open_socket_via_proxy(host: str, port: int) -> Any:
    """Return a socket to a host through the environment's HTTPS proxy. Raises OSError.

    Connects directly if there is no proxy for this host, or if the proxy fails.
    """
    authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    proxies = getproxies()
    text = proxies.get("https") or proxies.get("all", "")
    with suppress(ValueError, OSError, HTTPException):  # the proxy may refuse this host, or not speak HTTP
        if text and not proxy_bypass(f"{host}:{port}"):
            return _open_tunnel(
                parse_url(text if "://" in text else f"http://{text}", ("http",), ""), authority
            )
    return open_socket(host, port)


def _open_tunnel(proxy: SplitResult, authority: str) -> Any:
    """Return a CONNECT tunnel to `authority` (host:port). Raises OSError or HTTPException."""
    sock = open_socket(str(proxy.hostname), proxy.port or 80)
    try:
        headers = {"Host": authority, **basic_auth_header("Proxy-Authorization", proxy)}
        header_lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        sock.sendall(f"CONNECT {authority} HTTP/1.1\r\n{header_lines}\r\n".encode("ascii"))
        with closing(BoundedResponse(sock, method="CONNECT")) as response:
            response.begin()
        if response.status != HTTPStatus.OK:
            raise OSError(f"HTTP {response.status}")
    except BaseException:  # a timeout, too
        sock.close()
        raise
    return sock
