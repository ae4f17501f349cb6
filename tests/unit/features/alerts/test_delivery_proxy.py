"""HTTPS alerts go through the environment's proxy; all other requests connect directly."""

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent import socket, ssl
from gevent.pywsgi import WSGIServer
from gevent.server import StreamServer

from gossip.common.config.receivers import parse_receiver
from gossip.features.alerts.delivery import NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from tests.support.processes import free_ports
from tests.support.tls import named_ca

SITE = "localhost"
ASKED: list[bytes] = []


@pytest.fixture
def chat(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """An HTTPS webhook whose certificate is valid only for a host name."""
    ca, context = tmp_path / "ca.pem", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").cert_pem.write_to_path(ca)
    named_ca("Ours").issue_cert(SITE).configure_cert(context)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    for name in ("HTTPS_PROXY", "all_proxy", "ALL_PROXY", "no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)

    def answer(_: dict[str, Any], start: Any) -> list[bytes]:
        start("200 OK", [])
        ASKED.append(b"the chat")
        return []

    ASKED.clear()
    server = WSGIServer(("127.0.0.1", 0), answer, log=None, ssl_context=context)
    server.start()
    yield f"https://{SITE}:{server.server_port}/"
    server.stop()


@pytest.fixture
def proxy() -> Iterator[str]:
    """A proxy that connects to whatever it is asked for."""

    def pass_on(source: Any, target: Any) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def serve(sock: Any, _: object) -> None:
        asked = b""
        while not asked.endswith(b"\r\n\r\n"):
            asked += sock.recv(1)
        ASKED.extend(asked.split(b"\r\n")[:3])
        place = asked.split()[1].decode().rpartition(":")
        with closing(socket.create_connection((place[0], int(place[2])))) as there:
            sock.sendall(b"HTTP/1.1 200 Connected\r\n\r\n")
            gevent.joinall([gevent.spawn(pass_on, sock, there), gevent.spawn(pass_on, there, sock)])

    server = StreamServer(("127.0.0.1", 0), serve)
    server.start()
    yield f"http://me:p%40ss@127.0.0.1:{server.server_port}"
    server.stop()


def post(url: str) -> None:
    send_alert(parse_receiver(url), lambda: AlertMessage("web-1 is dead.", {}))


@pytest.mark.usefixtures("remote_loopback")
def test_a_message_goes_through_the_proxy(chat: str, proxy: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", proxy)
    post(chat)
    place = chat.removeprefix("https://").strip("/").encode()
    ways = [b"CONNECT %b HTTP/1.1" % place, b"Host: " + place, b"Proxy-Authorization: Basic bWU6cEBzcw=="]
    assert [*ways, b"the chat"] == ASKED
    monkeypatch.setenv("no_proxy", SITE)
    post(chat)
    assert ASKED[4:] == [b"the chat"]


@pytest.mark.parametrize(
    "named", ["http://127.0.0.1:{port}", "127.0.0.1:{port}", "socks5://127.0.0.1:1", "x y"]
)
@pytest.mark.usefixtures("remote_loopback")
def test_a_broken_proxy_is_bypassed_only_for_hosts_in_no_proxy(
    chat: str, named: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", named.format(port=free_ports(1)[0]))
    with pytest.raises(NotDelivered, match="no_proxy"):
        post(chat)
    monkeypatch.setenv("no_proxy", SITE)
    post(chat)
    assert ASKED == [b"the chat"]


def test_a_receiver_on_loopback_is_reached_directly(
    chat: str, proxy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", proxy)
    post(chat)
    assert ASKED == [b"the chat"]
