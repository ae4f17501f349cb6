"""Clients and peers cannot fill a node's memory through its gossip port."""

import socket
import ssl
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from time import monotonic

import gevent
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from gevent.event import Event
from msgspec.structs import replace

from gossip.common.usage.selector import Selector
from gossip.core.effects import BufferedReply
from gossip.core.settings import ListenerSettings, StreamSettings
from gossip.core.wire.reply import RawReply, ReplyEnd
from gossip.server.feature_set import Feature
from gossip.server.net import listener as listener_module
from gossip.server.net.client import connect
from gossip.server.net.stream import PeerStream, open_stream
from gossip.server.net.tls import admission, certificate_hosts
from gossip.server.net.tls.certificates import Certificate
from tests.support.allocations import retained_bytes
from tests.support.daemons import running_listener
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    FakePeer,
    connect_client,
    free_addresses,
    in_thread,
    read_to_end,
    sends,
    sends_forever,
)
from tests.support.polling import wait_until
from tests.support.tls import FUTURE, PAST, TlsParty, running_tls_listener, write_tls_files

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n"
NO_TIMEOUT = ListenerSettings(answer_timeout_s=600)
MIB = 1024 * 1024


# TLS.


def client_with_large_certificate(path):
    """Return a TLS context with a self-signed certificate for 2,000 IPs."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=stranger")
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(ip)) for ip in range(2000)])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, PAST, FUTURE)
    certificate = builder.add_extension(addresses, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(private + certificate.public_bytes(pem))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(path)
    return context


def test_refused_certificates_are_not_retained(tmp_path):
    server = TlsParty(write_tls_files(tmp_path / "n1"))
    clients = [client_with_large_certificate(tmp_path / "client.pem") for _ in range(10)]

    def get_refused(context, address):
        with pytest.raises(OSError), connect_client(address) as sock, context.wrap_socket(sock) as tls:
            tls.recv(1)

    def connect_all():
        with running_tls_listener(server, pytest.fail) as address:
            for context in clients:
                in_thread(get_refused, context, address)

    assert retained_bytes(connect_all) < MIB / 2  # each parsed certificate takes a quarter of a MiB
    assert [event.reason for event in server.refusals()] == ["tls_wrong_ca"]


def test_overlong_names_in_a_certificate_are_not_looked_up_or_cached(monkeypatch):
    monkeypatch.setattr(certificate_hosts, "resolve", pytest.fail)
    certificate = Certificate("CN=a", "CN=ca", frozenset(), ("x" * 60_000,), False, PAST, FUTURE)
    names = certificate_hosts.CertificateHosts()
    assert names.hosts_of(certificate, monotonic() + WAIT_TIMEOUT_S) == frozenset()
    assert names._cache == {}


def test_stalled_handshakes_are_aborted_to_make_room_for_a_peer(tmp_path, monkeypatch):
    monkeypatch.setattr(admission, "HANDSHAKES_MAX", 3)
    settings = replace(write_tls_files(tmp_path / "n1"), handshake_timeout_s=600)
    server = TlsParty(settings)
    with running_tls_listener(server, lambda *_: TABLE, NO_TIMEOUT) as address, ExitStack() as stack:
        stalled = [
            stack.enter_context(connect_client(address, b"\x16\x03\x01\x40\x00\x01")) for _ in range(4)
        ]
        with suppress(ConnectionResetError):
            assert in_thread(read_to_end, stalled[0]) == b""
        assert TlsParty(settings).pull(address, b"#pull") == RawReply(TABLE, ReplyEnd.CLOSED)
        (refusal,) = server.refusals()
    assert refusal.reason == "tls_handshake"
    assert refusal.detail == "the handshake was aborted as the oldest of 3 in progress"


@pytest.mark.parametrize("last_line", [b"", b"\n", b"#last\n"], ids=["nothing", "heartbeat", "line"])
@pytest.mark.parametrize("closing_side", ["client", "server"])
def test_a_stream_ends_at_close_notify_even_if_more_bytes_follow(tmp_path, closing_side, last_line):
    node = TlsParty(write_tls_files(tmp_path / "n1"))
    ends = {}

    def accept(connection, *_):
        ends["server"] = connection

    with running_tls_listener(node, lambda *_: None, on_stream=accept) as address:
        ends["client"] = connect(address, b"#stream", monotonic() + 60, None, node.tls)
        wait_until(lambda: "server" in ends, "the stream")
    closing = ends.pop(closing_side)
    (reading,) = ends.values()
    received = []
    running = gevent.spawn(PeerStream(reading, StreamSettings(silent_s=600)).run, received.extend)
    closing.sock.sendall(closing.encrypt(last_line) + closing.close_notify() + bytes(1000))
    wait_until(running.successful, "the end of the stream")
    closing.close()
    assert received == last_line.split()


# Streams.


def test_a_closed_stream_ends_even_if_the_peer_keeps_it_throttled():
    settings = StreamSettings(silent_s=0.5, read_bytes_a_second=1024)
    with FakePeer(sends_forever(b"#word\n" * 1000)) as peer:
        stream = open_stream(peer.address, b"#stream", settings, WAIT_TIMEOUT_S, None)
        running = gevent.spawn(stream.run, lambda _: stream.close())
        wait_until(running.successful, "the end of the stream")


def test_heartbeats_count_towards_the_read_limit():
    settings = StreamSettings(silent_s=60, read_bytes_a_second=100_000)
    received = []
    with FakePeer(sends(b"#word\n", b"\n" * 300_000, b"#last\n", keep_open=True)) as peer:
        began = monotonic()
        stream = open_stream(peer.address, b"#stream", settings, WAIT_TIMEOUT_S, None)
        running = gevent.spawn(stream.run, received.extend)
        wait_until(lambda: b"#last" in received, "the last line")
        assert monotonic() - began > 1.0
        running.kill()


def test_a_stream_ends_when_heartbeats_no_longer_fit_into_its_queue():
    with FakePeer(sends_forever(b"#word\n", 0.05)) as peer:
        stream = open_stream(peer.address, b"#stream", StreamSettings(), WAIT_TIMEOUT_S, None)
        stream.send(bytes(32 * MIB))  # more than the kernel buffers; the peer never reads
        running = gevent.spawn(stream.run, lambda _: None)
        wait_until(running.successful, "the end of the stream")


# Replies to slow clients.


@pytest.mark.parametrize("wrap", [bytes, lambda body: BufferedReply([body])], ids=["bytes", "pieces"])
@pytest.mark.parametrize(("buffers", "complete"), [("shared", [True] * 3), ("distinct", [False, True, True])])
def test_slow_clients_are_dropped_only_if_they_hold_too_much(monkeypatch, wrap, buffers, complete):
    monkeypatch.setattr(listener_module, "REPLY_BYTES_MAX", 40 * MIB)
    shared = bytes(16 * MIB)  # more than the kernel buffers
    requests = []

    def reply(_, request):
        requests.append(request)
        return wrap(shared if buffers == "shared" else bytes(len(shared)))

    with running_listener(reply, NO_TIMEOUT) as address, ExitStack() as stack:
        clients = [stack.enter_context(connect_client(address, b"#pull\n")) for _ in complete]
        wait_until(lambda: len(requests) == len(clients), "all requests")
        for client in clients:
            in_thread(client.recv, 1, socket.MSG_PEEK)
        assert [len(in_thread(read_to_end, client)) == len(shared) for client in clients] == complete


# Work that waits.


def test_queries_beyond_the_limit_are_refused_until_others_are_answered(start, monkeypatch):
    monkeypatch.setattr("gossip.server.driver.queries.PENDING_QUERIES_MAX", 2)
    first, second = free_addresses(2)
    asked, asking = start(first), start(second, first)
    wait_until(lambda: len(asked.states()) == len(asking.states()) == 2, "the cluster")
    may_answer, answers = Event(), []
    asked.daemon.register(Feature(answer_query=lambda *_: may_answer.wait() and b"done"))

    def ask():
        asking.daemon.ask("load", "", Selector(), WAIT_TIMEOUT_S, answers.append, first)

    queries = [gevent.spawn(ask) for _ in range(3)]
    wait_until(lambda: answers, "the refusal")
    may_answer.set()
    gevent.joinall(queries, raise_error=True)
    ask()
    assert [each.problem or each.text for each in answers] == [
        "it is busy with 2 other queries",
        *["done"] * 3,
    ]


def test_waiting_reads_of_a_table_share_one_request(start):
    node = start(free_addresses(1)[0])
    connections = []

    def serve(connection, _):
        connections.append(connection)
        connection.sendall(TABLE)

    with FakePeer(serve) as peer:
        reads = [gevent.spawn(node.daemon.read_table, peer.address) for _ in range(50)]
        gevent.joinall(reads, raise_error=True)
        assert len({id(read.value) for read in reads}) == len(connections) == 1
        node.daemon.read_table(peer.address)
        assert len(connections) == 2
