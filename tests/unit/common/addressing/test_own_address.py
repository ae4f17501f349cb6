"""How the names in a seed list affect the choice of a node's own IP."""

import socket
import threading

import pytest

from gossip.common.addressing import own_address
from gossip.common.addressing.own_address import detect_own_ip
from tests.support.processes import DEADLINE_S

DEFAULT = "192.168.1.20"
VPN = "100.64.0.2"
HOSTS = {
    "alias": "127.0.1.1",
    "web-1.example": "127.0.0.1",
    "localhost": "127.0.0.1",
    "web-2": "100.64.0.3",
}


@pytest.fixture(autouse=True)
def host(monkeypatch):
    """Simulate the host web-1, with a default route and a VPN. No other name than HOSTS gets an answer."""
    finished = threading.Event()

    def getaddrinfo(name, port, **_):
        if name not in HOSTS:
            finished.wait(DEADLINE_S)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [(socket.AF_INET, socket.SOCK_DGRAM, 0, "", (HOSTS[name], port))]

    def route_source(destination):
        return {"127": "127.0.0.1", "100": VPN}.get(destination.partition(".")[0], DEFAULT)

    monkeypatch.setattr(socket, "gethostname", lambda: "web-1")
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(own_address, "route_source", route_source)
    yield
    finished.set()


@pytest.mark.parametrize(
    ("seeds", "expected"),
    [
        (["alias", "web-2"], VPN),
        (["alias"], DEFAULT),
        (["web-1.example"], DEFAULT),
        (["127.0.0.1", "web-2"], VPN),
        (["localhost"], "127.0.0.1"),
        (["127.0.1.1"], "127.0.0.1"),
    ],
)
def test_only_seeds_that_are_meant_to_be_local_put_a_node_on_loopback(seeds, expected):
    assert detect_own_ip([f"{seed}:5001" for seed in seeds], DEADLINE_S, pytest.fail) == expected


@pytest.mark.parametrize(("more", "expected"), [([], DEFAULT), (["100.64.0.3:5001"], VPN)])
def test_a_silent_name_server_is_reported_and_not_waited_for(more, expected):
    warnings = []
    assert detect_own_ip(["a.test:5001", "b.test:5001", *more], 0.01, warnings.append) == expected
    (warning,) = warnings
    assert "the name server did not resolve a.test:5001, b.test:5001 within 0.01 s" in warning
