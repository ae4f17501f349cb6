"""Malicious or broken HTTP responses end as a failure or a success, in bounded time and memory."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socket import socket as native_socket

import gevent
import pytest
from gevent import socket

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.answer_judge import retry_after_s
from gossip.server.log.ship.delivery import DeliveryError, explain_failure
from gossip.server.log.ship.transports import create_transport
from gossip.server.net.outbound.http_messages import Response
from tests.support.peers import ON_LOOPBACK
from tests.support.processes import HOST

pytestmark = ON_LOOPBACK
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
GIVE_UP_BYTES = 64 * 1024 * 1024


class RawServer:
    """A threaded server that sends one string, then repeats another until the client disconnects."""

    def __init__(self, first: bytes, further: bytes) -> None:
        self._first, self._further = first, further
        self._listener = native_socket(socket.AF_INET, socket.SOCK_STREAM)
        self._listener.bind((HOST, 0))
        self._listener.listen()
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}/"
        self.said = 0
        self._thread = threading.Thread(target=self._talk)

    @contextmanager
    def running(self) -> Iterator[None]:
        self._thread.start()
        yield
        self._thread.join()
        self._listener.close()

    def _talk(self) -> None:
        sock, _ = self._listener.accept()
        with suppress(OSError), sock:
            sock.recv(65_536)
            sock.sendall(self._first)
            while self._further and self.said < GIVE_UP_BYTES:
                sock.sendall(self._further)
                self.said += len(self._further)


def deliver(talker: RawServer, payload: bytes = b"{}\n") -> str:
    """Deliver a batch, and return the outcome."""
    with talker.running():
        sink = parse_sink(f"{talker.url}#gzip=no")
        way = create_transport(sink)
        try:
            way.deliver([payload])
        except DeliveryError as error:
            return explain_failure(error, sink)
        finally:
            way.close()
    return ""


def test_a_long_reason_phrase_is_truncated():
    problem = deliver(RawServer(b"HTTP/1.1 500 " + b"x" * 60_000 + b"\r\nContent-Length: 0\r\n\r\n", b""))
    assert problem.endswith("500 " + "x" * 200)


def test_a_negative_chunk_size_is_a_failure_and_not_a_crash() -> None:
    assert "the answer is incomplete" in deliver(RawServer(CHUNKED + b"-5\r\nabc\r\n", b""))


@pytest.mark.parametrize(
    ("first", "further", "problem"),
    [
        (b"", b"HTTP/1.1 100 Continue\r\n\r\n" * 4000, "a response that is not HTTP"),
        (CHUNKED + b"-1\r\n", b"x" * 100_000, "the answer is incomplete"),
        (CHUNKED + b"0\r\n", b"a: b\r\n" * 20_000, ""),  # the status was received, which is enough
        (OK + b"\r\n", b"x" * 100_000, ""),
    ],
    ids=["continue", "chunk", "trailers", "body"],
)
def test_an_endless_response_is_aborted_without_blocking_the_hub(
    first: bytes, further: bytes, problem: str
) -> None:
    talker = RawServer(first, further)
    turns = 0

    def count() -> None:
        nonlocal turns
        while True:
            gevent.sleep(0)
            turns += 1

    counting = gevent.spawn(count)
    assert problem in deliver(talker)
    counting.kill()
    assert talker.said < GIVE_UP_BYTES / 2
    assert turns > 3


def test_a_response_sent_before_an_early_close_is_read() -> None:
    large = b"x" * 32 * 1024 * 1024
    too_large = b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n"
    assert "413 Content Too Large" in deliver(RawServer(too_large, b""), large)
    assert "closed the connection" in deliver(RawServer(b"", b""), large)


@pytest.mark.parametrize(
    ("answer", "advice"),
    [
        (b"301 Moved Permanently\r\nLocation: https://h/in", "log.sinks: https://h/in may be"),
        (b"415 Unsupported Media Type", "add the option &type=application/json"),
    ],
)
def test_a_failure_caused_by_settings_names_them(answer: bytes, advice: str) -> None:
    assert advice in deliver(RawServer(b"HTTP/1.1 " + answer + b"\r\nContent-Length: 0\r\n\r\n", b""))


def test_a_stalled_tls_handshake_leaks_no_descriptor(closes_its_sockets: None) -> None:
    with native_socket() as silent:
        silent.bind((HOST, 0))
        silent.listen()
        way = create_transport(parse_sink(f"https://{HOST}:{silent.getsockname()[1]}/"))
        with pytest.raises(gevent.Timeout), gevent.Timeout(0.1):
            way.deliver([b"{}\n"])
        way.close()


@pytest.mark.parametrize(
    ("value", "wait_s"),
    [
        ("", 0),
        ("120", 120),
        ("999999", 3600),
        ("Tue, 22 Dec 2026 00:01:00 GMT", 60),
        ("Tue, 22 Dec 2026 00:00:00 GMT", 0),
        ("soon", 0),
    ],
)
def test_retry_after_is_parsed(value: str, wait_s: float) -> None:
    assert retry_after_s(Response(429, "", {"Retry-After": value}, b""), 1_797_897_600.0) == wait_s
