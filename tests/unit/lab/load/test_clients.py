"""The load tester's clients end each pull with a reply or a named error, with and without TLS."""

import socket
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.lab.load import clients
from gossip.lab.load.clients import PULLING_CLIENTS, LoadContext
from gossip.lab.load.tally import RequestError, error_reason
from gossip.lab.load.tls_transport import load_client_tls
from gossip.server.net.tls.connection import HANDSHAKE_CANCELED
from tests.support.peers import WAIT_TIMEOUT_S, FakePeer, connect_client, reset, sends
from tests.support.tls import HOST, TlsParty, running_tls_listener, write_tls_files

TABLE = b"127.0.0.1:5001,1795400821,8\n"


@pytest.fixture
def credentials(tmp_path):
    return load_client_tls(write_tls_files(tmp_path / "client"), Address(HOST, 1))


@pytest.fixture
def secured(tmp_path, credentials):
    """A load on a TLS listener. Its certificate is for another IP, and its wait for a line never ends."""
    files = replace(write_tls_files(tmp_path / "node", "10.0.0.5"), hello_wait_s=10 * WAIT_TIMEOUT_S)
    with running_tls_listener(TlsParty(files, "10.0.0.5"), lambda ip, line: TABLE) as address:
        yield LoadContext(address, WAIT_TIMEOUT_S, Random(), credentials)


def reason_of_failure(load, kind="honest"):
    with pytest.raises(RequestError) as raised:
        PULLING_CLIENTS[kind](load)
    return error_reason(raised.value)


@pytest.mark.parametrize("uses_tls", [False, True])
def test_a_pending_connect_ends_in_a_timeout(credentials, uses_tls):
    with socket.create_server((HOST, 0), backlog=0) as server:
        address = Address(*server.getsockname())
        load = LoadContext(address, 0.05, Random(), credentials if uses_tls else None)
        with connect_client(address):
            assert reason_of_failure(load) == "timeout"


@pytest.mark.parametrize("kind", PULLING_CLIENTS)
def test_no_tls_pull_waits_for_the_listeners_timer(secured, kind):
    PULLING_CLIENTS[kind](secured)
    assert secured.checkers[kind].last_valid == TABLE


def test_a_tls_request_does_not_wait_for_a_delayed_ack(secured):
    with clients._request_table(secured) as connection:
        assert connection.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_a_slow_reader_gets_the_table_over_tls(secured):
    clients.read_slowly(secured)
    assert secured.tally.received == len(TABLE)


@pytest.fixture
def pauses(monkeypatch):
    """The pauses of the clients, which take no time and have no jitter."""
    found = []
    monkeypatch.setattr(clients, "gevent", Mock(sleep=found.append))
    monkeypatch.setattr(Random, "uniform", lambda *_: 1.0)
    return found


@pytest.mark.parametrize(("count", "expected"), [(20, [0.25, 0.5, 1, 2, 4]), (1000, [1, 2, 4, 4, 4])])
def test_a_pull_that_is_always_shed_fails_after_a_members_pauses(credentials, pauses, count, expected):
    with FakePeer(sends(HANDSHAKE_CANCELED, keep_open=True)) as node:
        load = LoadContext(node.address, WAIT_TIMEOUT_S, Random(), credentials)
        load.count_clients = lambda: count
        assert reason_of_failure(load) == "overloaded"
    assert (pauses, load.tally.shed) == (expected, 6)


@pytest.mark.parametrize("kind", PULLING_CLIENTS)
@pytest.mark.parametrize(
    "behave", [sends(HANDSHAKE_CANCELED, keep_open=True), lambda conn, _: conn.recv(9999)]
)
def test_a_shed_or_closed_handshake_is_retried(secured, kind, behave, monkeypatch):
    listener = secured.target
    monkeypatch.setattr(clients, "gevent", Mock(sleep=lambda _: setattr(secured, "target", listener)))
    with FakePeer(behave) as busy:
        secured.target = busy.address
        assert PULLING_CLIENTS[kind](secured) is True
    assert secured.checkers[kind].last_valid == TABLE
    assert PULLING_CLIENTS[kind](secured) is False


def test_whole_lines_without_the_end_of_the_reply_are_no_success():
    with FakePeer(sends(TABLE, keep_open=True)) as node:
        assert reason_of_failure(LoadContext(node.address, 0.1, Random())) == "timeout"


def test_only_a_successful_retry_counts_as_retried():
    def behave(conn, peer):
        conn.recv(100)
        if len(peer.client_ips) == 2:
            conn.sendall(TABLE)
        else:
            reset(conn)

    with FakePeer(behave) as node:
        load = LoadContext(node.address, WAIT_TIMEOUT_S, Random())
        assert clients.request_record(load) is True
        assert reason_of_failure(load, "ask") == "reset"
    assert len(node.client_ips) == 4
