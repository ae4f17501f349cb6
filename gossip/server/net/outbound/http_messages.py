"""The values of the HTTP client: a request's content, a response, and the error that names a stage."""

import re
from base64 import b64encode
from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from enum import StrEnum
from types import MappingProxyType
from typing import Final, NamedTuple
from urllib.parse import SplitResult, unquote_to_bytes

from gevent import socket, ssl

from gossip.server.net.outbound.https import UnusableFileError

START_BYTES: Final = 65_536  # a refusal in this part of a body stands, whatever follows
NO_HEADERS: Final[Mapping[str, str]] = MappingProxyType({})
_SECONDS: Final = re.compile(r"\s*([0-9]{1,30}(?:\.[0-9]*)?)\s*")
_SECONDS_IN_JSON: Final = re.compile(r'"retry_after"\s*:\s*([0-9]{1,9}(?:\.[0-9]*)?)')
_CERTIFICATE_ALERT: Final = re.compile(r"_ALERT_(\w*CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)")


class Content(NamedTuple):
    """A request's body and the headers that describe it."""

    body: bytes = b""
    headers: Mapping[str, str] = NO_HEADERS


class Response(NamedTuple):
    """A final response of any status. The server chose every field: sanitise them before display."""

    status: int
    reason: str
    headers: Mapping[str, str]  # names are case-insensitive
    body: bytes  # the start of the body; empty if even that was late or broken
    is_body_broken: bool = False  # the connection or the framing failed within the body's first START_BYTES
    redirected_to: str = ""  # `host:port` of the server, if a redirect led away from the credentials' origin

    @property
    def is_html(self) -> bool:
        return "html" in self.headers.get("Content-Type", "").lower()

    @property
    def text(self) -> str:
        """The body as one line, or "" for an HTML page, which adds nothing to the status."""
        if self.is_html:
            return ""
        return " ".join(self.body.decode("utf-8", "replace").split())


class Stage(StrEnum):
    """The step of a request that failed. Only at `RECEIVER` may the server have seen the request."""

    LOOKUP = "name lookup"
    CONNECT = "connect"
    PROXY = "proxy"
    TLS = "TLS"
    RECEIVER = "receiver"


class RequestError(OSError):
    """A request got no usable response. `reason` is a short phrase without credentials.

    `__cause__` is the underlying error, if there is one.
    """

    def __init__(self, stage: Stage, reason: str, *, is_timeout: bool = False) -> None:
        super().__init__(reason)
        self.stage = stage
        self.reason = reason
        self.is_timeout = is_timeout


class RedirectError(RequestError):
    """The server did not handle the request, and redirected it to a URL that cannot be followed."""

    def __init__(self, reason: str) -> None:
        super().__init__(Stage.RECEIVER, reason)


def describe_request_error(error: OSError) -> str:
    """Return a short reason why a host could not be reached or did not respond."""
    if isinstance(error, RequestError):
        return error.reason
    if isinstance(error, UnusableFileError):
        return str(error.strerror)
    if isinstance(error, ConnectionRefusedError):
        return "refuses connections"
    if isinstance(error, socket.gaierror):
        if error.errno == socket.EAI_AGAIN:
            return "no usable answer from a name server"
        return "hostname not found"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {(getattr(error, 'reason', None) or 'failed').replace('_', ' ').lower()}"
    return (error.strerror or "can't be reached").lower()


def is_certificate_refusal(error: BaseException | None) -> bool:
    """Return whether `error` is a server's TLS alert about the client's certificate, or the lack of one."""
    reason = getattr(error, "reason", None) if isinstance(error, ssl.SSLError) else None
    return _CERTIFICATE_ALERT.search(reason or "") is not None


def parse_retry_after(response: Response, now: float) -> float | None:
    """Return the seconds that a response asks the client to wait, or None. The caller sets an upper limit.

    Retry-After holds seconds or a date; `now` is the Unix time. Telegram gives the delay in its JSON body.
    """
    header = response.headers.get("Retry-After", "")
    if found := _SECONDS.fullmatch(header) or _SECONDS_IN_JSON.search(response.text):
        return float(found[1])
    try:
        date = parsedate_to_datetime(header)
        return max(0.0, date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now)  # asctime names no zone
    except ValueError, TypeError, OverflowError:
        return None


def basic_authorization(credentials: bytes) -> str:
    """Return the header value for Basic authentication with `user:password`."""
    return f"Basic {b64encode(credentials).decode('ascii')}"


def url_authorization(url: SplitResult, header: str = "Authorization") -> dict[str, str]:
    """Return `header` with the URL's credentials for Basic authentication, or {} if the URL has none."""
    if url.username is None:
        return {}
    return {header: basic_authorization(unquote_to_bytes(f"{url.username}:{url.password or ''}"))}
