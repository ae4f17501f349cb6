"""Each reason for which a TLS client is rejected, what it receives, and that it delays no other client."""

import re
import ssl
from contextlib import suppress
from pathlib import Path
from socket import SHUT_WR

import gevent
import pytest
from msgspec.structs import replace
from OpenSSL import SSL

from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from gossip.server.net.tls.connection import TlsConnection
from gossip.server.net.tls.errors import TLS_REQUIRED_LINE, TlsError, TlsFileError
from gossip.server.net.tls.identity import load_identity
from tests.support.peers import ON_LOOPBACK, connect_client, in_thread, read_to_end
from tests.support.polling import wait_until
from tests.support.tls import (
    HOST,
    INVALID_CERTIFICATES,
    TlsParty,
    reissue,
    running_tls_listener,
    stdlib_context,
    with_short_handshake,
    write_server_only_files,
    write_tls_files,
)

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n\n"


@pytest.fixture
def ours(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n1")


def calls(address: Address, settings: TlsSettings | None, trusts: TlsSettings) -> str:
    """Connect with the standard library, read to the end, and return the error that ended the connection."""
    context = ssl.create_default_context(cafile=trusts.ca)
    context.check_hostname = False
    if settings is not None:
        context.load_cert_chain(settings.cert, settings.key)

    def dialogue() -> str:
        with connect_client(address) as sock:
            try:
                with context.wrap_socket(sock) as tls:
                    read_to_end(tls)
            except OSError as error:
                return str(error)
        return ""

    error: str = in_thread(dialogue)
    return error


@pytest.mark.parametrize("reason", INVALID_CERTIFICATES)
def test_client_with_an_invalid_certificate_is_refused(
    ours: TlsSettings, tmp_path: Path, reason: str
) -> None:
    issued, detail = INVALID_CERTIFICATES[reason]
    theirs, listening = write_tls_files(tmp_path / "n2", **issued), TlsParty(ours)
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        output = calls(address, theirs, ours)
        wait_until(listening.refusals, "the refusal")
    (refused,) = listening.refusals()
    assert (refused.client_ip, refused.reason) == (HOST, reason)
    assert re.fullmatch(detail, refused.detail)
    assert "alert" in output  # an alert, not just a close


def test_client_without_a_certificate_is_refused(ours: TlsSettings) -> None:
    listening = TlsParty(ours)
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        assert "certificate required" in calls(address, None, ours)
        wait_until(listening.refusals, "the refusal")
    (refused,) = listening.refusals()
    assert refused.reason == "tls_no_certificate"
    assert refused.detail == "the peer presented no certificate; its tls.cert must be set"


def test_client_with_a_server_only_certificate_is_refused(ours: TlsSettings, tmp_path: Path) -> None:
    listening, theirs = TlsParty(ours), write_server_only_files(tmp_path / "n2")
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        assert "alert" in calls(address, theirs, ours)
        wait_until(listening.refusals, "the refusal")
    (refused,) = listening.refusals()
    assert refused.reason == "tls_wrong_purpose"
    assert re.fullmatch(r"its certificate .* extendedKeyUsage serverAuth and clientAuth, .*", refused.detail)
    with pytest.raises(TlsFileError, match="extendedKeyUsage"):  # as that node's own self-test would find
        TlsParty(theirs)


def test_client_that_rejects_our_certificate_is_reported_as_rejecting(
    ours: TlsSettings, tmp_path: Path
) -> None:
    listening, theirs = TlsParty(ours), write_tls_files(tmp_path / "n2", issuer="Theirs", trusts="Theirs")
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        result = TlsParty(theirs).pull(address)
        wait_until(listening.refusals, "the refusal")
    assert isinstance(result, RequestFailure)
    assert result.reason == "tls_wrong_ca"
    (refused,) = listening.refusals()
    assert refused.reason == "tls_rejected"
    assert re.search(r"our certificate \(CN=n1,.*\): unknown ca", refused.detail)


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1_1 is deprecated")
def test_client_with_only_an_old_tls_version_is_refused(ours: TlsSettings) -> None:
    context = stdlib_context(ours, ssl.Purpose.SERVER_AUTH)
    context.set_ciphers("ALL:@SECLEVEL=0")
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
    listening = TlsParty(ours)

    def dialogue(address: Address) -> None:
        with connect_client(address) as sock, suppress(OSError), context.wrap_socket(sock):
            pass

    with running_tls_listener(listening, lambda *_: TABLE) as address:
        in_thread(dialogue, address)
        wait_until(listening.refusals, "the refusal")
    (refused,) = listening.refusals()
    assert refused.reason == "tls_handshake"
    assert "unsupported protocol" in refused.detail


@pytest.mark.parametrize(
    ("first", "reason", "detail"),
    [
        (b"", "tls_plain_caller", "it sent nothing for 0.3 s, so it speaks plain text"),
        (b"GET / HTTP/1.1\r\n\r\n", "tls_handshake", "it sent neither a ClientHello nor a gossip request"),
        (b"#ask\n", "tls_plain_caller", "it sent a gossip request, so it speaks plain text"),
        (b"\x16\x03\x01", "tls_handshake", "the handshake took longer than 0.3 s"),
        (b"\x16\x03\x01\x40\0\x01\0\x20\0" + b"x" * 9, "tls_handshake", "the handshake took longer than"),
        (b"\x16\x03\x01\x40\0" + b"\0" * 100_000, "tls_handshake", "the handshake failed: "),
        (b"\x16GET / HTTP/1.1\r\n\r\n", "tls_handshake", "the handshake failed: wrong version number"),
    ],
)
def test_client_without_tls_or_with_an_endless_handshake_is_refused_in_time(
    ours: TlsSettings, first: bytes, reason: str, detail: str
) -> None:
    listening, honest = TlsParty(with_short_handshake(ours)), TlsParty(ours)

    def dialogue(address: Address) -> bytes:
        with connect_client(address, first) as sock, suppress(ConnectionResetError):
            return read_to_end(sock)
        return b""

    with running_tls_listener(listening, lambda *_: TABLE) as address:
        received = in_thread(dialogue, address)
        wait_until(listening.refusals, "the refusal")
        assert not isinstance(honest.pull(address), RequestFailure)
    (refused,) = listening.refusals()
    assert (refused.client_ip, refused.reason) == (HOST, reason)
    assert refused.detail.startswith(detail)
    assert (received == TLS_REQUIRED_LINE) == (not first.startswith(b"\x16"))


def test_a_port_check_is_not_a_refused_peer(ours: TlsSettings) -> None:
    listening = TlsParty(ours)

    def check_port(address: Address) -> bytes:
        with connect_client(address) as sock:
            sock.shutdown(SHUT_WR)
            return read_to_end(sock)

    with running_tls_listener(listening, lambda *_: TABLE) as address:
        assert in_thread(check_port, address) == b""
    assert listening.refusals() == []


def test_stalling_clients_delay_nobody(ours: TlsSettings) -> None:
    listening = TlsParty(replace(ours, handshake_timeout_s=60))
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        crowd = [connect_client(address, b"\x16\x03\x01" if n % 2 else b"") for n in range(60)]
        assert not isinstance(TlsParty(ours).pull(address), RequestFailure)
        assert listening.refusals() == []  # before any of them has timed out
        for sock in crowd:
            sock.close()


def test_repeated_refusals_are_logged_once_a_minute(ours: TlsSettings) -> None:
    listening = TlsParty(ours)
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        for _ in range(20):
            with connect_client(address, b"rubbish") as sock:
                assert in_thread(read_to_end, sock) == TLS_REQUIRED_LINE
    assert len(listening.refusals()) == 1


def test_client_with_a_huge_certificate_is_refused(ours: TlsSettings, tmp_path: Path) -> None:
    names = (f"n{n}.{'x' * 60}.example.org" for n in range(1000))
    theirs, listening = write_tls_files(tmp_path / "n2", *names), TlsParty(ours)
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        calls(address, theirs, ours)
        wait_until(listening.refusals, "the refusal")
        assert not isinstance(TlsParty(ours).pull(address), RequestFailure)
    (refused,) = listening.refusals()
    assert (refused.reason, refused.detail) == ("tls_handshake", "over 65536 bytes of handshake")


def test_a_certificate_that_openssl_takes_and_the_parser_does_not_is_refused(
    ours: TlsSettings, tmp_path: Path
) -> None:
    theirs, listening = write_tls_files(tmp_path / "n2", HOST, "abcde"), TlsParty(ours)
    reissue(theirs, b"\x82\x05abcde", b"\x87\x05abcde")  # the name becomes an IP of five bytes
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        calls(address, theirs, ours)
        wait_until(listening.refusals, "the refusal")
    (refused,) = listening.refusals()
    assert refused.reason == "tls_bad_certificate"
    assert refused.detail.startswith("its certificate cannot be read: '<invalid")


class Fast:
    """A socket that always has a few more bytes to read."""

    def __init__(self, left: bytes, size: int) -> None:
        self.left, self.size = left, size

    def recv(self, _: int) -> bytes:
        first, self.left = self.left[: self.size], self.left[self.size :]
        return first

    def sendall(self, data: bytes) -> None: ...
    def settimeout(self, timeout_s: float) -> None: ...
    def setsockopt(self, *option: int) -> None: ...
    def stream(self, settings: TlsSettings) -> TlsConnection:
        return TlsConnection(self, load_identity(settings, HOST), is_server=True)


def test_client_that_is_always_readable_lets_other_greenlets_run(ours: TlsSettings) -> None:
    turns: list[int] = []

    def others() -> None:
        while True:
            turns.append(1)
            gevent.sleep(0)

    other = gevent.spawn(others)
    with pytest.raises(TlsError, match="the peer closed the connection"):
        Fast(b"\x16\x03\x01\x20\0\x01\0\x1f\xfc" + bytes(2000), 1).stream(ours).handshake()
    other.kill()
    assert len(turns) > 1000


def test_client_that_sends_endless_records_without_data_is_cut_off(
    ours: TlsSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Key updates are an example."""

    class Busy:  # it consumes its input, and always wants more
        def read(self, size: int) -> bytes:
            raise ssl.SSLWantReadError

    flood = Fast(bytes(1_000_000), 1000)
    stream = flood.stream(ours)
    monkeypatch.setattr(stream, "_tls", Busy())
    with pytest.raises(TlsError, match="over 65536 bytes without data"):
        stream.recv(1)
    assert len(flood.left) > 900_000


def test_renegotiation_is_refused(ours: TlsSettings) -> None:
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_max_proto_version(SSL.TLS1_2_VERSION)
    context.use_certificate_chain_file(ours.cert)
    context.use_privatekey_file(ours.key)
    caller, incoming, output = SSL.Connection(context, None), ssl.MemoryBIO(), ssl.MemoryBIO()
    caller.set_connect_state()
    listener = load_identity(ours, HOST).new_endpoint(incoming, output, is_server=True)

    def take_turns() -> None:
        for _ in range(3):
            for act in (caller.do_handshake, lambda: caller.recv(1)):
                with suppress(SSL.WantReadError):
                    act()
            with suppress(SSL.WantReadError):
                incoming.write(caller.bio_read(65_536))
            for act in (listener.do_handshake, lambda: listener.read(1)):
                with suppress(ssl.SSLWantReadError):
                    act()
            if answer := output.read():
                caller.bio_write(answer)

    take_turns()
    assert caller.get_protocol_version_name() == "TLSv1.2"
    assert caller.renegotiate()
    with pytest.raises(SSL.Error, match="no renegotiation"):
        take_turns()
