"""A node's HTTP server, built on gevent's WSGI server and hardened against slow or hostile clients.

Each connection serves one request within a deadline. Headers are limited in size, and a full server evicts an
old client instead of refusing a new one. Except for streams, a response is complete before its first byte is
sent, so any later error is the client's fault.

A long poll, such as a blocking query, is the exception. It gives up its slot and counts against a limit of
its own, so that waiting clients neither evict other clients nor are evicted.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from http.client import HTTPException
from io import BytesIO
from time import monotonic
from typing import Any, BinaryIO

import gevent
from gevent import Greenlet, GreenletExit, Timeout
from gevent.event import Event as Flag
from gevent.pool import Pool
from gevent.pywsgi import WSGIHandler, WSGIServer

from gossip.common.util.slices import enable_time_slicing
from gossip.core.settings import HttpSettings
from gossip.core.wire.address import Address
from gossip.features.http.pages import HttpResponse
from gossip.server.net.server import BackoffServer, open_listening_socket, parse_listen_address
from gossip.server.problems.readiness import TICK_S

LONG_POLLS_MAX = 1000
CLIENT_KEY = "gossipd.client"  # in the WSGI environment: an object with `begin_long_poll` and `wait`
_BACKLOG = 1024  # long polls that one change has woken all reconnect at once
_STOP_S = 0.2  # grace period for unfinished responses at shutdown
HEAD_MAX = 16_384  # bytes; a browser also sends the cookies of other ports on `localhost`
_BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 14\r\n\r\nnot a request\n"
_INTERNAL_ERROR = b"HTTP/1.1 500 Internal Server Error\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
_TOO_LARGE = (
    b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\nContent-Length: 36\r\n\r\n"
    b"expected headers of at most 16 KiB\r\n"
)

SiteHandler = Callable[[Mapping[str, Any]], HttpResponse | None]
Application = Callable[[dict[str, Any], Callable[..., object]], Iterable[bytes]]


class _HeadTooLarge(ValueError):
    """A request's headers exceed `HEAD_MAX`."""


class HandlerCrashError(Exception):
    """A request handler raised an unexpected exception. The message is the request's path."""


class HttpServer:
    """Serves HTTP at `settings.listen`. The constructor binds the socket and raises OSError if it cannot.

    `site` sees each request's WSGI environment first. If it returns None, `respond` is called with the
    method, path, query string and Accept header. `expects_long_polls` returns whether hundreds of clients may
    connect at once.
    """

    def __init__(
        self,
        respond: Callable[[str, str, str, str], HttpResponse],
        settings: HttpSettings,
        site: SiteHandler | None = None,
        expects_long_polls: Callable[[], bool] = lambda: False,
    ) -> None:
        host, port = parse_listen_address(settings.listen)
        sock = open_listening_socket(host, port, _BACKLOG)
        # Without a name, gevent would look one up in DNS and block.
        self._server = _Server(
            sock,
            _make_application(respond, site),
            spawn=_ClientPool(settings.max_callers, expects_long_polls),
            log=None,
            error_log=None,
            handler_class=_Handler,
            environ={"SERVER_NAME": host},
        )
        self.address = str(Address(*sock.getsockname()[:2]))  # with the port, if the kernel chose it
        self._server.timeout_s = settings.timeout_s
        self._ticker: Greenlet | None = None

    def start(self, on_tick: Callable[[float], None]) -> None:
        """Start serving, and call `on_tick` every `TICK_S` with the event loop's lag in seconds."""
        self._server.start()
        self._ticker = gevent.spawn(_tick_forever, on_tick)

    def close(self) -> None:
        """Stop serving, after a short grace period for unfinished responses."""
        if self._ticker is not None:
            self._ticker.kill()
        self._server.stop(_STOP_S)


def _tick_forever(on_tick: Callable[[float], None]) -> None:
    """Call `on_tick` every `TICK_S` with the number of seconds by which the timer fired late."""
    while True:
        due = monotonic() + TICK_S
        gevent.sleep(TICK_S)
        on_tick(max(0.0, monotonic() - due))


def _make_application(
    respond: Callable[[str, str, str, str], HttpResponse], site: SiteHandler | None
) -> Application:
    """Return the WSGI application, which tries `site` and then `respond`, and disables caching and
    keep-alive.
    """

    def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
        """Serve one WSGI request."""
        method, path, query = (environ[key] for key in ("REQUEST_METHOD", "PATH_INFO", "QUERY_STRING"))
        response = None if site is None else site(environ)
        if response is None:
            response = respond(method, path, query, environ.get("HTTP_ACCEPT", ""))
        headers = [
            ("Content-Type", response.content_type),
            *([("Content-Length", str(len(response.body)))] if response.stream is None else []),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
            *response.headers,
        ]
        start_response(response.status, headers)
        if method == "HEAD":
            return []
        return [response.body] if response.stream is None else response.stream

    return application


class _ClientPool(Pool):  # type: ignore[misc]
    """A greenlet pool for at most `max_clients` clients, in which a new client evicts an old one.

    Clients are either still sending their request or reading their response. The larger group loses its
    oldest client, so slow clients block nobody and a crowd of idle connections cannot end a long response.

    While the server `expects_long_polls`, up to `LONG_POLLS_MAX` clients may be sending, besides those that
    read. Otherwise a burst of reconnecting long polls would evict clients before their requests arrive.
    """

    def __init__(self, max_clients: int, expects_long_polls: Callable[[], bool]) -> None:
        super().__init__()
        self._expects_long_polls = expects_long_polls
        self._polling: set[Greenlet] = set()
        self._max_clients = max_clients
        self._sending: dict[Greenlet, None] = {}  # the oldest first, as in `_reading`
        self._reading: dict[Greenlet, None] = {}

    def add(self, greenlet: Greenlet, *args: Any, **kwargs: Any) -> None:
        """Track a new client's greenlet, first evicting a client if the pool is full."""
        if self._expects_long_polls():
            _evict_oldest(self._sending, keep=LONG_POLLS_MAX - 1)
            _evict_oldest(self._reading, keep=self._max_clients)
        elif len(self._sending) + len(self._reading) >= self._max_clients:
            larger = max(self._sending, self._reading, key=len)
            _evict_oldest(larger, keep=len(larger) - 1)
        super().add(greenlet, *args, **kwargs)
        self._sending[greenlet] = None
        greenlet.rawlink(self._forget)

    def has_sent(self, greenlet: Greenlet) -> None:
        """Record that a client has sent its whole request and is now reading the response."""
        if greenlet in self._sending:
            del self._sending[greenlet]
            self._reading[greenlet] = None

    def begin_long_poll(self, greenlet: Greenlet) -> bool:
        """Free a client's slot, and count it as a long poll until it ends. False if there is no room."""
        if len(self._polling) >= LONG_POLLS_MAX:
            return False
        self._forget(greenlet)
        self._polling.add(greenlet)
        return True

    def _forget(self, greenlet: Greenlet) -> None:
        self._sending.pop(greenlet, None)
        self._reading.pop(greenlet, None)
        self._polling.discard(greenlet)


def _evict_oldest(clients: dict[Greenlet, None], keep: int) -> None:
    """Disconnect the oldest clients of a group, until at most `keep` remain."""
    while len(clients) > keep:
        oldest = next(iter(clients))
        del clients[oldest]
        oldest.kill(block=False)


class _Server(BackoffServer, WSGIServer):  # type: ignore[misc]
    """A WSGI server that pauses accepting when descriptors run out. `timeout_s` limits each request."""

    max_accept = 1  # serve a complete request before the next client can evict it
    timeout_s: float


class _Handler(WSGIHandler):  # type: ignore[misc]
    """Serves one request within the deadline. A misbehaving client affects only its own connection."""

    headers_sent = False
    _is_streaming = False
    _refusal: tuple[str, bytes] | None = None  # the status code and response for a malformed request

    def handle(self) -> None:
        """Serve the connection, silently dropping it on a socket error or at the deadline."""
        enable_time_slicing()
        with Timeout(self.server.timeout_s, False) as self._deadline, suppress(OSError):
            super().handle()

    def get_environ(self) -> dict[str, Any]:
        """Return the WSGI environment, with this handler under `CLIENT_KEY`."""
        return {**super().get_environ(), CLIENT_KEY: self}

    def begin_long_poll(self) -> bool:
        """Protect this client from eviction, so that it may `wait`. Return False if too many clients do."""
        return bool(self.server.pool.begin_long_poll(gevent.getcurrent()))

    def wait(self, flag: Flag, timeout_s: float) -> None:
        """Wait until `flag` is set, the time is up, or the client hangs up. Then the deadline restarts."""
        self._deadline.cancel()
        hang_up = gevent.spawn(self._wait_for_hang_up)
        try:
            gevent.wait([flag, hang_up], timeout_s, count=1)
        finally:
            hang_up.kill()
        self._deadline.start()

    def _wait_for_hang_up(self) -> None:
        """Return when the client closes its end, or sends more than its one request."""
        with suppress(OSError):
            self.socket.recv(HEAD_MAX)

    def process_result(self) -> None:
        """Send the response. A stream has no overall deadline; each of its chunks has one instead."""
        if isinstance(self.result, Iterator):
            self._deadline.close()
            self._is_streaming = True
        super().process_result()

    def write(self, data: bytes) -> None:
        """Send one chunk. For a stream, raises TimeoutError if the client does not read it in time."""
        too_slow = TimeoutError(errno.ETIMEDOUT, "the client is not reading")  # gevent needs an errno
        with Timeout(self.server.timeout_s if self._is_streaming else None, too_slow):
            super().write(data)

    def handle_one_request(self) -> Any:
        """Serve a request. For a malformed one, return the status code and response that `handle` sends."""
        result = super().handle_one_request()
        return self._refusal or result

    def read_request(self, line: str) -> bool:
        """Parse the request line and headers, and return whether they are valid.

        Any body is ignored, because no endpoint needs one.
        """
        try:
            is_read: bool = super().read_request(line)
        except (ValueError, HTTPException, OSError) as error:  # gevent would print a traceback for some
            self._refusal = ("431", _TOO_LARGE) if isinstance(error, _HeadTooLarge) else ("400", _BAD_REQUEST)
            return False
        self.content_length = 0
        del self.headers["Transfer-Encoding"], self.headers["Content-Length"]
        self.server.pool.has_sent(gevent.getcurrent())
        return is_read

    def MessageClass(self, file: BinaryIO, *args: object) -> Any:
        """Parse at most `HEAD_MAX` bytes of headers. The standard library's own limits would allow 6 MiB."""
        head = b""
        while line := file.readline(HEAD_MAX + 1 - len(head)):
            head += line
            if len(head) > HEAD_MAX:
                raise _HeadTooLarge
            if not line.strip():
                break
        return super().MessageClass(BytesIO(head), *args)

    def handle_error(self, kind: type[BaseException], error: BaseException, trace: object) -> None:
        """Close the connection after an exception, and raise HandlerCrashError if it indicates a bug.

        Eviction and the deadline are never bugs. Any other exception is a bug if the headers are not sent
        yet, and the client gets status 500. Later, only an exception other than OSError in a stream is a bug.
        """
        self.close_connection = True
        if isinstance(error, GreenletExit) or error is self._deadline:
            return  # evicted or timed out, possibly while the handler waited for another node
        if not self.headers_sent:
            with suppress(OSError):
                self.socket.sendall(_INTERNAL_ERROR)
        elif not self._is_streaming or isinstance(error, OSError):
            return
        raise HandlerCrashError(self.path) from error
