"""A name server's outage fails no check whose address is known, and is named if it fails another."""

import socket

import pytest
from gevent.event import Event

from gossip.common.config.checks import parse_check
from gossip.features.checks.runner import run_check
from gossip.server.net import resolver
from gossip.server.net.outbound import dial
from tests.support.application import Application
from tests.support.polling import wait_until

URLS = ["http://app.test:81/", "https://app.test:82/", "tcp://app.test:83"]


@pytest.fixture(autouse=True)
def forget_addresses(monkeypatch):
    monkeypatch.setattr(dial, "_last_known", {})


@pytest.mark.parametrize("url", URLS)
def test_a_silent_name_server_is_named_before_and_after_the_resolver_gives_up(monkeypatch, url):
    gives_up = Event()

    def look_up(*_):
        gives_up.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(resolver, "lookup_host", look_up)
    assert run_check(parse_check(url), 0.1) == "the name lookup took longer than 0.1 s"
    gives_up.set()
    assert run_check(parse_check(url), 60) == "no usable answer from a name server"


class NameServer:
    """Answers with `answer`, an IP or an error number, while `is_up` is set."""

    def __init__(self):
        self.answer = "127.0.0.1"
        self.is_up = Event()
        self.is_up.set()

    def look_up(self, _host, port):
        self.is_up.wait()
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "failed")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.answer, port))]


@pytest.fixture
def name_server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(resolver, "lookup_host", server.look_up)
    monkeypatch.setattr(resolver, "is_hidden_outage", lambda host: False)
    return server


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_the_last_address_serves_until_the_name_server_denies_it(monkeypatch, name_server, scheme):
    monkeypatch.setattr("gossip.features.checks.http_check._LOOKUP_TIME_SHARE", 0.001)
    with Application() as app:
        check = parse_check(f"{scheme}://app.test:{app.server_port}")
        assert run_check(check, 60) is None
        name_server.is_up.clear()
        assert run_check(check, 60) is None
        name_server.answer = socket.EAI_AGAIN
        name_server.is_up.set()
        assert run_check(check, 60) is None
        name_server.answer = socket.EAI_NONAME
        wait_until(lambda: run_check(check, 60) == "hostname not found")


def test_a_late_answer_replaces_the_last_address(name_server):
    def look_up(wait_s):
        return dial.lookup_or_recall("app.test", 80, wait_s)[0][-1][0]

    assert look_up(0) == "127.0.0.1"
    name_server.is_up.clear()
    name_server.answer = "127.0.0.2"
    assert look_up(0) == "127.0.0.1"
    name_server.is_up.set()
    assert look_up(60) == "127.0.0.2"
