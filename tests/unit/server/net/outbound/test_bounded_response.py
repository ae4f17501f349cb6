"""Webhooks, proxies and health-check targets cannot make a node read an endless response."""

import pytest

from gossip.common.config.receivers import parse_receiver
from gossip.features.alerts.delivery import MaybeDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import RequestError
from tests.support.peers import ON_LOOPBACK, FakePeer
from tests.support.processes import HOST, free_ports

pytestmark = ON_LOOPBACK

TOO_MANY = b"HTTP/1.1 429 x\r\nTransfer-Encoding: chunked\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
FLOOD_BYTES = 64 * 1024 * 1024


class Flood:
    """A server that sends `head`, then repeats `filler` until the client disconnects or it gives up."""

    def __init__(self, head, filler):
        self.head = head
        self.block = filler * (65_536 // len(filler))
        self.sent_bytes = 0

    def __call__(self, connection, _):
        connection.recv(65_536)
        connection.sendall(self.head)
        while self.sent_bytes < FLOOD_BYTES:
            connection.sendall(self.block)
            self.sent_bytes += len(self.block)


@pytest.mark.parametrize(
    ("head", "filler"),
    [(TOO_MANY + b"-1\r\n", b"x"), (TOO_MANY + b"-2\r\n", b"x"), (b"", CONTINUE)],
    ids=["chunk of size -1", "chunk of size -2", "interim responses"],
)
def test_an_endless_response_to_an_alert_is_cut_off(head, filler):
    flood = Flood(head, filler)
    with FakePeer(flood) as server, pytest.raises(MaybeDelivered):
        send_alert(parse_receiver(f"http://{server.address}/"), lambda: AlertMessage("web-1 is down", {}))
    assert flood.sent_bytes < FLOOD_BYTES


@pytest.mark.usefixtures("remote_loopback")
def test_an_endless_response_of_a_proxy_is_cut_off(monkeypatch):
    flood = Flood(b"", CONTINUE)
    with FakePeer(flood) as proxy, pytest.raises(RequestError, match=r"proxy .* not HTTP"):
        monkeypatch.setenv("https_proxy", str(proxy.address))
        monkeypatch.setenv("no_proxy", "")
        HttpClient(use_proxy=True).request("GET", f"https://{HOST}:{free_ports(1)[0]}/")
    assert flood.sent_bytes < FLOOD_BYTES
