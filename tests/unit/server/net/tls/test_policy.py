"""Requests over TLS, plain text alongside it, and the choice of transport for a peer."""

import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent import Greenlet
from gevent.event import Event

from gossip.core.effects import ReplyStep
from gossip.core.settings import ListenerSettings, StreamSettings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.server.net.connection import Connection
from gossip.server.net.stream import PeerStream
from gossip.server.net.tls import certificate_hosts
from gossip.server.net.tls.errors import TLS_REQUIRED_LINE
from gossip.server.net.tls.identity import load_identity
from tests.support.daemons import pull_once, running_listener
from tests.support.peers import ON_LOOPBACK, FakePeer, connect_client, in_thread, read_to_end
from tests.support.polling import wait_until
from tests.support.tls import (
    HOST,
    LIMITS,
    TlsParty,
    running_tls_listener,
    stdlib_context,
    with_short_handshake,
    write_tls_files,
)

pytestmark = ON_LOOPBACK

LINE = b"127.0.0.1:5001,1630281124,1\n"
TABLE = b"#cluster red\n" + LINE
LARGE = LINE * 15_000  # 420 kB
SLOW = ListenerSettings(answer_timeout_s=30)


def whole(table: bytes) -> RawReply:
    return RawReply(table, ReplyEnd.CLOSED)


def echo(_: str, line: bytes) -> bytes:
    return b"<%s>\n" % line


@pytest.fixture
def ours(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n1")


# TLS on both sides.


@pytest.mark.parametrize("table", [TABLE, LARGE])
def test_a_table_arrives_whole_by_tls(ours: TlsSettings, table: bytes) -> None:
    listening = TlsParty(ours)
    with running_tls_listener(listening, lambda *_: table, SLOW) as address:
        assert TlsParty(ours).pull(address) == whole(table)
    assert listening.refusals() == []


@pytest.mark.parametrize("mode", ["prefer", "require"])
def test_tls_request_is_answered_and_a_silent_client_gets_the_table_soon(tmp_path: Path, mode: str) -> None:
    party = TlsParty(write_tls_files(tmp_path / "n1", mode=mode))
    with running_tls_listener(party, echo, SLOW) as address:
        assert party.pull(address, b"#ask") == whole(b"<#ask>\n")
        assert party.pull(address) == whole(b"<>\n")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_client_with_another_library_is_answered_and_gets_a_close_notify(
    ours: TlsSettings, version: ssl.TLSVersion
) -> None:
    context = stdlib_context(ours, ssl.Purpose.SERVER_AUTH)
    context.maximum_version = version

    def dialogue(address: Address) -> bytes:
        with connect_client(address) as sock, context.wrap_socket(sock, suppress_ragged_eofs=False) as tls:
            return read_to_end(tls)  # without a close_notify it would raise

    with running_tls_listener(TlsParty(ours), lambda *_: LARGE, SLOW) as address:
        assert in_thread(dialogue, address) == LARGE


def test_a_peer_with_another_library_is_pulled_from(ours: TlsSettings) -> None:
    context = stdlib_context(ours, ssl.Purpose.CLIENT_AUTH)
    received: list[bytes] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        with context.wrap_socket(conn, server_side=True) as tls:
            received.append(tls.recv(4096))
            tls.sendall(TABLE)
            tls.unwrap()

    with FakePeer(behave) as peer:
        assert TlsParty(ours).pull(peer.address, b"#ask") == whole(TABLE)
    assert received == [b"#ask\n"]


def test_table_truncated_without_close_notify_is_not_reported_as_complete(ours: TlsSettings) -> None:
    context = stdlib_context(ours, ssl.Purpose.CLIENT_AUTH)

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        with context.wrap_socket(conn, server_side=True) as tls:
            tls.sendall(LINE + LINE[:9])
            tls.shutdown(socket.SHUT_WR)  # a FIN, which anybody on the path can forge
            peer.hold()

    with FakePeer(behave) as peer:
        assert TlsParty(ours).pull(peer.address) == RawReply(LINE + LINE[:9], ReplyEnd.RESET)


def test_stepwise_reply_works_over_tls(ours: TlsSettings) -> None:
    def drip(*_: object) -> Iterator[ReplyStep]:
        yield TABLE[:9]
        yield 0.05
        yield TABLE[9:]

    with running_tls_listener(TlsParty(ours), drip) as address:
        assert TlsParty(ours).pull(address) == whole(TABLE)


# Certificates for DNS names: the system's resolver decides which IPs they cover.


def test_certificate_name_that_resolves_to_the_peer_is_accepted(
    tmp_path: Path,
) -> None:
    named = write_tls_files(tmp_path / "named", "localhost")
    streams: list[Any] = []

    def on_stream(connection: Connection, *about: object) -> None:
        connection.close()
        streams.append(about)

    with running_tls_listener(TlsParty(named), lambda *_: None, on_stream=on_stream) as address:
        assert TlsParty(named).pull(address, b"#stream") == RequestFailure("reset")
    ((host, hello, certificate_ips),) = streams
    assert (host, hello) == (HOST, b"#stream")
    assert HOST in certificate_ips


def test_garbage_after_the_first_line_ends_a_stream_without_a_crash(tmp_path: Path) -> None:
    ours, theirs = write_tls_files(tmp_path / "n1"), write_tls_files(tmp_path / "n2")
    running: list[Greenlet] = []

    def on_stream(connection: Connection, *about: object) -> None:
        running.append(gevent.spawn(PeerStream(connection, StreamSettings()).run, pytest.fail))

    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = stdlib_context(theirs, ssl.Purpose.SERVER_AUTH).wrap_bio(incoming, outgoing)
    with (
        running_tls_listener(TlsParty(ours), lambda *_: None, on_stream=on_stream) as address,
        gevent.socket.create_connection((address.host, address.port)) as sock,
    ):
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                sock.sendall(outgoing.read())
                incoming.write(sock.recv(65_536))
        tls.write(b"#stream x\n")
        sock.sendall(outgoing.read() + b"\x17\x03\x03\x00\x20" + bytes(32))
        wait_until(lambda: bool(running), "the stream")
        assert running[0].get(timeout=60) is None


def test_names_are_resolved_once_and_only_until_the_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[str] = []
    clock = [100.0]

    def resolve(name: str) -> list[Address]:
        asked.append(name)
        if name.startswith("hangs"):
            gevent.sleep(60)
        if name.startswith("gone"):
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return [Address("10.0.0.7", 1)]

    monkeypatch.setattr(certificate_hosts, "resolve", resolve)
    monkeypatch.setattr(certificate_hosts, "monotonic", lambda: clock[0])
    dns = ("gone.test", "hangs.test", "there.test", "*.wild.test", "10.0.0.9")
    cert = load_identity(write_tls_files(tmp_path / "n1", *dns), HOST).cert
    found, deadline = certificate_hosts.CertificateHosts(), clock[0] + 0.05
    assert found.covers(cert, "10.0.0.9", deadline)
    assert asked == []  # its IP is in the certificate
    assert not found.covers(cert, "10.0.0.8", deadline)
    for _ in range(3):
        assert found.hosts_of(cert, deadline + 60) == {"10.0.0.7", "10.0.0.9"}
    assert asked == ["gone.test:1", "hangs.test:1", "there.test:1"]


def test_hanging_lookup_is_not_restarted_and_its_late_result_is_cached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each lookup occupies a thread of the pool that also writes snapshots."""
    asked: list[str] = []
    answers = Event()

    def resolve(name: str) -> list[Address]:
        asked.append(name)
        answers.wait()
        return [Address("10.0.0.7", 1)]

    monkeypatch.setattr(certificate_hosts, "resolve", resolve)
    monkeypatch.setattr(certificate_hosts, "_NEGATIVE_TTL_S", 0.0)
    cert, found = (
        load_identity(write_tls_files(tmp_path / "n1", "hangs.test"), HOST).cert,
        certificate_hosts.CertificateHosts(),
    )
    for _ in range(3):
        assert found.hosts_of(cert, time.monotonic() + 0.01) == frozenset()
    answers.set()
    assert found.hosts_of(cert, time.monotonic() + 5) == {"10.0.0.7"}
    assert found.hosts_of(cert, time.monotonic() + 5) == {"10.0.0.7"}
    assert asked == ["hangs.test:1"]


def test_last_addresses_stay_valid_during_a_dns_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peers are healthy, so they must not be declared dead."""
    dns_result: list[Address] | int = socket.EAI_AGAIN
    clock = [100.0]

    def resolve(name: str) -> list[Address]:
        if isinstance(dns_result, int):
            raise socket.gaierror(dns_result, "for fun")
        return dns_result

    monkeypatch.setattr(certificate_hosts, "resolve", resolve)
    monkeypatch.setattr(certificate_hosts, "monotonic", lambda: clock[0])
    cert, found = (
        load_identity(write_tls_files(tmp_path / "n1", "there.test"), HOST).cert,
        certificate_hosts.CertificateHosts(),
    )

    def is_for(host: str, after_s: float = 0.0) -> bool:
        clock[0] += after_s
        return found.covers(cert, host, clock[0] + 10)

    assert not is_for("10.0.0.7") and found.unresolved_names(cert) == ["there.test"]
    dns_result = [Address("10.0.0.7", 1)]
    assert not is_for("10.0.0.7", 0.5)  # not resolved again within a second
    assert is_for("10.0.0.7", 1.0) and found.unresolved_names(cert) == []
    dns_result = socket.EAI_AGAIN
    assert is_for("10.0.0.7", 3600.0) and not is_for("10.0.0.8")
    assert is_for("10.0.0.7", 3600.0) and found.unresolved_names(cert) == ["there.test"]
    dns_result = [Address("10.0.0.8", 1)]
    assert is_for("10.0.0.8", 2.0) and not is_for("10.0.0.7")
    dns_result = socket.EAI_NONAME  # a definite answer from a name server
    assert not is_for("10.0.0.9", 61.0) and not is_for("10.0.0.8")


# Alongside plain text.


def test_prefer_mode_serves_plaintext_clients(tmp_path: Path) -> None:
    prefers = TlsParty(write_tls_files(tmp_path / "n1", mode="prefer"))
    with running_tls_listener(prefers, lambda _, line: echo(_, line) if line else LARGE, SLOW) as address:
        assert pull_once(address, LIMITS, None) == whole(LARGE)
        assert pull_once(address, LIMITS, None, b"#ask") == whole(b"<#ask>\n")
        with connect_client(address, b"GET / HTTP/1.1\r\n\r\n") as sock:  # no need to wait for a ClientHello
            assert in_thread(read_to_end, sock) == LARGE
    assert prefers.refusals() == []


def test_prefer_mode_falls_back_to_plain_text_and_remembers_that(
    tmp_path: Path,
) -> None:
    prefers = TlsParty(write_tls_files(tmp_path / "n1", mode="prefer"))
    received: list[bytes] = []
    with running_listener(lambda _, line: received.append(line) or TABLE) as address:
        for _ in range(3):
            assert prefers.pull(address, b"#ask") == whole(TABLE)
    assert received == [b""] + [b"#ask"] * 3  # the first is a ClientHello


def test_a_peer_that_has_moved_to_tls_since_is_pulled_by_tls_within_the_same_pull(tmp_path: Path) -> None:
    prefers = TlsParty(write_tls_files(tmp_path / "n1", mode="prefer"))
    with running_tls_listener(
        TlsParty(with_short_handshake(write_tls_files(tmp_path / "n2"))), lambda *_: TABLE
    ) as address:
        prefers.tls.record_outcome(address, None, is_answered=True)
        assert prefers.pull(address) == whole(TABLE)
        assert prefers.tls.transports_for(address)[0] is not None


def test_table_sent_in_reply_to_a_client_hello_is_drained_before_the_fallback(
    tmp_path: Path,
) -> None:
    went_early: list[bool] = []

    def seed(conn: socket.socket, peer: FakePeer) -> None:
        for _ in range(20):
            conn.sendall(LINE)
            peer.finished.wait(0.01)
        conn.shutdown(socket.SHUT_WR)
        went_early.append(False)

    with FakePeer(seed) as peer:
        result = TlsParty(write_tls_files(tmp_path / "n1", mode="prefer")).pull(peer.address)
        assert result == RawReply(LINE * 20, ReplyEnd.CLOSED)
    assert (went_early, peer.errors) == ([False, False], [])


def test_a_node_that_requires_tls_takes_nothing_from_a_plain_peer(ours: TlsSettings) -> None:
    with running_listener(lambda *_: TABLE) as address:
        result = TlsParty(ours).pull(address)
    expected = "it answered in plain text: start it with the same secret (--secret FILE), or set its tls.mode"
    assert result == RequestFailure("tls_plain_peer", detail=expected)


def test_plaintext_client_learns_that_tls_is_required(ours: TlsSettings) -> None:
    with running_tls_listener(TlsParty(with_short_handshake(ours)), lambda *_: TABLE) as address:
        with connect_client(address) as sock:
            assert in_thread(read_to_end, sock) == TLS_REQUIRED_LINE
        result = pull_once(address, LIMITS, None)
    expected = (
        "the peer requires TLS: start this node with the cluster's secret (--secret FILE), or set tls.mode"
    )
    assert result == RequestFailure("tls_required", len(TLS_REQUIRED_LINE), detail=expected)


def test_peer_that_was_down_is_tried_over_tls_first(tmp_path: Path) -> None:
    prefers = TlsParty(write_tls_files(tmp_path / "n1", mode="prefer"))
    with running_listener(lambda *_: TABLE) as address:
        assert prefers.pull(address) == whole(TABLE)
        assert prefers.tls.transports_for(address)[0] is None
    assert prefers.pull(address) == RequestFailure("refused")
    assert prefers.tls.transports_for(address)[0] is not None


def test_cache_of_plaintext_peers_is_bounded(ours: TlsSettings, tmp_path: Path) -> None:
    tls = TlsParty(write_tls_files(tmp_path / "n2", mode="prefer")).tls
    peers = [Address("10.0.0.1", port) for port in range(1, 5001)]
    for peer in peers:
        tls.record_outcome(peer, None, is_answered=True)
    ways = [tls.transports_for(peer)[0] is None for peer in peers]
    assert (sum(ways), ways[0], ways[-1]) == (4096, False, True)
