"""A node's HTTP server, built on gevent's WSGI server and hardened against slow or hostile clients.

Each connection serves one request within a deadline, and headers are limited in size. Except for streams, a
response is complete before its first byte is sent, so any later error is the client's fault.

One rule admits clients: a complete request waits for one of `max_callers` slots, and keeps it until its
response is sent. The probes need no slot. A blocking query or a stream trades its slot for one of a larger
set. Only a client that has not sent its request yet is ever evicted.
"""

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
from gevent.lock import Semaphore
from gevent.pool import Pool
from gevent.pywsgi import WSGIHandler, WSGIServer

from gossip.common.util.slices import enable_time_slicing
from gossip.core.settings import HttpSettings
from gossip.core.wire.address import Address
from gossip.features.http.pages import PROBE_PATHS, HttpResponse, text_response
from gossip.server.net.server import BackoffServer, open_listening_socket, parse_listen_address
from gossip.server.problems.readiness import TICK_S

LONG_POLLS_MAX = 1000
_WAITING_MAX = 1000  # clients that are sending a request, and as many that wait for a slot
_STREAMS_MAX = 64
_BUSY = text_response("503 Service Unavailable", "too many clients; try again, or raise http.max_callers")
_TOO_MANY_STREAMS = text_response("429 Too Many Requests", f"{_STREAMS_MAX} streams are open; close a page")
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

type Responder = Callable[[Mapping[str, Any]], HttpResponse]
type Application = Callable[[dict[str, Any], Callable[..., object]], Iterable[bytes]]


class _HeadTooLarge(ValueError):
    """A request's headers exceed `HEAD_MAX`."""


class HandlerCrashError(Exception):
    """A request handler raised an unexpected exception. The message is the request's path."""


class HttpServer:
    """Serves HTTP at `settings.listen`. The constructor binds the socket and raises OSError if it cannot.

    `respond` is called with each request's WSGI environment.
    """

    def __init__(self, respond: Responder, settings: HttpSettings) -> None:
        host, port = parse_listen_address(settings.listen)
        sock = open_listening_socket(host, port, _BACKLOG)
        # Without a name, gevent would look one up in DNS and block.
        self._server = _Server(
            sock,
            _make_application(respond),
            spawn=Pool(),
            log=None,
            error_log=None,
            handler_class=_Handler,
            environ={"SERVER_NAME": host},
        )
        self.address = str(Address(*sock.getsockname()[:2]))  # with the port, if the kernel chose it
        self._server.set_limits(settings)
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


def _make_application(respond: Responder) -> Application:
    """Return the WSGI application, which calls `respond`, and disables caching and keep-alive."""

    def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
        """Serve one WSGI request."""
        response = _BUSY
        if environ["PATH_INFO"] in PROBE_PATHS or environ[CLIENT_KEY].begin_work():
            response = respond(environ)
        if response.stream is not None and not environ[CLIENT_KEY].begin_stream():
            response = _TOO_MANY_STREAMS
        headers = [
            ("Content-Type", response.content_type),
            *([("Content-Length", str(len(response.body)))] if response.stream is None else []),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
            *response.headers,
        ]
        start_response(response.status, headers)
        if environ["REQUEST_METHOD"] == "HEAD":
            return []
        return [response.body] if response.stream is None else response.stream

    return application


class _Server(BackoffServer, WSGIServer):  # type: ignore[misc]
    """A WSGI server with the limits that its handlers share. It pauses accepting when descriptors run out."""

    max_accept = 1  # so that a burst of clients does not stall the event loop

    def set_limits(self, settings: HttpSettings) -> None:
        """Create the slots. Call this before `start`."""
        self.timeout_s = settings.timeout_s
        self.sending: dict[Greenlet, None] = {}  # the clients whose request is incomplete, the oldest first
        self.queue_slots = Semaphore(_WAITING_MAX)
        self.work_slots = Semaphore(settings.max_callers)
        self.poll_slots = Semaphore(LONG_POLLS_MAX)
        self.stream_slots = Semaphore(_STREAMS_MAX)


class _Handler(WSGIHandler):  # type: ignore[misc]
    """Serves one request within the deadline. A misbehaving client affects only its own connection."""

    headers_sent = False
    _is_streaming = False
    _slots: Semaphore | None = None  # of which this client holds one
    _refusal: tuple[str, bytes] | None = None  # the status code and response for a malformed request

    def handle(self) -> None:
        """Serve the connection, silently dropping it on a socket error or at the deadline."""
        enable_time_slicing()
        sending = self.server.sending
        if len(sending) >= _WAITING_MAX:
            oldest = next(iter(sending))
            del sending[oldest]
            oldest.kill(block=False)
        sending[gevent.getcurrent()] = None
        try:
            with Timeout(self.server.timeout_s, False) as self._deadline, suppress(OSError):
                super().handle()
        finally:
            sending.pop(gevent.getcurrent(), None)
            if self._slots is not None:
                self._slots.release()
            self.environ = None  # it refers to this handler, and that cycle would keep the read buffer

    def _move_to(self, slots: Semaphore, timeout_s: float = 0.0) -> bool:
        """Trade this client's slot for one of `slots`. Return False if none becomes free in time."""
        if slots is not self._slots:
            if not slots.acquire(blocking=timeout_s > 0, timeout=timeout_s or None):
                return False
            if self._slots is not None:
                self._slots.release()
            self._slots = slots
        return True

    def begin_work(self) -> bool:
        """Wait for a slot, and restart the deadline. Return False if the server stays too busy."""
        server = self.server
        self._deadline.cancel()
        has_slot = self._move_to(server.queue_slots) and self._move_to(server.work_slots, server.timeout_s)
        self._deadline.start()
        return has_slot

    def begin_stream(self) -> bool:
        """Free this client's slot for others. Return False if there are too many streams."""
        return self._move_to(self.server.stream_slots)

    def get_environ(self) -> dict[str, Any]:
        """Return the WSGI environment, with this handler under `CLIENT_KEY`."""
        return {**super().get_environ(), CLIENT_KEY: self}

    def begin_long_poll(self) -> bool:
        """Free this client's slot, so that it may `wait`. Return False if too many clients do."""
        return self._move_to(self.server.poll_slots)

    def wait(self, flag: Flag, timeout_s: float) -> bool:
        """Return whether `flag` is set in time, and before the client hangs up. The deadline restarts."""
        self._deadline.cancel()
        hang_up = gevent.spawn(self._wait_for_hang_up)
        try:
            gevent.wait([flag, hang_up], timeout_s, count=1)
        finally:
            hang_up.kill()
        self._deadline.start()
        return bool(flag.is_set())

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
        self.server.sending.pop(gevent.getcurrent(), None)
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
