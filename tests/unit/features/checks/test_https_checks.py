"""The TLS options of an HTTPS health check, against a server with a certificate for its public name."""

import ssl
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from gossip.common.config.checks import CheckSpec, parse_check
from gossip.features.checks.runner import run_check
from tests.support.processes import DEADLINE_S
from tests.support.tls import named_ca

NAME = "shop.example.org"


class VirtualHosts(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200 if self.headers["Host"] in (NAME, f"{NAME}:8443") else 421)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Shop").issue_cert(NAME).configure_cert(context)
    with HTTPServer(("127.0.0.1", 0), VirtualHosts) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}/health"
        server.shutdown()


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (f"name={NAME}&ca=CA", None),
        (f"name={NAME}:8443&ca=CA", None),
        (f"name={NAME}&verify=false", None),
        ("verify=false", "HTTP 421"),
        ("ca=CA", "certificate: issued for another name; set #name=HOST in the URL"),
        ("ca=CA&name=other.example.org", "certificate: issued for another name; set #name=HOST in the URL"),
        (f"name={NAME}", "certificate: unknown issuer; set #ca=FILE in the URL"),
        ("ca=/no/such.pem", "/no/such.pem: "),
    ],
)
def test_the_options_decide_which_certificate_passes(
    url: str, tmp_path: Path, options: str, reason: str | None
) -> None:
    named_ca("Shop").cert_pem.write_to_path(tmp_path / "ca.pem")
    check = parse_check(f"{url}#{options.replace('CA', str(tmp_path / 'ca.pem'))}")
    result = run_check(check, DEADLINE_S)
    assert result is None if reason is None else (result or "").startswith(reason), result


@pytest.mark.parametrize(
    "text",
    [
        *(f"https://a/#{bad}" for bad in ("nmae=b", "name=", "name", "name=a/b", "verify=no")),
        *(f"http://a/#name={bad}" for bad in (":80", "a:0", "a:65536", "a:b", "me@a", "::1", "http://a")),
        "https://a/#ca=a&verify=false",
        "http://a/#name=b&ca=c",
        "tcp://a:1#name=b",
        "tcp://a:1#verify=false",
    ],
)
def test_a_wrong_option_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"expected "):
        parse_check(text)


@pytest.mark.parametrize("fragment", ["top", "/status?full=1"])
def test_an_ordinary_fragment_is_not_an_option(fragment: str) -> None:
    assert parse_check(f"https://a/#{fragment}") == CheckSpec("https", "https://a/")
