"""Each TLS reason for which a pull fails, and that its detail tells the operator what to do."""

import re
import socket
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from gossip.core.settings import PullSettings, TlsSettings
from gossip.core.wire.reply import RequestFailure
from gossip.server.net.tls import certificate_hosts
from gossip.server.net.tls.certificates import verification_error
from gossip.server.net.tls.identity import load_identity
from tests.support.daemons import pull_once
from tests.support.peers import ON_LOOPBACK, Behaviour, FakePeer, discard_until_closed, reset
from tests.support.polling import wait_until
from tests.support.tls import (
    HOST,
    INVALID_CERTIFICATES,
    TlsParty,
    named_ca,
    running_tls_listener,
    stdlib_context,
    with_short_handshake,
    write_tls_files,
)

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n\n"


@pytest.fixture
def ours(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n1")


def by_tls(settings: TlsSettings, then: Behaviour) -> Behaviour:
    """Run a behaviour after a standard library handshake, which presents any certificate that it is given."""
    context = stdlib_context(settings, ssl.Purpose.CLIENT_AUTH)

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        with context.wrap_socket(conn, server_side=True) as tls:
            then(tls, peer)

    return behave


def serves(conn: socket.socket, peer: FakePeer) -> None:
    conn.sendall(TABLE)
    discard_until_closed(conn)


# This node as the client.


@pytest.mark.parametrize("reason", INVALID_CERTIFICATES)
def test_a_peer_whose_certificate_is_not_valid_is_not_pulled_from(
    ours: TlsSettings, tmp_path: Path, reason: str
) -> None:
    issued, detail = INVALID_CERTIFICATES[reason]
    theirs = write_tls_files(tmp_path / "n2", **issued)
    with FakePeer(by_tls(theirs, serves)) as peer:
        result = TlsParty(ours).pull(peer.address)
    assert isinstance(result, RequestFailure)
    assert (result.reason, result.is_local) == (reason, False)
    assert re.fullmatch(detail, result.detail or "")


def test_a_peer_whose_certificate_is_for_another_ip_is_not_pulled_from(
    ours: TlsSettings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificate_hosts, "resolve", lambda name: [])
    theirs = write_tls_files(tmp_path / "n2", "10.0.0.2", "nowhere.invalid")
    with FakePeer(by_tls(theirs, serves)) as peer:
        result = TlsParty(ours).pull(peer.address)
    assert isinstance(result, RequestFailure)
    assert result.reason == "tls_wrong_name"
    assert re.fullmatch(
        r"the certificate of CN=n2,.* is for 10.0.0.2, nowhere.invalid, not for 127.0.0.1",
        result.detail or "",
    )


def test_peer_that_rejects_our_certificate_is_reported_as_rejecting(
    ours: TlsSettings, tmp_path: Path
) -> None:
    theirs = TlsParty(write_tls_files(tmp_path / "n2", trusts="Theirs", issuer="Theirs"))
    both = write_tls_files(tmp_path / "n1")
    Path(both.ca).write_bytes(named_ca("Ours").cert_pem.bytes() + named_ca("Theirs").cert_pem.bytes())
    with running_tls_listener(theirs, lambda *_: TABLE) as address:
        result = TlsParty(both).pull(address)
        wait_until(theirs.refusals, "the refusal")
    assert isinstance(result, RequestFailure)
    assert result.reason == "tls_rejected"
    assert re.fullmatch(
        r"it does not accept our certificate \(CN=n1,.*, issued by .*O=Ours, until .*\): unknown ca",
        result.detail or "",
    )
    (refused,) = theirs.refusals()
    assert (refused.client_ip, refused.reason) == (HOST, "tls_wrong_ca")


@pytest.mark.parametrize(
    ("behave", "detail"),
    [
        (b"\x16\x03\x01\xff\xff" + b"\0" * 70_000, "the handshake failed: "),
        (b"\x15\x03\x03\0\x02\x02\x28", "it refuses the handshake: handshake failure"),
        (b"\x16" * 7, "the handshake failed: wrong version number"),
    ],
)
def test_a_peer_that_answers_with_rubbish_fails_the_handshake(
    ours: TlsSettings, behave: bytes, detail: str
) -> None:
    def rubbish(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(behave)
        discard_until_closed(conn)

    with FakePeer(rubbish) as peer:
        result = TlsParty(ours).pull(peer.address)
    assert isinstance(result, RequestFailure)
    assert result.reason in ("tls_handshake", "tls_rejected")
    assert re.match(detail, result.detail or "")


def test_a_peer_that_never_ends_its_handshake_is_given_up_when_the_request_times_out(
    ours: TlsSettings,
) -> None:
    began = time.monotonic()
    with FakePeer(lambda conn, peer: peer.hold()) as peer:
        tls = TlsParty(with_short_handshake(ours)).tls  # that limit is for inbound connections
        assert pull_once(peer.address, PullSettings(pull_timeout_s=0.6), None, tls=tls) == RequestFailure(
            "timeout"
        )
        assert time.monotonic() - began > 0.55


@pytest.mark.parametrize("ends", [lambda conn: None, reset])
def test_a_peer_that_ends_the_connection_at_a_client_hello_may_be_one_without_tls(
    ours: TlsSettings, ends: Callable[[socket.socket], None]
) -> None:
    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.recv(4096)
        ends(conn)

    with FakePeer(behave) as peer:
        result = TlsParty(ours).pull(peer.address)
    detail = "the peer closed the connection after the ClientHello: it is stopping or lacks TLS"
    assert result == RequestFailure("tls_no_answer", detail=detail)


# Errors that a live test certificate cannot produce.


@pytest.mark.parametrize(
    ("code", "reason", "detail"),
    [
        (26, "tls_wrong_purpose", "extendedKeyUsage"),
        (7, "tls_wrong_ca", "is not from our CA"),  # a CA of the same name with another key
        (66, "tls_bad_certificate", "is not valid: the text of OpenSSL (OpenSSL 66)"),
    ],
)
def test_reason_follows_from_the_verify_code(ours: TlsSettings, code: int, reason: str, detail: str) -> None:
    error = ssl.SSLCertVerificationError()
    error.verify_code = code
    error.verify_message = "the text of OpenSSL"
    problem = verification_error(error, load_identity(ours, HOST).cas)
    assert problem.reason == reason
    assert detail in problem.detail


def test_chain_that_ends_in_another_ca_is_from_the_wrong_ca(ours: TlsSettings, tmp_path: Path) -> None:
    theirs = write_tls_files(tmp_path / "n2", issuer="Theirs")
    with Path(theirs.cert).open("ab") as file:
        file.write(named_ca("Theirs").cert_pem.bytes())  # as from a peer that presents its CA too
    with FakePeer(by_tls(theirs, serves)) as peer:
        result = TlsParty(ours).pull(peer.address)
    assert isinstance(result, RequestFailure)
    assert result.reason == "tls_wrong_ca"


def test_intermediate_ca_is_presented_and_verified_up_to_our_ca(tmp_path: Path) -> None:
    between = named_ca("Ours").create_child_ca()
    settings = write_tls_files(tmp_path / "n1")
    leaf = between.issue_cert(HOST, common_name="n1")
    Path(settings.cert).write_bytes(b"".join(blob.bytes() for blob in leaf.cert_chain_pems))
    Path(settings.key).write_bytes(leaf.private_key_pem.bytes())
    with running_tls_listener(TlsParty(settings), lambda *_: TABLE) as address:
        assert not isinstance(TlsParty(settings).pull(address), RequestFailure)
        assert not isinstance(TlsParty(write_tls_files(tmp_path / "n2")).pull(address), RequestFailure)
