"""The HTTP client: stages of failure, TLS options, proxies, redirects and the reuse of connections."""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent import socket, ssl
from gevent.server import StreamServer

from gossip.server.net.outbound import http_client
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import (
    Content,
    RedirectError,
    RequestError,
    Response,
    Stage,
    parse_retry_after,
)
from gossip.server.net.outbound.http_proxy import find_proxy
from gossip.server.net.outbound.https import TlsOptions
from tests.support.alerts.scripted_http import REQUESTS, StartServer, scripted_servers
from tests.support.log.web_collector import Reply, StartCollector, WebCollector, web_collectors
from tests.support.peers import ON_LOOPBACK, FakePeer
from tests.support.processes import HOST, ROOT, free_ports
from tests.support.tls import named_ca

pytestmark = ON_LOOPBACK
SITE = "site.test"
KEY = {"X-Api-Key": "k"}


@pytest.fixture(autouse=True)
def no_proxy_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.fixture
def serve() -> Iterator[StartCollector]:
    with web_collectors() as start:
        yield start


@pytest.fixture
def scripted() -> Iterator[StartServer]:
    with scripted_servers() as start:
        yield start


@pytest.fixture
def site(serve: StartCollector) -> WebCollector:
    """An HTTPS server whose certificate is valid only for SITE."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").issue_cert(SITE).configure_cert(context)
    return serve(Reply(200, b"all\n  well"), ssl_context=context)


@pytest.fixture
def trusting(tmp_path: Path) -> TlsOptions:
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    return TlsOptions(SITE, str(tmp_path / "ca.pem"))


@pytest.fixture
def silent() -> Iterator[str]:
    """The address of a listener that never responds."""
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        listener.listen()
        yield f"{HOST}:{listener.getsockname()[1]}"


def failure(url: str, **options: Any) -> RequestError:
    with pytest.raises(RequestError) as caught:
        HttpClient(use_proxy=True).request("GET", url, **options)
    return caught.value


def test_each_failure_names_its_stage(scripted: StartServer, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_such_name(*_: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    monkeypatch.setattr("gossip.server.net.resolver.lookup_host", no_such_name)
    urls = (f"http://{SITE}/", f"http://{HOST}:{free_ports(1)[0]}/", scripted(""), scripted("220 mail\n"))
    assert [(error.stage, error.reason) for error in map(failure, urls)] == [
        (Stage.LOOKUP, "hostname not found"),
        (Stage.CONNECT, "refuses connections"),
        (Stage.RECEIVER, "closed the connection without a response"),
        (Stage.RECEIVER, "sent a response that is not HTTP"),
    ]


@pytest.mark.usefixtures("remote_loopback")
def test_a_timeout_names_its_stage(silent: str, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [failure(f"{scheme}://{silent}/", timeout_s=0.3) for scheme in ("http", "https")]
    monkeypatch.setenv("https_proxy", silent)
    errors.append(failure(f"https://{silent}/", timeout_s=0.3))
    assert [error.stage for error in errors] == [Stage.RECEIVER, Stage.TLS, Stage.PROXY]
    assert all(error.is_timeout and "no answer within 0.3 s" in error.reason for error in errors)


def test_the_deadline_covers_a_response_that_trickles_in() -> None:
    def trickle(connection: socket.socket, peer: FakePeer) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\nX: ")
        while not peer.finished.wait(0.01):
            connection.sendall(b"x")

    with FakePeer(trickle) as server:
        assert failure(f"http://{server.address}/", timeout_s=0.2).is_timeout


def test_a_body_that_never_comes_does_not_hide_the_status(monkeypatch: pytest.MonkeyPatch) -> None:
    def stall(connection: socket.socket, peer: FakePeer) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
        peer.finished.wait()

    monkeypatch.setattr("gossip.server.net.outbound.http_exchange._BODY_WAIT_S", 0.05)
    with FakePeer(stall) as server:
        response = HttpClient().request("GET", f"http://{server.address}/")
    assert (response.status, response.body) == (200, b"")


def test_tls_options_apply_to_one_request(site: WebCollector, trusting: TlsOptions) -> None:
    url = f"https://{site.address}/"
    with closing(HttpClient(keep_alive=True)) as client:
        assert client.request("GET", url, tls=trusting).text == "all well"
        assert client.request("GET", url, tls=TlsOptions(verify=False)).status == 200
        for options, reason in [
            (TlsOptions(SITE), "certificate: unable to get local issuer"),
            (trusting._replace(server_name=""), "certificate: IP address mismatch"),
            (TlsOptions(ca_file="/no/Such.pem"), "/no/Such.pem: "),
        ]:
            with pytest.raises(RequestError, match=reason) as caught:
                client.request("GET", url, tls=options)
            assert caught.value.stage is Stage.TLS


@pytest.mark.usefixtures("remote_loopback")
def test_a_refusing_proxy_is_not_bypassed(
    site: WebCollector, trusting: TlsOptions, scripted: StartServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", scripted("HTTP/1.1 407 Who are you\n\n"))
    error = failure(f"https://{site.address}/", tls=trusting)
    assert error.stage is Stage.PROXY and "pass" not in error.reason
    assert "refused the connection: HTTP 407 Who are you" in error.reason and "no_proxy" in error.reason
    assert [method for method, *_ in REQUESTS] == ["CONNECT"]


@pytest.mark.usefixtures("remote_loopback")
def test_an_unusable_proxy_setting_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("all_proxy", f"socks5://me:secret@{HOST}:1")
    reason = failure(f"https://{HOST}:{free_ports(1)[0]}/").reason
    assert "expected http://HOST:PORT" in reason and "secret" not in reason


@pytest.mark.usefixtures("remote_loopback")
def test_plain_http_and_health_checks_never_use_the_proxy(
    site: WebCollector, trusting: TlsOptions, serve: StartCollector, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy = serve(Reply(403))
    monkeypatch.setenv("all_proxy", proxy.address)
    assert HttpClient().request("GET", f"https://{site.address}/", tls=trusting).status == 200
    assert HttpClient(use_proxy=True).request("GET", f"http://{serve().address}/").status == 200
    assert proxy.requests == []


@pytest.mark.parametrize(
    ("host", "is_direct"),
    [("a.corp.test", True), ("10.1.2.3", True), ("fd00::1", True), ("192.0.2.1", False), ("b.test", False)],
)
def test_no_proxy_lists_domains_and_networks(
    host: str, is_direct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", ".corp.test, 10.0.0.0/8,fd00::/8")
    assert (find_proxy(host, 443) is None) == is_direct


def test_credentials_follow_a_redirect_only_within_their_origin(serve: StartCollector) -> None:
    other = serve()
    moves = {"/a": "/b", "/b": f"http://{other.address}/c", "/d": ""}
    first = serve(
        lambda request: Reply(307 if moves[request.path] else 200, b"", {"Location": moves[request.path]})
    )
    other.reply = Reply(308, b"", {"Location": f"http://{first.address}/d"})
    response = HttpClient().request(
        "POST", f"http://{first.address}/a", Content(b"x"), credentials=KEY, follow=(307, 308)
    )
    requests = first.requests + other.requests
    assert {each.path: each.headers.get("x-api-key") for each in requests} == {
        "/a": "k",
        "/b": "k",
        "/c": None,
        "/d": None,
    }
    assert response.status == 200 and {each.body for each in requests} == {b"x"}


def test_a_redirect_from_https_to_http_is_refused(
    site: WebCollector, trusting: TlsOptions, serve: StartCollector
) -> None:
    plain = serve()
    site.reply = Reply(307, b"", {"Location": f"http://{plain.address}/"})
    assert isinstance(failure(f"https://{site.address}/", tls=trusting, follow=(307,)), RedirectError)
    assert plain.requests == []


def test_a_connection_is_reused_until_the_name_is_due_for_a_lookup(
    serve: StartCollector, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = serve(Reply(204)), serve()
    current = [old]
    monkeypatch.setattr(
        "gossip.server.net.resolver.lookup_host",
        lambda *_: socket.getaddrinfo(HOST, current[0].port, type=socket.SOCK_STREAM),
    )
    with closing(HttpClient(keep_alive=True)) as client:
        client.request("GET", f"http://{SITE}/")
        current[0] = new
        client.request("GET", f"http://{SITE}/")
        monkeypatch.setattr(http_client, "_CONNECTION_AGE_MAX_S", 0.0)
        client.request("GET", f"http://{SITE}/")
    assert old.requests[0].client_port == old.requests[1].client_port
    assert [each.headers["host"] for each in new.requests] == [SITE]


def test_a_callers_own_timeout_passes_through(silent: str) -> None:
    with pytest.raises(gevent.Timeout), gevent.Timeout(0.05):
        HttpClient().request("GET", f"http://{silent}/", timeout_s=60)


@pytest.mark.parametrize(
    ("header", "body", "wait_s"),
    [
        ("0.5", b"", 0.5),
        ("", b'{"parameters":{"retry_after": 7}}', 7),
        ("Thu, 01 Jan 1970 00:01:00 GMT", b"", 50),
        ("-1", b"", None),
        ("²", b"", None),
        ("", b"", None),
    ],
)
def test_retry_after(header: str, body: bytes, wait_s: float | None) -> None:
    assert parse_retry_after(Response(429, "", {"Retry-After": header}, body), 10.0) == wait_s


def test_a_date_without_a_zone_is_in_utc(monkeypatch: pytest.MonkeyPatch) -> None:
    response = Response(429, "", {"Retry-After": "Thu Jan  1 00:01:00 1970"}, b"")
    with monkeypatch.context() as abroad:
        abroad.setenv("TZ", "EST5")
        time.tzset()
        wait_s = parse_retry_after(response, 10.0)
    time.tzset()
    assert wait_s == 50


@pytest.mark.parametrize(
    ("entry", "host", "is_direct"),
    [
        ("*.corp.test", "a.b.corp.test", True),
        ("*.CORP.test:443", "a.corp.test.", True),
        ("*", "a.test", True),
        ("[fd00::1]:443", "fd00::1", True),
        ("*.corp.test", "notcorp.test", False),
        ("*.corp.test:8443", "a.corp.test", False),
    ],
)
def test_no_proxy_takes_wildcards_and_ports(
    entry: str, host: str, is_direct: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", f"localhost,{entry}")
    assert (find_proxy(host, 443) is None) == is_direct


def test_a_client_certificate_that_is_refused_after_the_handshake_is_a_tls_failure() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").issue_cert(SITE).configure_cert(context)
    context.verify_mode = ssl.CERT_REQUIRED

    def refuse(sock: socket.socket, _: object) -> None:
        with pytest.raises(ssl.SSLError):
            context.wrap_socket(sock.dup(), server_side=True)
        while sock.recv(65_536):
            pass

    with closing(StreamServer((HOST, 0), refuse)) as server:
        server.start()
        error = failure(f"https://{HOST}:{server.server_port}/", tls=TlsOptions(verify=False))
    assert error.stage is Stage.TLS and "certificate required" in error.reason


def test_urllib3_is_loaded_with_the_first_client() -> None:
    script = """
import sys
from gevent import ssl
from gevent.pywsgi import WSGIServer
import gossip.features.alerts.delivery, gossip.features.checks.checker, gossip.server.log.ship.stream_shipper
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.https import TlsOptions
print("urllib3" in sys.modules)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1])
page = lambda _, start: start("200 OK", []) and [b"up"]
server = WSGIServer(("127.0.0.1", 0), page, log=None, ssl_context=context)
server.start()
url = f"https://127.0.0.1:{server.server_port}/"
print(HttpClient().request("GET", url, tls=TlsOptions(verify=False)).text)
"""
    with named_ca("Ours").issue_cert(SITE).private_key_and_cert_chain_pem.tempfile() as pem:
        done = subprocess.run(
            [sys.executable, "-c", script, pem], cwd=ROOT, capture_output=True, text=True, check=False
        )
    assert done.stdout.split() == ["False", "up"], done.stderr


@pytest.mark.usefixtures("remote_loopback")
def test_a_silent_proxy_is_not_bypassed(
    site: WebCollector, trusting: TlsOptions, silent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("https_proxy", silent)
    error = failure(f"https://{site.address}/", tls=trusting, timeout_s=1)
    assert error.stage is Stage.PROXY and "no_proxy" in error.reason


def test_loopback_never_goes_through_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    local = ["127.0.0.1", "127.8.9.1", "::1", "::ffff:127.0.0.1", "localhost", "LocalHost.", "chat.localhost"]
    remote = ["127.corp.test", "localhost.corp.test", "notlocalhost", "192.0.2.1"]
    assert [host for host in local + remote if find_proxy(host, 443) is None] == local
