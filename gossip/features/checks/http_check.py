"""Run an HTTP health check, following its redirects.

A proxy redirects to HTTPS even while the application behind it is down, so the last response decides. As in
a Kubernetes probe, only redirects on the same host are followed, to any port and scheme. The check's
`server_name` counts as that host, but is never looked up: it may lead to a load balancer, which would answer
for a healthy host instead of this one. An application repeats that name in its redirects, without knowing
the port that the check has dialled, so exactly that address stands for the check's own port.
"""

from collections.abc import Callable
from string import punctuation
from typing import Any, Final
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from gevent import Timeout

from gossip.common.config.checks import CheckSpec
from gossip.common.config.urls import parse_url
from gossip.common.util.exhaustion import exhausted_resource
from gossip.server.api import CheckRemark
from gossip.server.net.outbound.dial import lookup_or_recall
from gossip.server.net.outbound.http_client import DEFAULT_PORTS, LOCATION_CHARS_MAX, HttpClient
from gossip.server.net.outbound.http_messages import Content, RequestError, Response, url_authorization
from gossip.server.net.outbound.https import TlsOptions

_REQUESTS_MAX: Final = 10
_REDIRECTS: Final = (301, 302, 303, 307, 308)
# Closing with unread data resets the connection, which servers log as an error.
_BODY_BYTES: Final = 256 * 1024
_LOOKUP_TIME_SHARE: Final = 0.05  # of the timeout; each redirect looks the name up again


class Progress:
    """How far a check has come, for the reason of a failure.

    has_addresses: whether a name lookup has ended.
    detour: ends the reason. After a redirect it names the scheme and port, but not the path, which may hold
        a token.
    """

    def __init__(self, timeout_s: float) -> None:
        self._lookup_wait_s = _LOOKUP_TIME_SHARE * timeout_s
        self.has_addresses = False
        self.detour = ""

    def look_up(self, host: str, port: int) -> list[Any]:
        """Return a host's addresses. All hosts share their name servers, so an outage must fail no check."""
        addresses = lookup_or_recall(host, port, self._lookup_wait_s)
        self.has_addresses = True
        return addresses


class HttpCheck:
    """One run of an `http://` or `https://` check. The caller limits its total time."""

    def __init__(self, check: CheckSpec, body_deadline: float, progress: Progress) -> None:
        self._check = check
        self._body_deadline = body_deadline
        self._progress = progress
        url = urlsplit(check.target)
        self._start = url._replace(netloc=url.netloc.rpartition("@")[2])
        self._public = url._replace(netloc=check.server_name or self._start.netloc)
        self._own_addresses = {_find_address(self._start), _find_address(self._public)}
        self._private_headers = url_authorization(url) | dict(check.headers)
        self._own_origins = {_find_origin(self._start)}  # only these receive `_private_headers`
        self._cookies: dict[str, str] = {}  # without them, many login pages redirect forever
        self._is_connected = False  # whether the latest request got past connecting and any TLS handshake

    def run(self, on_remark: Callable[[CheckRemark], object]) -> str | None:
        """Return why the check fails, or None if it passes. Raises RequestError."""
        url = self._public  # as a browser would show it; `_locate` says where the request goes
        method = self._check.method
        for _ in range(_REQUESTS_MAX):
            try:
                response = self._send(method, url)
            except (RequestError, Timeout) as error:  # a firewall that drops packets causes the timeout
                if self._is_connected or exhausted_resource(error) or not self._is_balancers_tls(url):
                    raise
                on_remark(CheckRemark("redirect", "it redirects to HTTPS, which cannot be reached here"))
                return None
            status = response.status
            if status in _REDIRECTS and (target := self._find_target(url, response)):
                is_same_page = target.path.rstrip("/") == url.path.rstrip("/")
                if status == 303 or (status in (301, 302) and not is_same_page):
                    method = "GET"
                self._follow(url, target, is_same_page=is_same_page)
                url = target
            elif self._progress.detour and method != "GET" and (400 <= status < 500 or status == 501):
                method = "GET"  # a login page need not accept HEAD, or a POST without its form
            elif status >= 400 and not self._is_login_prompt(url, status):
                return f"HTTP {status}{self._progress.detour}"
            else:
                if status in _REDIRECTS:
                    on_remark(CheckRemark("redirect", f"HTTP {status} leads away from this host"))
                return None
        return f"too many redirects: stopped after {_REQUESTS_MAX} requests"

    def _find_target(self, url: SplitResult, response: Response) -> SplitResult | None:
        """Return the URL to request after a redirect, or None unless it has a valid one on this host."""
        location = quote(response.headers.get("Location", "").strip(), punctuation, "latin-1", "replace")
        if not 0 < len(location) <= LOCATION_CHARS_MAX:
            return None
        try:
            target = urlsplit(urljoin(url.geturl(), location))
            host = target.netloc if "[" in target.netloc else unquote(target.netloc)  # it may be in UTF-8
            target = parse_url(target._replace(netloc=host.rpartition("@")[2]).geturl(), DEFAULT_PORTS, "")
        except ValueError:
            return None
        return target if _find_address(target)[0] in (host for host, _ in self._own_addresses) else None

    def _locate(self, url: SplitResult) -> tuple[str, int]:
        """Return the scheme and port on the check's host that serve `url`."""
        return _find_origin(self._start if _find_address(url) in self._own_addresses else url)

    def _is_balancers_tls(self, url: SplitResult) -> bool:
        """Return whether a redirect leads to HTTPS, although the check declares that a proxy ends TLS."""
        is_other_https = url.scheme == "https" and self._locate(url) != _find_origin(self._start)
        return is_other_https and self._check.declares_tls_proxy

    def _follow(self, url: SplitResult, target: SplitResult, *, is_same_page: bool) -> None:
        """Note a redirect. Another port may belong to another program, unless the site has moved to HTTPS."""
        scheme, port = self._locate(target)
        self._progress.detour = f" after a redirect to {scheme.upper()} port {port}"
        is_upgrade = (url.scheme, scheme) == ("http", "https") and (is_same_page or port == 443)
        if is_upgrade and self._locate(url) in self._own_origins:
            self._own_origins.add((scheme, port))

    def _is_login_prompt(self, url: SplitResult, status: int) -> bool:
        """Return whether a redirect has led to a page that works, but wants credentials."""
        is_withheld = bool(self._private_headers) and self._locate(url) not in self._own_origins
        has_credentials = "authorization" in map(str.lower, self._private_headers)
        if not self._progress.detour:
            return False
        return status in (401, 403) if is_withheld else status == 401 and not has_credentials

    def _send(self, method: str, url: SplitResult) -> Response:
        """Send one request, read a small response to its end, and keep its cookies."""
        check = self._check
        origin = self._locate(url)
        headers = {"Accept": "*/*"}  # some servers refuse a request without it
        if origin in self._own_origins:
            for name, value in self._private_headers.items():  # others keep their case, which an app may need
                headers[name.title() if name.title() in ("Accept", "Cookie") else name] = value
        if self._cookies:
            headers["Cookie"] = "; ".join(filter(None, [headers.get("Cookie"), *self._cookies.values()]))
        host = self._start.netloc.removesuffix(f":{self._start.port}")
        if check.server_name:  # the server chooses the virtual host by this header
            headers["Host"] = check.server_name
            if _find_address(url) not in self._own_addresses:
                port = "" if origin in DEFAULT_PORTS.items() else f":{origin[1]}"
                headers["Host"] = check.server_name.removesuffix(f":{self._public.port}") + port
        # The user has said which certificate to expect only for the check's own URL. Behind a redirect
        # from http://127.0.0.1, it is for the public name, or self-signed.
        tls = TlsOptions(server_name=str(self._public.hostname), verify=False)
        if origin == _find_origin(self._start):
            tls = tls._replace(ca_file=check.ca_file, verify=check.verify)
        self._is_connected = False
        response = HttpClient(lookup=self._progress.look_up).request(
            method,
            url._replace(netloc=f"{host}:{origin[1]}").geturl(),
            lambda: self._note_connection(Content(headers=headers)),
            tls=tls,
            body_bytes_max=_BODY_BYTES,
            body_deadline=self._body_deadline,
        )
        for name, value in response.headers.items():
            cookie = value.partition(";")[0].strip()
            if name.lower() == "set-cookie" and cookie.isascii() and cookie.isprintable():
                self._cookies[cookie.partition("=")[0]] = cookie
        return response

    def _note_connection(self, content: Content) -> Content:
        self._is_connected = True
        return content


def _find_address(url: SplitResult) -> tuple[str, tuple[str, int]]:
    """Return a URL's host, scheme and port, in a form that is the same for all their spellings."""
    return str(url.hostname).partition("%")[0].rstrip("."), _find_origin(url)


def _find_origin(url: SplitResult) -> tuple[str, int]:
    """Return a URL's scheme and port."""
    return url.scheme, url.port or DEFAULT_PORTS[url.scheme]
