"""Shipping over TCP and UDP. A batch counts as delivered once it is read, which TCP does not report."""

import re
import select
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import gevent
import gevent.event
import pytest
from gevent import ssl
from gevent.server import StreamServer

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship import transports
from gossip.server.log.ship.tcp import shutdown_and_drain
from gossip.server.log.ship.transports import create_transport
from gossip.server.net.outbound import dial
from tests.support.log.collectors import ShippingLogFactory, event_numbers, shipping_logs
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports
from tests.support.tolerant_servers import TolerantStreamServer

pytestmark = [pytest.mark.filterwarnings("error::ResourceWarning"), pytest.mark.portable]
QUICK = "confirm_s=0.05"


@pytest.fixture
def ship(closes_its_sockets: None) -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


class Reader:
    """A TCP collector, perhaps with TLS, that reads to the end; `mood` says how it ends."""

    def __init__(self, **tls: object) -> None:
        (self.port,) = free_ports(1)
        self.moods: list[str] = []
        self.data = b""
        self.connections = 0
        self.receive_bytes = 262_144
        self._tls = tls

    @contextmanager
    def running(self) -> Iterator[None]:
        listener = gevent.socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self.receive_bytes)
        listener.bind((HOST, self.port))
        listener.listen()
        server = TolerantStreamServer(listener, self._take, **self._tls)
        server.start()
        yield
        server.stop(1)

    def _take(self, sock: socket.socket, _: object) -> None:
        self.connections += 1
        mood = self.moods.pop(0) if self.moods else ""
        data = b""
        if mood:
            wait_until(lambda: len(sock.recv(100, socket.MSG_PEEK)) == 100)
        if mood == "ends early":  # and reads no more, so that most of it is still on the other side
            sock.shutdown(socket.SHUT_WR)
            gevent.sleep(0.2)
            return
        if mood == "dies":  # with unread data in its buffers, which its kernel has acknowledged
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            return
        while part := sock.recv(65_536):
            data += part
            if mood == "cuts":
                return
        self.data += data


@pytest.mark.parametrize("mood", ["dies", "cuts"])
def test_events_that_a_dead_collector_had_not_read_are_resent(
    mood: str, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    reader = Reader()
    reader.moods = [mood, mood]
    with reader.running():
        one = ship(tmp_path, f"tcp://{HOST}:{reader.port}?confirm_s=0", batch_max_events=5000)
        one.emit_numbered(2000)
        wait_until(lambda: one.router.shipper_views()[0].sent == 2000, "all sent")
    assert one.router.shipper_views()[0].retries == 2
    assert event_numbers(reader.data.splitlines()) == list(range(2000))


def test_without_the_close_handshake_one_connection_is_reused(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    reader = Reader()
    with reader.running():
        one = ship(tmp_path, f"tcp://{HOST}:{reader.port}?confirm=sent", batch_max_events=10)
        one.emit_numbered(100)
        wait_until(lambda: one.router.shipper_views()[0].sent == 100, "all sent")
        one.router.close(1)
        wait_until(lambda: reader.data, "its end")
    assert reader.connections == 1
    assert event_numbers(reader.data.splitlines()) == list(range(100))


def test_a_batch_is_not_accepted_if_the_collector_closes_early(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    reader = Reader()
    reader.receive_bytes = 4096
    reader.moods = ["ends early"]
    with reader.running():
        one = ship(tmp_path, f"tcp://{HOST}:{reader.port}?confirm_s=0", batch_wait_s=1.0)
        one.emit_numbered(900, text="x" * 1000)
        wait_until(lambda: one.router.shipper_views()[0].sent == 900, "all sent")
    assert one.router.shipper_views()[0].retries == 1
    assert "before it had everything" in str(one.reports_named("shipping_failed")[0]["reason"])
    assert event_numbers(reader.data.splitlines()) == list(range(900))


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("tls") / "both.pem"
    made = f"-x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN={HOST}"
    names = ["-addext", f"subjectAltName=IP:{HOST}", "-keyout", str(path), "-out", str(path) + ".crt"]
    subprocess.run(["openssl", "req", *made.split(), *names], check=True, capture_output=True)
    with path.open("a") as file:
        file.write(Path(str(path) + ".crt").read_text())
    return path


def test_tls_is_checked_and_counted_messages_arrive(
    certificate: Path, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    reader = Reader(ssl_context=context)
    url = f"syslog+tls://{HOST}:{reader.port}?{QUICK}"
    with reader.running():
        one = ship(tmp_path / "a", f"{url}&ca={certificate}&facility=local0", batch_max_events=10)
        one.emit_numbered(25)
        wait_until(lambda: one.router.shipper_views()[0].sent == 25, "all sent")
        messages, rest = [], reader.data
        while rest:
            length, _, rest = rest.partition(b" ")
            messages.append(rest[: int(length)])
            rest = rest[int(length) :]
        assert messages[0].startswith(b"<134>1 20") and b" gossipd - setting_changed - {" in messages[0]
        assert event_numbers([message[message.index(b"{") :] for message in messages]) == list(range(25))
        two = ship(tmp_path / "b", url)
        two.emit_numbered(1)
        wait_until(lambda: two.reports_named("shipping_failed"), "the failure")
        assert "certificate verify failed" in str(two.reports_named("shipping_failed")[0]["reason"])
        assert two.router.shipper_views()[0].sent == 0


def test_a_collector_may_ask_for_a_certificate(
    certificate: Path, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    context.load_verify_locations(certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    reader = Reader(ssl_context=context)
    url = f"syslog+tls://{HOST}:{reader.port}?ca={certificate}&cert={certificate}&{QUICK}"
    with reader.running():
        one = ship(tmp_path / "a", url)
        one.emit_numbered(1)
        wait_until(lambda: one.router.shipper_views()[0].sent == 1, "the event sent")
        two = ship(tmp_path / "b", f"{url}&key={tmp_path / 'none'}")
        two.emit_numbered(1)
        wait_until(lambda: two.reports_named("shipping_failed"), "the failure")
    assert "No such file" in str(two.reports_named("shipping_failed")[0]["reason"])


def test_the_end_of_tls_waits_for_a_collector_that_is_slow_to_read(certificate: Path) -> None:
    context, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_cert_chain(certificate)
    trusting.load_verify_locations(certificate)
    is_full = gevent.event.Event()
    received = b""

    def take(sock: gevent.socket.socket, _: object) -> None:
        nonlocal received
        is_full.wait()
        with gevent.socket.socket(fileno=sock.detach()) as below_tls:
            while part := below_tls.recv(1_000_000):
                received += part

    server = StreamServer((HOST, 0), take, ssl_context=context)
    server.start()
    with trusting.wrap_socket(gevent.socket.create_connection(server.address), server_hostname=HOST) as sock:
        sock.settimeout(0)
        with pytest.raises(BlockingIOError):
            while True:
                gevent.socket.socket.send(sock, b"x" * 65_536)  # below TLS, too
        ending = gevent.spawn(shutdown_and_drain, sock)
        gevent.sleep(0)
        is_full.set()
        ending.get(timeout=WAIT_TIMEOUT_S)
    server.stop()
    assert received.rpartition(b"x" * 1000)[2].startswith(b"\x17\x03\x03\0\x13"), "an alert"


def test_datagrams_are_sent_singly_and_an_oversized_one_is_refused(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((HOST, 0))
        sock.settimeout(WAIT_TIMEOUT_S)
        one = ship(tmp_path, f"syslog+udp://{HOST}:{sock.getsockname()[1]}")
        one.emit_numbered(2)
        one.emit_numbered(1, text="x" * 70_000)
        one.emit_numbered(1)
        wait_until(lambda: one.router.shipper_views()[0].sent == 3, "all but one sent")
        received = [sock.recv(65_536) for _ in range(3)]
    assert received[0].startswith(b"<30>1 ")
    assert event_numbers([message[message.index(b"{") :] for message in received]) == [0, 1, 3]
    assert one.router.shipper_views()[0].refused == 1


def test_datagrams_follow_a_name_that_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transports, "_LOOK_UP_EVERY_S", 0.0)
    found: list[object] = []
    monkeypatch.setattr(dial, "lookup_addresses", lambda *_: found or fail())

    def fail() -> None:
        raise OSError("no name server")

    way = create_transport(parse_sink("syslog+udp://collector:1"))
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as old,
        socket.socket(type=socket.SOCK_DGRAM) as new,
    ):
        for sock, texts in ((old, [b"1", b"2"]), (new, [b"3"])):
            sock.bind((HOST, 0))
            sock.settimeout(WAIT_TIMEOUT_S)
            found[:] = [(socket.AF_INET, socket.SOCK_DGRAM, 0, "", sock.getsockname())]
            for text in texts:
                way.deliver([text])
                found.clear()  # the next look-up fails, and it goes on to the address that it has
            assert [sock.recv(9) for _ in texts] == texts
    way.close()


def test_datagrams_go_to_the_next_address_after_a_refusal(
    ship: ShippingLogFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((HOST, 0))
        addresses = [(HOST, *free_ports(1)), sock.getsockname()]
        found = [(socket.AF_INET, socket.SOCK_DGRAM, 0, "", address) for address in addresses]
        monkeypatch.setattr(dial, "lookup_addresses", lambda *_: found)
        ship(tmp_path, "syslog+udp://collector:1").emit_numbered(3)
        wait_until(lambda: select.select([sock], [], [], 0)[0], "a datagram at the second address")


def test_other_greenlets_run_between_datagrams() -> None:
    sock = gevent.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind((HOST, 0))
    way = create_transport(parse_sink(f"syslog+udp://{HOST}:{sock.getsockname()[1]}"))
    way.deliver([b"x"])
    turns: list[int] = []
    waiting = gevent.spawn(turns.append, 1)
    way.deliver([b"x"] * 1000)
    way.close()
    sock.close()
    waiting.kill()
    assert turns


def test_a_hanging_lookup_uses_one_thread_however_often_it_is_retried(
    ship: ShippingLogFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looked_up: list[object] = []
    answered = gevent.event.Event()

    def hang(host: str, port: int, kind: int) -> list[object]:
        looked_up.append((host, port))
        answered.wait()
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr("gossip.server.net.resolver.lookup_host", hang)
    one = ship(tmp_path, "tcp://hangs.example:9", ship_timeout_s=0.02)
    one.emit_numbered(1)
    wait_until(lambda: one.router.shipper_views()[0].retries >= 3, "three failures")
    assert looked_up == [("hangs.example", 9)]
    answered.set()
    wait_until(lambda: len(looked_up) > 1, "another look-up, now that the first has failed")


def test_a_reused_connection_follows_a_name_that_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transports, "_LOOK_UP_EVERY_S", 0.0)
    old, new = Reader(), Reader()
    transport = create_transport(parse_sink("tcp://collector:1?confirm=sent"))
    with old.running(), new.running():
        for reader in (old, old, new):
            found = socket.getaddrinfo(HOST, reader.port, type=socket.SOCK_STREAM)
            monkeypatch.setattr(dial, "lookup_addresses", lambda *_, found=found: found)
            transport.deliver([b"x"])
        transport.close()
        wait_until(lambda: (old.data, new.data) == (b"xx", b"x"), "all read")
    assert old.connections == 1


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
def test_the_local_syslog_socket_may_appear_late_and_be_replaced(
    kind: int, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with tempfile.TemporaryDirectory() as directory:  # a socket's path is limited to about 100 bytes
        path = Path(directory, "log")
        one = ship(tmp_path, f"syslog+unix://{path}?facility=local0")
        for number in range(2):
            one.emit_numbered(1)
            wait_until(
                lambda number=number: len(one.reports_named("shipping_failed")) > number, "the failure"
            )
            with gevent.socket.socket(socket.AF_UNIX, kind) as daemon, gevent.Timeout(WAIT_TIMEOUT_S):
                daemon.bind(str(path))
                if kind == socket.SOCK_STREAM:
                    daemon.listen()
                with daemon.accept()[0] if kind == socket.SOCK_STREAM else daemon as sock:
                    message = sock.recv(65_536)
            path.unlink()
            found = re.fullmatch(rb"<134>\w{3} [ \d]\d \d\d:\d\d:\d\d gossipd: (\{.*\})\n?", message)
            assert found and event_numbers([found[1]]) == [number]
