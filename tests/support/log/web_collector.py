"""An HTTP server in the test's hub, which records requests and answers as a function specifies."""

import gzip
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any, NamedTuple

from tests.support.processes import HOST
from tests.support.tolerant_servers import TolerantWsgiServer


class Request(NamedTuple):
    """A recorded request. Header names are in lower case, and the body is decompressed."""

    path: str
    headers: Mapping[str, str]
    body: bytes
    client_port: int


class Reply(NamedTuple):
    status: int = 200
    body: bytes = b""
    headers: Mapping[str, str] | None = None


class WebCollector:
    """Answers with `reply`, which is a Reply or a function of the request. `tls` may hold `ssl_context`."""

    def __init__(self, reply: Reply | Callable[[Request], Reply], **tls: Any) -> None:
        self.reply = reply
        self.requests: list[Request] = []
        self.server = TolerantWsgiServer((HOST, 0), self._answer, log=None, **tls)
        self.server.start()
        self.port = self.server.server_port
        self.address = f"{HOST}:{self.port}"

    def _answer(self, environ: dict[str, Any], start: Callable[..., object]) -> list[bytes]:
        headers = {
            name.removeprefix("HTTP_").replace("_", "-").lower(): value
            for name, value in environ.items()
            if name.startswith(("HTTP_", "CONTENT_"))
        }
        body = environ["wsgi.input"].read()
        if headers.get("content-encoding") == "gzip":
            body = gzip.decompress(body)
        request = Request(environ["PATH_INFO"], headers, body, int(environ["REMOTE_PORT"]))
        self.requests.append(request)
        reply = self.reply(request) if callable(self.reply) else self.reply
        start(f"{reply.status} {HTTPStatus(reply.status).phrase}", list((reply.headers or {}).items()))
        return [reply.body]


type StartCollector = Callable[..., WebCollector]


@contextmanager
def web_collectors() -> Iterator[StartCollector]:
    """Yield a function that starts a WebCollector; stop them all at the end."""
    started: list[WebCollector] = []

    def start(reply: Reply | Callable[[Request], Reply] | None = None, **tls: Any) -> WebCollector:
        started.append(WebCollector(reply or Reply(), **tls))
        return started[-1]

    yield start
    for collector in started:
        collector.server.stop(0)
