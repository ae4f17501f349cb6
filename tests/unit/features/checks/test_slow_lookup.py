"""A check that fails because of the name server does not blame its service."""

import socket

import gevent
import pytest
from gevent.event import Event

from gossip.common.config.checks import parse_check
from gossip.features.checks.runner import run_check
from gossip.server.net import resolver

URLS = ["http://app.test:81/", "https://app.test:82/", "tcp://app.test:83"]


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


@pytest.mark.parametrize(("lookup_s", "ending"), [(0, ""), (1, ", including a slow name lookup")])
def test_a_lookup_that_succeeds_is_named_only_if_it_was_slow(monkeypatch, lookup_s, ending):
    def look_up(_host, port, kind):
        gevent.sleep(lookup_s)
        return [(socket.AF_INET, kind, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(resolver, "lookup_host", look_up)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        check = parse_check(f"http://app.test:{silent.getsockname()[1]}/")
        assert run_check(check, 2) == f"no answer within 2 s{ending}"
