"""Deliver batches by HTTP POST: JSON lines, Loki's push API and OTLP.

`answer_judge` decides what a response means.
"""

import errno
import gzip
import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from time import time
from typing import Final

from gossip.common.config.sinks import Sink
from gossip.common.util.text_file import read_text
from gossip.core.text import describe_error
from gossip.server.log.ship.answer_judge import SentRequest, judge_answer
from gossip.server.log.ship.delivery import DeliveryError, DeliveryTimeoutError, Receipt, tls_options
from gossip.server.log.ship.formats import describe_http_api
from gossip.server.log.ship.http_hints import suggest_protocol
from gossip.server.log.ship.tcp import wait_for_refusal
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import (
    Content,
    RedirectError,
    RequestError,
    Response,
    Stage,
    basic_authorization,
)
from gossip.server.net.outbound.https import name_file_in_errors

_REDIRECTS: Final = (307, 308)  # the others allow a change of the method to GET
_SECRET_MAX_BYTES: Final = 65_536
# Accepts the bare header value, or curl's form: -H "Authorization: Bearer abc"
_HEADER: Final = re.compile(r"""(?:-H\s*)?(["']?)(?:authorization\s*:\s*)?(.+)\1""", re.IGNORECASE)
_USER_AND_PASSWORD: Final = re.compile(r"(?:Basic +)?([^\s:]*:.*)", re.IGNORECASE)


class HttpTransport:
    """The SinkTransport for `http`, `https`, `loki+…` and `otlp+…` sinks."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._client = HttpClient(use_proxy=True, keep_alive=True, awaits_body=True)
        self._url = sink.http_url
        self._content_type = sink.option("type", describe_http_api(sink.format).content_type)
        self._is_payload_gzipped = sink.option("gzip", "yes") == "yes"
        self._sends_gzip = self._is_payload_gzipped
        self._has_responded = False  # then the sink's scheme and port are right

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Post a batch; raise OSError unless it is acknowledged. After a 415, retry without gzip."""
        credentials = _credentials(self._sink)
        body = b"".join(payload)
        response = self._post(body, credentials, timeout_s)
        if response.status == HTTPStatus.UNSUPPORTED_MEDIA_TYPE and self._sends_gzip:
            self._sends_gzip = False
            response = self._post(body, credentials, timeout_s)
        request = SentRequest(self._sink, credentials, self._sends_gzip)
        verdict = judge_answer(request, response, time())
        if isinstance(verdict, OSError):
            raise verdict
        return verdict

    def test_connection(self, timeout_s: float) -> None:
        """Connect as `deliver` does, including the proxy and TLS, but send no request. Raises OSError."""
        try:
            self._client.test_connection(self._url, tls_options(self._sink), timeout_s, wait_for_refusal)
        except RequestError as error:
            raise _transport_error(error, timeout_s, "") from error.__cause__

    def close(self) -> None:
        self._client.close()

    def _post(self, body: bytes, credentials: Mapping[str, str], timeout_s: float | None) -> Response:
        """Send one request, following redirects. Raises OSError."""
        headers = {"Content-Type": self._content_type}
        if self._sends_gzip:
            headers["Content-Encoding"] = "gzip"
        elif self._is_payload_gzipped:
            body = gzip.decompress(body)
        try:
            response = self._client.request(
                "POST",
                self._url,
                Content(body, headers),
                timeout_s=timeout_s,
                tls=tls_options(self._sink),
                credentials=credentials,
                follow=_REDIRECTS,
            )
        except RequestError as error:
            hint = "" if self._has_responded else suggest_protocol(self._sink)
            raise _transport_error(error, timeout_s, hint) from error.__cause__
        self._has_responded = True
        return response


def _transport_error(error: RequestError, timeout_s: float | None, protocol_hint: str) -> OSError:
    """Return a DeliveryError if the collector may have seen the request, and otherwise a plain OSError."""
    if error.stage is Stage.PROXY or isinstance(error, RedirectError):
        return OSError(error.reason)
    if error.stage is Stage.RECEIVER and error.is_timeout:
        return DeliveryTimeoutError(timeout_s, "if the collector is only slow, raise log.ship_timeout_s")
    if error.stage is Stage.RECEIVER:
        return DeliveryError(error.reason, hint=protocol_hint)
    if isinstance(error.__cause__, OSError):  # the system's words, as for the other kinds of sink
        return OSError(describe_error(error.__cause__))
    return OSError(f"{error.stage}: {error.reason}")


def _credentials(sink: Sink) -> dict[str, str]:
    """Return the headers from the sink's URL, with Authorization freshly read from its file.

    Any of them may hold a key. Raises OSError.
    """
    headers = sink.headers
    if sink.user_and_password:
        headers["Authorization"] = basic_authorization(sink.user_and_password)
    elif path := sink.option("authorization"):
        headers["Authorization"] = read_authorization(path)
    return headers


def read_authorization(path: str) -> str:
    """Return the Authorization value in the file that a sink's option names. Raises OSError."""
    with name_file_in_errors(path):
        return _parse_authorization(read_text(path, _SECRET_MAX_BYTES).strip())


def _parse_authorization(text: str) -> str:
    """Return the Authorization value for a file's text; `user:password` becomes Basic. Raises OSError."""
    header = _HEADER.fullmatch(text)
    if header and text.isprintable():
        if found := _USER_AND_PASSWORD.fullmatch(header[2]):
            return basic_authorization(found[1].encode())
        if text.isascii():
            return header[2]
    raise OSError(errno.EINVAL, "expected one line of printable ASCII")
