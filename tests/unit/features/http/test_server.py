"""The HTTP server on loopback: valid, malformed and slow requests, and crashing handlers."""

import errno
import gc
import json
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any

import gevent
import pytest
from gevent import Timeout, socket
from gevent.pywsgi import WSGIServer
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.core.settings import HttpSettings
from gossip.features.http.pages import HttpResponse
from gossip.features.http.server import CLIENT_KEY, HttpServer
from gossip.process.wiring import open_http
from tests.support.config_helpers import error_of
from tests.support.crashes import CRASHES
from tests.support.daemons import StartDaemon
from tests.support.metrics import parse_samples
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S, free_addresses
from tests.support.polling import wait_until
from tests.support.processes import HOST, HeadlessNode, free_ports, starting

pytestmark = ON_LOOPBACK
LONG = b"GET /long HTTP/1.1\r\n\r\n"
GET = b"GET /x?y=1 HTTP/1.1\r\nHost: x\r\nAccept: some/thing\r\n\r\n"
type Answer = Callable[[str, str, str, str], HttpResponse]


def echo(method: str, path: str, query: str, accept: str) -> HttpResponse:
    return HttpResponse("200 OK", f"{method} {path} {query} {accept}".encode())


def open_server(answer: Answer, settings: HttpSettings) -> HttpServer:
    keys = ("REQUEST_METHOD", "PATH_INFO", "QUERY_STRING", "HTTP_ACCEPT")
    return HttpServer(lambda environ: answer(*(environ.get(key, "") for key in keys)), settings)


@contextmanager
def serving(answer: Answer = echo, **given: Any) -> Iterator[int]:
    """Serve pages on a free port."""
    port = free_ports(1)[0]
    settings = HttpSettings(listen=f":{port}", **{"timeout_s": 5.0, **given})
    server = open_server(answer, settings)
    server.start(lambda late_s: None)
    try:
        yield port
    finally:
        server.close()


def dial(port: int) -> socket.socket:
    return socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_S)


def ask(port: int, request: bytes = GET) -> bytes:
    """Send a request and return all that comes until the end."""
    with dial(port) as sock:
        sock.sendall(request)
        return b"".join(iter(lambda: sock.recv(65_536), b""))


def get(port: int, path: str) -> tuple[int, bytes]:
    head, _, body = ask(port, f"GET {path} HTTP/1.1\r\n\r\n".encode()).partition(b"\r\n\r\n")
    return int(head.split()[1]), body


def test_a_request_is_answered_and_its_connection_ended() -> None:
    with serving() as port:
        head, _, body = ask(port).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 OK\r\n")
        assert body == b"GET /x y=1 some/thing"
        assert b"Content-Length: 21\r\n" in head and b"Connection: close" in head
        head, _, body = ask(port, GET.replace(b"GET", b"HEAD")).partition(b"\r\n\r\n")
        assert body == b"" and b"Content-Length: 22\r\n" in head
        assert ask(port, GET.replace(b"1.1", b"1.0")).endswith(b" y=1 some/thing")
        assert ask(port, GET + GET).count(b"HTTP/1.1 200") == 1


def test_a_request_frees_its_memory_without_the_garbage_collector() -> None:
    """A node rarely collects, and a thousand scrapes of the metrics would take 40 MiB."""
    clients = []

    def respond(environ):
        clients.append(weakref.ref(environ[CLIENT_KEY]))
        return HttpResponse("200 OK", b"fine")

    port = free_ports(1)[0]
    server = HttpServer(respond, HttpSettings(listen=f":{port}"))
    with ExitStack() as cleanup:
        server.start(lambda late_s: None)
        cleanup.callback(server.close)
        cleanup.callback(gc.enable)
        gc.disable()
        assert get(port, "/metrics") == (200, b"fine")
        wait_until(lambda: clients[0]() is None, "the handler to be freed")


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"rubbish\r\n\r\n", b"400"),
        (b"GET / HTTP/9.9\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\nContent-Length: many\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 200 + b"\r\n", b"400"),
        (b"GET /" + b"x" * 9000 + b" HTTP/1.1\r\n\r\n", b"414"),
        (b"GET / HTTP/1.1\r\n" + b"A: %s\r\n" % (b"b" * 4000) * 4 + b"\r\n", b"200"),
        (b"GET / HTTP/1.1\r\n" + b"A: %s\r\n" % (b"b" * 4000) * 5, b"431"),
        (b"GET / HTTP/1.1\r\nA: " + b"b" * 16_384, b"431"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\r\n\r\n", b"400"),  # TLS
        (b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello", b"200"),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", b"200"),
        (b"GET / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n", b"200"),
    ],
)
def test_malformed_requests_are_answered_without_side_effects(
    request_: bytes, status: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    with serving(timeout_s=60.0) as port:
        assert ask(port, request_).split()[1] == status
        assert get(port, "/")[0] == 200
    assert capsys.readouterr() == ("", "")


def long_or_short(*request: str) -> HttpResponse:
    return HttpResponse("200 OK", bytes(30_000_000 if request[1] == "/long" else 3))


@pytest.mark.parametrize("request_", [b"", LONG], ids=["sends for ever", "never reads"])
def test_slow_clients_are_dropped_at_the_deadline(request_: bytes) -> None:
    with serving(long_or_short, timeout_s=0.4) as port, dial(port) as sock:
        began = monotonic()
        sock.sendall(request_)
        with pytest.raises(OSError), Timeout(WAIT_TIMEOUT_S):
            while True:
                sock.send(b"x")
                gevent.sleep(0.02)
        assert monotonic() - began >= 0.4


@pytest.mark.parametrize("sent", [[b""], [b"GET / HT"], [LONG], [LONG, b"", b"G"]])
def test_slow_clients_do_not_delay_others(sent: list[bytes]) -> None:
    """The health check of a container waits three seconds; these would hold their places for a minute."""
    with serving(long_or_short, timeout_s=60.0) as port, ExitStack() as held:
        for number in range(40):
            held.enter_context(dial(port)).sendall(sent[number % len(sent)])
        assert get(port, "/healthz") == (200, bytes(3))


def test_a_long_answer_is_read_to_its_end_while_others_hold_connections() -> None:
    with serving(long_or_short, max_callers=4) as port, dial(port) as sock, ExitStack() as held:
        sock.sendall(LONG)
        begun = sock.recv(1000)
        for _ in range(20):
            held.enter_context(dial(port))
        assert get(port, "/") == (200, bytes(3))
        assert len(begun + b"".join(iter(lambda: sock.recv(1_000_000), b""))) > 30_000_000


def test_client_disconnect_is_not_a_crash() -> None:
    def answer(*request: str) -> HttpResponse:
        return HttpResponse("200 OK", bytes(3_000_000))

    with serving(answer, max_callers=2) as port:
        for request in (b"", b"GET / HT", b"GET / HTTP/1.1\r\nHo", GET):
            with dial(port) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")  # a reset
                sock.sendall(request)
                assert get(port, "/")[0] == 200  # by then the request was read as far as it goes
        assert get(port, "/")[0] == 200


def test_a_burst_waits_for_its_turn_and_the_probes_do_not():
    working = []
    may_finish = gevent.event.Event()

    def page(*request):
        if request[1] == "/x":
            working.append(request)
            may_finish.wait()
        return echo(*request)

    with serving(page, max_callers=2, timeout_s=600.0) as port, ExitStack() as held:
        clients = [held.enter_context(dial(port)) for _ in range(50)]
        for client in clients:
            client.sendall(GET)
        assert (get(port, "/readyz")[0], len(working)) == (200, 2)
        may_finish.set()
        assert {client.recv(12) for client in clients} == {b"HTTP/1.1 200"}


def test_beyond_the_limits_a_request_is_refused_and_an_idle_client_is_dropped(monkeypatch):
    monkeypatch.setattr("gossip.features.http.server._WAITING_MAX", 1)
    with serving(long_or_short, max_callers=1, timeout_s=600.0) as port, dial(port) as slow:
        slow.sendall(LONG)
        assert slow.recv(12) == b"HTTP/1.1 200"
        with dial(port) as idle, dial(port) as queued:
            queued.sendall(GET)
            assert idle.recv(12) == b""
            assert get(port, "/")[0] == 503
            slow.close()
            assert queued.recv(12) == b"HTTP/1.1 200"


def test_a_request_that_is_dropped_while_its_page_waits_is_not_a_crash():
    waiting = []

    def page(*request):
        if request[1] == "/x":
            waiting.append(request)
            gevent.sleep(600)
        return echo(*request)

    with serving(page, timeout_s=0.1) as port:  # fails if a greenlet crashes
        dropped = gevent.spawn(ask, port)
        wait_until(lambda: waiting, "the request")
        with dial(port):
            assert dropped.get() == b""


def test_handler_bug_returns_500_is_reported_and_the_next_client_is_served() -> None:

    def answer(method: str, path: str, query: str, accept: str) -> HttpResponse:
        if path == "/bug":
            raise OSError("a bug of ours")
        return echo(method, path, query, accept)

    with serving(answer) as port:
        assert get(port, "/bug")[0] == 500
        wait_until(lambda: CRASHES)
        assert "a bug of ours" in repr(CRASHES.pop().__cause__)
        assert get(port, "/")[0] == 200


def test_a_stream_goes_on_beyond_the_deadline_and_ends_with_its_reader() -> None:
    ended: list[str] = []

    def pieces(path: str) -> Iterator[bytes]:
        try:
            while True:
                yield bytes(3 if path == "/slow" else 3_000_000)
                gevent.sleep(0.05)
        finally:
            ended.append(path)

    def answer(method: str, path: str, query: str, accept: str) -> HttpResponse:
        return HttpResponse("200 OK", b"", stream=pieces(path))

    with serving(answer, timeout_s=0.2) as port, dial(port) as sock:
        sock.sendall(b"GET /slow HTTP/1.1\r\n\r\n")
        began = monotonic()
        while monotonic() < began + 0.5:
            assert sock.recv(1000)
        assert not ended
        with dial(port) as never_reads:
            never_reads.sendall(LONG)
            wait_until(lambda: ended == ["/long"])
        sock.close()
        wait_until(lambda: ended == ["/long", "/slow"])


def test_bug_in_a_stream_is_reported() -> None:

    def pieces() -> Iterator[bytes]:
        yield b"fine"
        raise ValueError("a bug of ours")

    with serving(lambda *request: HttpResponse("200 OK", b"", stream=pieces())) as port:
        assert b"fine" in ask(port)
        wait_until(lambda: CRASHES)
    assert "a bug of ours" in repr(CRASHES.pop().__cause__)


def test_running_out_of_descriptors_passes_and_is_no_bug(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    real, failures = WSGIServer.do_read, iter([errno.EMFILE, errno.ECONNABORTED])

    def do_read(server: WSGIServer) -> Any:
        number = next(failures, None)
        if number is not None:
            raise OSError(number, "no more")
        return real(server)

    monkeypatch.setattr(WSGIServer, "do_read", do_read)
    with serving() as port:
        assert get(port, "/")[0] == 200
    assert next(failures, None) is None
    assert capsys.readouterr().err == ""  # gevent would report it to the hub here


def test_a_node_is_watched_over_http(start: StartDaemon) -> None:
    one, other = free_addresses(2)
    node = start(one, other, state=1)
    settings = node.daemon._settings.current
    port = free_ports(1)[0]
    settings = replace(settings, http=HttpSettings(listen=f"127.0.0.1:{port}"))
    server = open_http(node.daemon, settings, node.log)
    assert server is not None
    try:
        assert get(port, "/healthz") == (200, b"ok\n")
        status, why = get(port, "/readyz")
        assert (status, why[:23]) == (503, b"the node knows no other")
        assert get(port, "/page/icon.svg")[0] == 421  # no browser sends so few headers
        assert get(port, "/healthz") == (200, b"ok\n")
        assert parse_samples(get(port, "/metrics")[1].decode())["gossipd_ready"] == 0

        peer = start(other, state=2)
        wait_until(lambda: get(port, "/readyz") == (200, b"ready\n"), "the peer as a member")
        peer.daemon.set_state(7)
        wait_until(lambda: node.states().get(other) == 7, "the new state")
        rows = json.loads(get(port, "/members?state=7")[1])
        assert [row["address"] for row in rows] == [str(other)]

        found = parse_samples(get(port, "/metrics")[1].decode())
        assert found['gossipd_members{status="ok"}'] == 2
        assert found["gossipd_state_changes_total"] == found["gossipd_convergence_lag_seconds_count"] == 1
        assert found["gossipd_convergence_lag_seconds_sum"] < 60
        assert found['gossipd_pulls_total{purpose="join",result="answered"}'] >= 1
        assert found["gossipd_callers_accepted_total"] >= 1
        wait_until(  # the peer's record may still be added to the table
            lambda: (
                parse_samples(get(port, "/metrics")[1].decode())["gossipd_table_bytes"]
                == len(node.daemon.driver.node.table.legacy.render())
            ),
            "the size of the table",
        )
        assert found["gossipd_ready"] == 1

        node.daemon.stop()
        assert get(port, "/readyz") == (503, b"the node is stopping\n")
        assert get(port, "/healthz") == (200, b"ok\n")
    finally:
        server.close()
    with pytest.raises(ConnectionRefusedError):
        dial(port)


def test_a_node_that_joins_lists_all_members_or_none(start: StartDaemon) -> None:
    """Prometheus drops every target that is missing from a list."""
    seed, *others, late = free_addresses(9)
    cluster = [start(seed), *(start(each, seed) for each in others)]
    wait_until(lambda: all(len(one.states()) == 8 for one in cluster), "all know all")
    # A request that times out on a busy host also ends the wait for that member.
    node = start(late, seed, interval_s=5.0, pull_timeout_s=60.0)
    health = node.daemon.readiness
    wait_until(lambda: health.why_incomplete() is None, "a list")
    assert len(node.states()) == 9


@pytest.mark.parametrize(
    ("listen", "expected"),
    [
        (":0", "; the port is a whole number from 1 to 65535, without leading zeros"),
        ("127.0.0.1", ", such as 127.0.0.1:5001 or [::1]:5001"),
        ("0.0.0.0:x", "; the port is a whole number from 1 to 65535, without leading zeros"),
    ],
)
def test_invalid_listen_address_is_rejected_in_one_line(listen: str, expected: str) -> None:
    message = error_of(sets=[f"http.listen={listen}"])
    allowed = '"", :port for loopback, interface:port, network:port or ip:port'
    assert message == f"--set http.listen={listen}: expected {allowed}{expected}"


@pytest.mark.parametrize("listen", ["", ":5101", "127.0.0.1:5101", "[::1]:5101", "0.0.0.0:5101", "[::]:5101"])
def test_valid_listen_addresses(listen: str) -> None:
    assert load_settings(sets=[f"http.listen={listen}"]).http.listen == listen


@pytest.mark.parametrize(
    ("listen", "host"), [(":{}", HOST), ("[::1]:{}", "::1"), ("127.0.0.2:{}", "127.0.0.2")]
)
def test_it_listens_there_and_nowhere_else(listen: str, host: str) -> None:
    port = free_ports(1)[0]
    server = open_server(echo, HttpSettings(listen=listen.format(port)))
    server.start(lambda late_s: None)
    try:
        for other in (HOST, "::1", "127.0.0.2"):
            with suppress(ConnectionRefusedError), socket.create_connection((other, port), WAIT_TIMEOUT_S):
                assert other == host
                host = ""
        assert host == ""
    finally:
        server.close()


def test_a_process_says_where_it_cannot_listen_and_serves_until_it_ends(tmp_path: Path) -> None:
    first, second, port = free_ports(3)
    with starting(tmp_path) as begin:
        node = begin(HeadlessNode, first, "--set", f"http.listen=:{port}")
        assert node.wait_event("http_opened")[0]["listen"] == f"{HOST}:{port}"
        refused = begin(HeadlessNode, second, "--set", f"http.listen=127.0.0.1:{port}")
        assert refused.wait_exit() == 1
        assert refused.stderr == (
            f"gossipd: http.listen = 127.0.0.1:{port}: the port is in use; stop the process using it, "
            "or choose another with --set http.listen\n"
        )
        assert get(port, "/healthz") == (200, b"ok\n")
        assert node.stop() == 0
        with pytest.raises(ConnectionRefusedError):
            dial(port)
