"""The HTTP client for log sinks, alerts and health checks.

A request passes through the stages name lookup, connect, proxy, TLS and receiver, and a `RequestError` names
the stage that failed. One deadline covers all stages and all redirects, and no response is read beyond 1 MiB.
All sockets are gevent's, so the client blocks only its greenlet.

Only HTTPS requests can go through a proxy; plain HTTP is assumed to stay on the local network. If the proxy
fails or refuses the host, the request fails, as with curl: a proxy may be there to control what leaves.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from math import inf
from time import monotonic
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult, urljoin, urlsplit

from gevent import Timeout

from gossip.common.config.urls import parse_url
from gossip.core.text import printable
from gossip.server.net.outbound import dial
from gossip.server.net.outbound.bounded_response import RESPONSE_BYTES_MAX
from gossip.server.net.outbound.http_messages import (
    NO_HEADERS,
    Content,
    RedirectError,
    RequestError,
    Response,
    Stage,
    describe_request_error,
    url_authorization,
)
from gossip.server.net.outbound.https import TlsOptions, disconnect, start_tls

_CONNECTION_AGE_MAX_S: Final = 30.0  # then the name is looked up again, because the server may have moved
_REQUESTS_MAX: Final = 8  # in a chain of redirects
LOCATION_CHARS_MAX: Final = 8192  # `urlsplit` caches its arguments
_REASON_CHARS_MAX: Final = 80
DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_NO_CONTENT: Final = Content()
_DEFAULT_TLS: Final = TlsOptions()


class _Origin(NamedTuple):
    """The scheme, host and port of a URL."""

    scheme: str
    host: str
    port: int

    @classmethod
    def of(cls, url: SplitResult) -> _Origin:
        return cls(url.scheme, str(url.hostname), url.port or DEFAULT_PORTS[url.scheme])

    @property
    def authority(self) -> str:
        """`host:port`, without the interface of a link-local IP."""
        return (
            f"[{self.host.partition('%')[0]}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
        )

    def may_share_credentials(self, other: _Origin) -> bool:
        """Return whether `other` is this origin, or its upgrade to HTTPS."""
        return other == self or (other.host == self.host and (self.scheme, other.scheme) == ("http", "https"))


class _Connected(Exception):
    """Cancels a request once its connection is established."""


class HttpClient:
    """Sends one request at a time. With `keep_alive`, it reuses the connection, and must be closed.

    Requests that run concurrently need a client each; creating one is cheap. `lookup` returns the addresses
    of a host and port. With `awaits_body`, a 2xx response must arrive whole within the timeout.
    """

    def __init__(
        self,
        *,
        use_proxy: bool = False,
        keep_alive: bool = False,
        awaits_body: bool = False,
        lookup: Callable[[str, int], list[Any]] | None = None,
    ) -> None:
        from gossip.server.net.outbound import http_exchange

        self._lookup = lookup or dial.lookup_addresses
        self._exchange = http_exchange.exchange
        self._use_proxy = use_proxy
        self._keep_alive = keep_alive
        self._awaits_body = awaits_body
        self._sock: Any = None
        self._peer: tuple[_Origin, TlsOptions] | None = None
        self._connected_at = 0.0
        self._stage = Stage.LOOKUP
        self._proxy_name = ""  # for errors in the stage PROXY

    def request(
        self,
        method: str,
        url: str,
        content: Content | Callable[[], Content] = _NO_CONTENT,
        *,
        timeout_s: float | None = None,
        tls: TlsOptions = _DEFAULT_TLS,
        credentials: Mapping[str, str] = NO_HEADERS,
        follow: Collection[int] = (),
        body_bytes_max: int = RESPONSE_BYTES_MAX,
        body_deadline: float = inf,
    ) -> Response:
        """Send a request to a URL that `parse_url` has validated, and return the response of any status.

        A callable `content` is called after connecting, once per request, and may raise to cancel it.
        Redirects with a status in `follow` repeat the method and the content; after too many, the last is
        returned. A user and password in the URL are sent as Basic authentication, and never to another host.
        The headers in `credentials` are never sent to another origin. With `body_bytes_max` 0, the client
        does not wait for the body, and it never waits beyond the monotonic time `body_deadline`. Raises
        RequestError, also after `timeout_s`.
        """
        parts = urlsplit(url)
        has_left_origin = False
        deadline = Timeout(timeout_s)
        try:
            with deadline:
                for _ in range(_REQUESTS_MAX):
                    response = self._request_once(
                        method, parts, content, tls, credentials, body_bytes_max, body_deadline
                    )
                    if response.status not in follow:
                        break
                    target = _redirect_target(parts, response.headers.get("Location", ""))
                    if not _Origin.of(parts).may_share_credentials(_Origin.of(target)):
                        credentials = NO_HEADERS
                        has_left_origin = True
                    if target.hostname != parts.hostname:
                        tls = tls._replace(server_name="")
                    parts = target
        except BaseException as error:
            self.close()
            if error is deadline:
                raise self._failure(f"no answer within {timeout_s:g} s", is_timeout=True) from None
            raise
        return response._replace(redirected_to=_Origin.of(parts).authority) if has_left_origin else response

    def test_connection(
        self, url: str, tls: TlsOptions, timeout_s: float, examine: Callable[[Any], None] = lambda sock: None
    ) -> None:
        """Connect as `request` does, and pass the socket to `examine`. Send nothing. Raises RequestError."""

        def cancel() -> Content:
            examine(self._sock)
            raise _Connected

        with suppress(_Connected):
            self.request("POST", url, cancel, timeout_s=timeout_s, tls=tls)

    def close(self) -> None:
        """Close the connection, if one is open. The next request opens another."""
        if self._sock is not None:
            disconnect(self._sock)
            self._sock = None

    def _request_once(
        self,
        method: str,
        url: SplitResult,
        content: Content | Callable[[], Content],
        tls: TlsOptions,
        credentials: Mapping[str, str],
        body_bytes_max: int,
        body_deadline: float,
    ) -> Response:
        """Connect if necessary, and exchange one request for its response. Raises RequestError.

        A server may close an idle connection just as it is reused. The request is then sent on a new one.
        """
        origin = _Origin.of(url)
        is_fresh = monotonic() < self._connected_at + _CONNECTION_AGE_MAX_S
        is_reused = (
            self._sock is not None and self._peer == (origin, tls) and is_fresh and dial.is_open(self._sock)
        )
        if not is_reused:
            self._connect(origin, tls)
        body, content_headers = content() if callable(content) else content
        headers = {
            "Host": origin.authority.removesuffix(f":{DEFAULT_PORTS[origin.scheme]}"),
            "User-Agent": "gossipd",
            **({} if self._keep_alive else {"Connection": "close"}),
            **url_authorization(url),
            **credentials,
            **content_headers,
        }
        target = url.path or "/"
        if url.query:
            target += f"?{url.query}"
        self._stage = Stage.RECEIVER
        try:
            response, is_reusable = self._exchange(
                self._sock, method, target, headers, body, body_bytes_max, body_deadline, self._awaits_body
            )
        except RequestError as error:
            if not (is_reused and isinstance(error.__cause__, ConnectionError)):
                raise
            self.close()
            return self._request_once(method, url, content, tls, credentials, body_bytes_max, body_deadline)
        if not (self._keep_alive and is_reusable):
            self.close()
        return response

    def _connect(self, origin: _Origin, tls: TlsOptions) -> None:
        """Replace the connection by one to `origin`, through any proxy for it. Raises RequestError."""
        self.close()
        if self._use_proxy and origin.scheme == "https":
            self._open_tunnel(origin)
        if self._sock is None:
            with self._in_stage(Stage.LOOKUP):
                addresses = self._lookup(origin.host, origin.port)
            with self._in_stage(Stage.CONNECT):
                self._sock = dial.connect_to_any(addresses)
        if origin.scheme == "https":
            with self._in_stage(Stage.TLS):
                self._sock = start_tls(self._sock, origin.host, tls)
        self._peer = (origin, tls)
        self._connected_at = monotonic()

    def _open_tunnel(self, origin: _Origin) -> None:
        """Open a CONNECT tunnel to `origin` if the environment names a proxy for it. Raises RequestError."""
        from gossip.server.net.outbound.http_proxy import find_proxy  # urllib.request is slow to import

        self._stage = Stage.PROXY
        self._proxy_name = "proxy"
        try:
            proxy = find_proxy(origin.host, origin.port)
        except ValueError as error:
            raise self._failure(f"https_proxy or all_proxy is unusable: {error}") from None
        if proxy is None:
            return
        address = _Origin.of(proxy)
        self._proxy_name = f"proxy {address.authority}"
        headers = {"Host": origin.authority, **url_authorization(proxy, "Proxy-Authorization")}
        with self._in_stage(Stage.PROXY):
            self._sock = dial.open_socket(address.host, address.port)
            response, _ = self._exchange(self._sock, "CONNECT", origin.authority, headers, b"", 0)
        if not 200 <= response.status < 300:
            status = f"HTTP {response.status} {printable(response.reason, _REASON_CHARS_MAX)}".strip()
            raise self._failure(f"refused the connection: {status}")

    @contextmanager
    def _in_stage(self, stage: Stage) -> Iterator[None]:
        """Enter `stage`, and re-raise an OSError as a RequestError."""
        self._stage = stage
        try:
            yield
        except OSError as error:
            raise self._failure(describe_request_error(error)) from error

    def _failure(self, reason: str, *, is_timeout: bool = False) -> RequestError:
        """Return the error for the current stage."""
        if self._stage is Stage.PROXY:
            reason = f"{self._proxy_name}: {reason}; to connect directly, add the host to no_proxy"
        return RequestError(self._stage, reason, is_timeout=is_timeout)


def _redirect_target(url: SplitResult, location: str) -> SplitResult:
    """Resolve a Location header against `url`, keeping the user and password only for the same host.

    Raises RedirectError if the target is too long, invalid, or a downgrade from HTTPS.
    """
    if len(location) > LOCATION_CHARS_MAX:
        raise RedirectError(f"redirected to a URL of more than {LOCATION_CHARS_MAX:,} characters")
    try:
        target = parse_url(urljoin(url.geturl(), location), (url.scheme, "https"), "")
    except ValueError:
        raise RedirectError("redirected to an unusable URL") from None
    user = url.netloc.rpartition("@")[0]
    if user and target.hostname == url.hostname and "@" not in target.netloc:
        return target._replace(netloc=f"{user}@{target.netloc}")
    return target
