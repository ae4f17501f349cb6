"""The HTTP server of a node; the pages are in `http_pages.py`.

Each connection serves one request, before a deadline. A page is complete before its first byte is sent, so
any later trouble is the caller's fault.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from io import BytesIO
from time import monotonic
from typing import Any, BinaryIO

import gevent
from gevent import Greenlet, GreenletExit, Timeout
from gevent.pool import Pool
from gevent.pywsgi import WSGIHandler, WSGIServer

from gossip.core.settings import HttpSettings
from gossip.core.wire.address import Address
from gossip.monitoring.health import TICK_S
from gossip.monitoring.http_pages import HttpResponse
from gossip.net.server import BackoffServer, open_listening_socket, parse_listen_address
from gossip.util.slices import enable_time_slicing

_BACKLOG = 64
_STOP_S = 0.2  # for unfinished answers at the end
HEAD_MAX = 16_384  # bytes of headers; a browser sends the cookies that other ports of `localhost` have set
_BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 14\r\n\r\nnot a request\n"
_TOO_LARGE = (
    b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\nContent-Length: 36\r\n\r\n"
    b"expected headers of at most 16 KiB\r\n"
)

SiteHandler = Callable[[Mapping[str, Any]], HttpResponse | None]
Application = Callable[[dict[str, Any], Callable[..., object]], Iterable[bytes]]


class _HeadTooLarge(ValueError):
    """A caller sends more headers than any page needs."""


class HandlerCrashError(Exception):
    """A page couldn't be made because of a bug."""


class HttpServer:
    """Serves the pages that `answer` returns. The constructor raises OSError if it can't listen.

    `on_crash` gets every greenlet that a bug has stopped. `site` gets each request first, as WSGI's
    environment, and returns None for those that it leaves to `answer`.
    """

    def __init__(
        self,
        respond: Callable[[str, str, str, str], HttpResponse],
        settings: HttpSettings,
        on_crash: Callable[[Greenlet], None],
        site: SiteHandler | None = None,
    ) -> None:
        host, port = parse_listen_address(settings.listen)
        sock = open_listening_socket(host, port, _BACKLOG)
        # Without a name, gevent would look one up in DNS and block.
        self._server = _Server(
            sock,
            _make_application(respond, site),
            spawn=_ClientPool(settings.max_callers, on_crash),
            log=None,
            error_log=None,
            handler_class=_Handler,
            environ={"SERVER_NAME": host},
        )
        self.address = str(Address(*sock.getsockname()[:2]))  # with the port, if the kernel chose it
        self._server.timeout_s = settings.timeout_s
        self._server.on_crash = on_crash
        self._on_crash = on_crash
        self._ticker: Greenlet | None = None

    def start(self, on_tick: Callable[[float], None]) -> None:
        self._server.start()
        self._ticker = gevent.spawn(_tick_forever, on_tick)
        self._ticker.link_exception(self._on_crash)

    def close(self) -> None:
        if self._ticker is not None:
            self._ticker.kill()
        self._server.stop(_STOP_S)


def _tick_forever(on_beat: Callable[[float], None]) -> None:
    while True:
        due = monotonic() + TICK_S
        gevent.sleep(TICK_S)
        on_beat(max(0.0, monotonic() - due))


def _make_application(
    answer: Callable[[str, str, str, str], HttpResponse], site: SiteHandler | None
) -> Application:
    def application(environ: dict[str, Any], begin: Callable[..., object]) -> Iterable[bytes]:
        method, path, query = (environ[key] for key in ("REQUEST_METHOD", "PATH_INFO", "QUERY_STRING"))
        page = None if site is None else site(environ)
        if page is None:
            page = answer(method, path, query, environ.get("HTTP_ACCEPT", ""))
        headers = [
            ("Content-Type", page.content_type),
            *([("Content-Length", str(len(page.body)))] if page.stream is None else []),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
            *page.headers,
        ]
        begin(page.status, headers)
        if method == "HEAD":
            return []
        return [page.body] if page.stream is None else page.stream

    return application


class _ClientPool(Pool):  # type: ignore[misc]
    """Gives each caller a greenlet, for `most` callers at a time. When these are there, a new one evicts one.

    Some callers are still sending their request, others are reading their answer. The larger group loses its
    oldest caller. So nobody waits for slow callers, and a crowd of idle ones can't end a long answer.
    """

    def __init__(self, most: int, on_crash: Callable[[Greenlet], None]) -> None:
        super().__init__()
        self._max_clients = most
        self._on_crash = on_crash
        self._sending: dict[Greenlet, None] = {}  # the oldest first, as in `_reading`
        self._reading: dict[Greenlet, None] = {}

    def add(self, greenlet: Greenlet, *args: Any, **kwargs: Any) -> None:
        if len(self._sending) + len(self._reading) >= self._max_clients:
            larger = max(self._sending, self._reading, key=len)
            oldest = next(iter(larger))
            del larger[oldest]
            oldest.kill(block=False)
        super().add(greenlet, *args, **kwargs)
        self._sending[greenlet] = None
        greenlet.rawlink(self._forget)
        greenlet.link_exception(self._on_crash)

    def has_sent(self, greenlet: Greenlet) -> None:
        if greenlet in self._sending:
            del self._sending[greenlet]
            self._reading[greenlet] = None

    def _forget(self, greenlet: Greenlet) -> None:
        self._sending.pop(greenlet, None)
        self._reading.pop(greenlet, None)


class _Server(BackoffServer, WSGIServer):  # type: ignore[misc]
    max_accept = 1  # answer a complete request before the next caller could evict it
    timeout_s: float


class _Handler(WSGIHandler):  # type: ignore[misc]
    """Serves one request before the deadline; a misbehaving caller affects only its own connection."""

    headers_sent = False
    _is_streaming = False

    def handle(self) -> None:
        enable_time_slicing()
        with Timeout(self.server.timeout_s, False) as self._deadline, suppress(OSError):
            super().handle()

    def process_result(self) -> None:
        """Send the answer. One that goes on has no deadline, but each of its pieces does."""
        if isinstance(self.result, Iterator):
            self._deadline.close()
            self._is_streaming = True
        super().process_result()

    def write(self, data: bytes) -> None:
        too_slow = TimeoutError(errno.ETIMEDOUT, "the browser doesn't read")  # gevent wants a number
        with Timeout(self.server.timeout_s if self._is_streaming else None, too_slow):
            super().write(data)

    def read_request(self, line: str) -> bool:
        """Read the head of a request, and ignore a body, because no page needs one."""
        is_read: bool = super().read_request(line)
        self.content_length = 0
        del self.headers["Transfer-Encoding"], self.headers["Content-Length"]
        self.server.pool.has_sent(gevent.getcurrent())
        return is_read

    def MessageClass(self, file: BinaryIO, *args: object) -> Any:
        """Read the headers. The standard library limits only each line, which allows 6 MiB."""
        head = b""
        while line := file.readline(HEAD_MAX + 1 - len(head)):
            head += line
            if len(head) > HEAD_MAX:
                raise _HeadTooLarge
            if not line.strip():
                break
        return super().MessageClass(BytesIO(head), *args)

    def handle_error(self, kind: type[BaseException], error: BaseException, trace: object) -> None:
        """Drop a caller that left or is too slow. If it is a bug, answer 500 and let the greenlet crash."""
        self.close_connection = True
        if isinstance(error, GreenletExit) or error is self._deadline:
            return  # evicted or timed out, possibly while the page was still waiting for another node
        is_bug_on_the_way = self._is_streaming and not isinstance(error, OSError)
        if not self.headers_sent or is_bug_on_the_way:
            self._send_error_response_if_possible(500)
            raise HandlerCrashError(self.path) from error

    def _handle_client_error(self, error: Exception) -> tuple[str, bytes]:
        return ("431", _TOO_LARGE) if isinstance(error, _HeadTooLarge) else ("400", _BAD_REQUEST)
