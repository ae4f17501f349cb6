"""An overloaded TLS listener serves streams first and members early, and sheds the other clients."""

import sys
from collections.abc import Sequence
from pathlib import Path
from socket import socket as native_socket

import gevent
import pytest
from gevent import socket
from gevent.event import Event

from gossip.core.wire.reply import RequestFailure
from gossip.server.net.tls import admission
from gossip.server.net.tls.admission import HANDSHAKES_MAX, HANDSHAKES_PER_ITERATION, HandshakeAdmission
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.polling import wait_until
from tests.support.tls import TlsParty, running_tls_listener, with_short_handshake, write_tls_files

pytestmark = ON_LOOPBACK

MEMBER = "10.0.0.1"


def admission_order(gate: HandshakeAdmission, hosts: Sequence[str]) -> list[str]:
    """Start a client from each of `hosts`. Return the order of those that begin after the last arrival."""
    order: list[str] = []

    def client(host: str) -> None:
        order.clear()
        with gate.admit(host):
            order.append(host)

    gevent.joinall([gevent.spawn(client, host) for host in hosts], raise_error=True)
    return order


def test_a_heartbeat_is_read_before_waiting_handshakes_begin() -> None:
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    order: list[str] = []
    ours, theirs = socket.socketpair()

    def read_heartbeat() -> None:
        ours.recv(1)
        order.append("heartbeat")

    def client() -> None:
        with gate.admit(MEMBER):
            theirs.sendall(b"\n")
            order.append("handshake")

    with ours, theirs:
        greenlets = [gevent.spawn(read_heartbeat), *(gevent.spawn(client) for _ in range(100))]
        gevent.joinall(greenlets, raise_error=True)
    assert len(order) == 101
    assert order.index("heartbeat") <= HANDSHAKES_PER_ITERATION


@pytest.mark.parametrize("crowd", ["10.9.0.9", "2001:db8::{}"])
def test_a_newcomer_does_not_wait_behind_a_crowd_from_one_network(crowd: str) -> None:
    hosts = [*(crowd.format(number) for number in range(1, 200)), MEMBER]
    order = admission_order(HandshakeAdmission(WAIT_TIMEOUT_S), hosts)
    assert order.index(MEMBER) <= HANDSHAKES_PER_ITERATION + 1


def test_a_member_does_not_wait_behind_a_crowd_from_another_ip_in_its_64() -> None:
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    member = "2001:db8::1"
    gate.trust(member)
    order = admission_order(gate, [*["2001:db8::bad"] * 200, member])
    assert order.index(member) <= HANDSHAKES_PER_ITERATION + 1


def test_members_and_unknown_networks_take_turns() -> None:
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    gate.trust(MEMBER)
    order = admission_order(gate, [*(f"10.9.0.{number}" for number in range(1, 200)), *[MEMBER] * 50])
    assert order[HANDSHAKES_PER_ITERATION:][:40].count(MEMBER) == 20


def test_stalled_clients_of_unknown_networks_leave_slots_for_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "_STALLED_S", WAIT_TIMEOUT_S)
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    gate.trust(MEMBER)
    stalled: list[str] = []

    def stall(host: str) -> None:
        with gate.admit(host):
            stalled.append(host)
            Event().wait()

    crowd = [gevent.spawn(stall, f"10.9.{number // 250}.{number % 250}") for number in range(HANDSHAKES_MAX)]
    wait_until(lambda: len(stalled) >= 448, "the stalled handshakes")
    assert admission_order(gate, [MEMBER]) == [MEMBER]
    assert len(stalled) == 448
    gevent.killall(crowd)


@pytest.mark.parametrize("mode", ["require", "prefer"])
def test_a_shed_request_is_a_timeout_and_is_not_repeated_in_plain_text(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    monkeypatch.setattr(admission, "HANDSHAKES_MAX", 0)
    settings = write_tls_files(tmp_path / "n1", mode=mode)
    server = TlsParty(with_short_handshake(settings))
    with running_tls_listener(server, pytest.fail) as address:
        result = TlsParty(settings).pull(address, b"#ask")
    assert result == RequestFailure(
        "timeout", detail="the peer is overloaded and canceled the TLS handshake", is_shed=True
    )
    (refused,) = server.refusals()
    assert refused.reason == "tls_handshake"
    assert refused.detail == "this node is overloaded: the handshake could not begin within 0.05 s"


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not report a close behind unread data")
def test_a_client_that_has_given_up_is_neither_queued_nor_logged(tmp_path, monkeypatch):
    monkeypatch.setattr(admission, "HANDSHAKES_MAX", 0)  # every queued client is shed
    server = TlsParty(with_short_handshake(write_tls_files(tmp_path / "n1")))
    with running_tls_listener(server, pytest.fail) as address:
        native = native_socket()  # never yields, so the client stays in the backlog
        native.connect((address.host, address.port))
        native.sendall(b"\x16")  # the first byte of a ClientHello
        native.shutdown(socket.SHUT_WR)
        with socket.socket(fileno=native.detach()) as client:
            client.settimeout(WAIT_TIMEOUT_S)
            with pytest.raises(ConnectionResetError):  # closed without reading
                client.recv(1)
    assert server.refusals() == []
