"""Racing the addresses of a name."""

import errno
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import gevent
import pytest
from gevent import socket

from gossip.server.net.outbound import dial
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.processes import HOST, free_ports

pytestmark = ON_LOOPBACK


@pytest.fixture
def full() -> Iterator[socket.socket]:
    """A listener whose backlog is full, so the kernel ignores further connections."""
    with ExitStack() as opened:
        listener = opened.enter_context(socket.socket())
        listener.bind((HOST, 0))
        listener.listen(0)
        opened.enter_context(socket.create_connection(listener.getsockname()))
        yield listener


def closed_address() -> list[object]:
    return dial.lookup_addresses(HOST, free_ports(1)[0])


def test_an_address_that_does_not_answer_leaves_time_for_the_next(full: socket.socket) -> None:
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        listener.listen()
        addresses = dial.lookup_addresses(*full.getsockname()) + dial.lookup_addresses(
            *listener.getsockname()
        )
        with gevent.Timeout(WAIT_TIMEOUT_S), dial.connect_to_any(addresses) as sock:
            assert sock.getpeername() == listener.getsockname()


def test_a_slow_address_still_wins_after_the_next_has_failed(full: socket.socket) -> None:
    making_room = gevent.spawn_later(0.5, lambda: full.accept()[0].close())
    addresses = dial.lookup_addresses(*full.getsockname()) + closed_address()
    with gevent.Timeout(WAIT_TIMEOUT_S), dial.connect_to_any(addresses) as sock:
        assert sock.getpeername() == full.getsockname()
    making_room.get()


def test_a_timeout_closes_every_attempt(full: socket.socket) -> None:
    with pytest.raises(gevent.Timeout), gevent.Timeout(0.3):
        dial.connect_to_any(dial.lookup_addresses(*full.getsockname()) * 2)


def test_a_refusal_is_reported_rather_than_a_missing_address_family() -> None:
    unsupported = (255, socket.SOCK_STREAM, 0, "", ("::1", 1))
    for addresses in ([unsupported, *closed_address()], [*closed_address(), unsupported]):
        with pytest.raises(OSError) as caught:
            dial.connect_to_any(addresses)
        assert caught.value.errno == errno.ECONNREFUSED


def test_an_ip_needs_no_name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossip.server.net.resolver.lookup_host", pytest.fail)
    assert [address for *_, address in dial.lookup_addresses(HOST, 80)] == [(HOST, 80)]


@pytest.mark.skipif(not hasattr(socket, "TCP_QUICKACK"), reason="only Linux has TCP_QUICKACK")
def test_half_open_connections_do_not_reach_the_servers_program() -> None:
    """On a busy host, the delayed ACK may leave before the reset now and then."""
    accepted = 0
    with socket.create_server((HOST, 0), backlog=100) as listener:
        addresses = dial.lookup_addresses(*listener.getsockname())
        for _ in range(50):
            dial.connect_to_any(addresses, is_half_open=True).close()
        listener.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                listener.accept()[0].close()
                accepted += 1
    assert accepted < 25
    with pytest.raises(ConnectionRefusedError):
        dial.connect_to_any(addresses, is_half_open=True)
