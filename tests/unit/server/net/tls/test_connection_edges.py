"""One connection between two policies, without a listener: its deadline, its limits and its end."""

import time
from time import monotonic

import gevent
import pytest
from gevent import socket
from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.server.net.tls import connection
from gossip.server.net.tls.errors import TlsError, TlsReason
from gossip.server.net.tls.identity import load_identity
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.tls import FUTURE, HOST, TlsParty, reissue, write_tls_files

PEER = Address(HOST, 5001)


@pytest.fixture
def sockets():
    near, far = socket.socketpair()
    with near, far:
        yield near, far


@pytest.fixture
def settings(tmp_path):
    return replace(write_tls_files(tmp_path / "n1", not_after=FUTURE), handshake_timeout_s=WAIT_TIMEOUT_S)


def shake_hands(client, server, sockets):
    """Return the client's and the server's end of a new connection."""
    deadline = monotonic() + WAIT_TIMEOUT_S
    accepting = gevent.spawn(server.tls.server_handshake, sockets[1], HOST, deadline)
    dialled = client.tls.client_handshake(sockets[0], PEER, deadline)
    sockets[0].sendall(dialled.encrypt(b""))
    return dialled, accepting.get()


def test_a_connection_is_aborted_at_the_second_when_the_peers_certificate_expires(settings, sockets):
    wall = [time.time()]
    client = TlsParty(settings, wall=lambda: wall[0])
    dialled, accepted = shake_hands(client, TlsParty(settings), sockets)
    expiry = dialled.certificate.not_after.timestamp()
    wall[0] = expiry - 1
    client.tls.check_expiry()
    assert dialled.decrypt(accepted.encrypt(b"in time")) == b"in time"
    accepted.sendall(b"unread")
    wall[0] = expiry
    client.tls.check_expiry()
    with pytest.raises(TlsError, match="no longer accepts the peer's certificate"):
        dialled.decrypt(b"")
    with pytest.raises(ConnectionResetError):
        dialled.recv(100)


@pytest.mark.parametrize("has_closed_first", [False, True])
def test_nothing_is_buffered_after_the_peers_close_notify(settings, sockets, has_closed_first):
    dialled, accepted = shake_hands(TlsParty(settings), TlsParty(settings), sockets)
    if has_closed_first:
        dialled.close_notify()
    assert not dialled.has_peer_closed
    assert dialled.decrypt(accepted.encrypt(b"last") + accepted.close_notify()) == b"last"
    assert dialled.has_peer_closed
    assert dialled.decrypt(b"rubbish") == b""


def test_a_handshake_may_take_exactly_its_limit_of_bytes(settings, monkeypatch):
    monkeypatch.setattr(connection, "HANDSHAKE_BYTES_MAX", 10)
    client = TlsParty(settings)
    for size, problem in ((10, "closed the connection during"), (11, "over 10 bytes of handshake")):
        near, far = socket.socketpair()
        with near, far:
            far.sendall(b"\x16\x03\x03\x10\x00".ljust(size, b"\x02"))
            far.shutdown(socket.SHUT_WR)
            with pytest.raises(TlsError, match=problem):
                client.tls.client_handshake(near, PEER, monotonic() + WAIT_TIMEOUT_S)


@pytest.mark.parametrize(("size", "error"), [(10, ConnectionResetError), (11, TlsError)])
def test_the_same_limit_applies_to_bytes_that_bring_no_data(settings, sockets, monkeypatch, size, error):
    dialled, accepted = shake_hands(TlsParty(settings), TlsParty(settings), sockets)
    monkeypatch.setattr(connection, "HANDSHAKE_BYTES_MAX", 10)
    sockets[1].sendall(accepted.encrypt(b"a record that never arrives in full")[:size])
    sockets[1].shutdown(socket.SHUT_WR)
    with pytest.raises(error):
        dialled.recv(100)


def test_a_certificate_without_alternative_names_covers_no_address(settings, sockets, tmp_path):
    nameless = write_tls_files(tmp_path / "n2")
    server = TlsParty(nameless)
    # Turn the critical subjectAltName into an unknown extension that is not critical.
    reissue(nameless, b"\x06\x03\x55\x1d\x11\x01\x01\xff", b"\x06\x06\x55\x1d\x7f\x01\x01\x01")
    server.tls._identity = load_identity(nameless, HOST)  # a node would refuse to start with it
    deadline = monotonic() + WAIT_TIMEOUT_S
    accepting = gevent.spawn(server.tls.server_handshake, sockets[1], HOST, deadline)
    with pytest.raises(TlsError) as refusal:
        TlsParty(settings).tls.client_handshake(sockets[0], PEER, deadline)
    accepting.get()
    assert refusal.value.reason is TlsReason.WRONG_NAME


def test_only_an_answer_over_tls_marks_a_peer_as_using_tls(settings):
    tls = TlsParty(replace(settings, mode="prefer")).tls
    tls.forget_plaintext(PEER)
    for transport, is_answered, uses_tls in (
        (tls.client_handshake, False, False),
        (tls.client_handshake, True, True),
        (None, False, True),
        (None, True, False),
        (None, True, False),  # now as a known plaintext peer
    ):
        tls.record_outcome(PEER, transport, is_answered=is_answered)
        assert tls.peer_uses_tls(PEER) is uses_tls
