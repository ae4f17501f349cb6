"""A webhook whose certificate is from a private CA."""

import ssl
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from gossip.common.config.loader import load_settings
from gossip.common.config.receivers import parse_receiver
from gossip.features.alerts.delivery import NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from gossip.ops.doctor.checks_and_alerts import check_receivers
from gossip.server.requirements import find_runtime_faults
from tests.support.tls import named_ca

MESSAGE = AlertMessage("web-1 is down", {"event": "lost"})


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def url() -> Iterator[str]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Chat").issue_cert("127.0.0.1").configure_cert(context)
    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}/hook"
        server.shutdown()


def test_the_option_ca_decides_which_certificate_is_trusted(url, tmp_path):
    for name in ("Chat", "Other"):
        named_ca(name).cert_pem.write_to_path(tmp_path / name)
    assert not send_alert(parse_receiver(f"{url}#ca={tmp_path}/Chat"), lambda: MESSAGE).odd_response
    assert [*check_receivers([f"{url}#ca={tmp_path}/Chat"], {})] == []
    with pytest.raises(NotDelivered, match="TLS handshake"):
        send_alert(parse_receiver(f"{url}#ca={tmp_path}/Other"), lambda: MESSAGE)


def test_a_missing_file_is_reported_before_the_first_alert(tmp_path):
    settings = load_settings(sets=[f"notify.urls=https://127.0.0.1/hook#ca={tmp_path}/missing.pem"])
    (fault,) = find_runtime_faults(settings)
    assert fault.startswith("notify.urls, option ca")
