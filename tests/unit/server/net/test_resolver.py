"""Resolving the names in `node.join` while a name server is slow or down."""

import errno
import socket
import time

import gevent
import pytest
from gevent.event import Event
from gevent.threadpool import ThreadPool

from gossip.common.util.exhaustion import ThreadUnavailableError, exhausted_resource, run_in_thread
from gossip.core.wire.address import Address
from gossip.server.net import resolver
from tests.support.polling import wait_until

ONE, OTHER = Address("10.0.0.7", 1), Address("10.0.0.8", 1)


def test_hanging_lookup_delays_no_other_name(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = Event()

    def resolve(name: str) -> list[Address]:
        if name == "hangs:1":
            answers.wait()
            return [OTHER]
        return [ONE]

    monkeypatch.setattr(resolver, "resolve", resolve)
    places = resolver.ResolverCache()
    assert places.resolve(["hangs:1", "there:1"]) == {"there:1": [ONE]}
    answers.set()
    wait_until(lambda: places.resolve(["hangs:1", "there:1"]) == {"hangs:1": [OTHER], "there:1": [ONE]})


def test_last_result_is_served_until_there_is_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    dns_result: list[Address] | int = [ONE]

    def resolve(name: str) -> list[Address]:
        if isinstance(dns_result, int):
            raise socket.gaierror(dns_result, "for fun")
        return dns_result

    monkeypatch.setattr(resolver, "resolve", resolve)
    places = resolver.ResolverCache()
    assert places.resolve(["a:1"]) == {"a:1": [ONE]}
    dns_result = socket.EAI_AGAIN
    assert places.resolve(["a:1", "b:1"]) == {"a:1": [ONE], "b:1": "for fun"}
    dns_result = socket.EAI_NONAME
    assert places.resolve(["a:1"]) == {"a:1": "for fun"}


def test_ips_need_no_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "run_in_thread", lambda *_: pytest.fail("a look-up"))
    assert resolver.resolve_all(["10.0.0.7:1", "[fd00::7]:1"]) == {
        "10.0.0.7:1": [ONE],
        "[fd00::7]:1": [Address("fd00::7", 1)],
    }


def test_thread_that_cannot_start_counts_as_resource_exhaustion(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    pool = ThreadPool(1)
    with monkeypatch.context() as patched:
        patched.setattr(ThreadPool, "_add_thread", refuse)
        with pytest.raises(ThreadUnavailableError) as caught:
            run_in_thread(pool, time.time)
    assert exhausted_resource(caught.value) == "threads" and caught.value.errno == errno.EAGAIN
    with gevent.Timeout(60):
        assert run_in_thread(pool, abs, -7) == 7
    pool.kill()


def test_the_hosts_own_name_leads_to_the_nodes_ip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "web-1.example")
    bridge = Address("172.17.0.1", ONE.port)
    neighbours = [bridge._replace(port=2), ONE._replace(port=2)]
    found = {"web-1:1": [bridge, ONE], "web-1:2": neighbours, "pool:1": [bridge, ONE], "web-1:3": "failed"}
    assert resolver.narrow_own_name(found, ONE) == found | {"web-1:1": [ONE], "web-1:2": neighbours[::-1]}


def test_the_hosts_own_name_leads_to_the_node_if_it_resolves_to_loopback(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "web-1")
    found = {"web-1:5001": [Address("127.0.1.1", 5001)], "web-1:5002": [Address("127.0.1.1", 5002)]}
    own = Address("10.0.0.5", 5001)
    assert resolver.narrow_own_name(found, own) == found | {"web-1:5001": [own]}
    assert resolver.narrow_own_name(found, Address("127.0.0.2", 5001)) == found
