"""Requests to misbehaving peers: whatever they do, a request ends in time and returns a value."""

import errno
import os
import resource
import socket
import threading
import time

import gevent
import pytest
from msgspec.structs import replace

from gossip.common.util import system
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.server.net import client, source_ip
from tests.support.daemons import pull_once
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    FakePeer,
    read_to_end,
    reset,
    sends,
    sends_forever,
)

pytestmark = ON_LOOPBACK

LIMITS = PullSettings(pull_timeout_s=WAIT_TIMEOUT_S, quiet_s=0.15, max_bytes=65_536, max_lines=1_000)
HASTY = replace(LIMITS, pull_timeout_s=0.5)
PATIENT = PullSettings(pull_timeout_s=20.0, quiet_s=10.0, max_bytes=2 * 1024 * 1024, max_lines=100_000)
LINE = b"127.0.0.1:5001,1630281124,1\n"
TABLE = b"".join(b"10.0.0.%d:7000,1630281124,%d\n" % (i, i % 10) for i in range(1, 10))


# The end of a table.


def test_a_table_that_the_peer_ends_is_read_whole() -> None:
    with FakePeer(sends(TABLE)) as peer:
        assert pull_once(peer.address, PATIENT, None) == RawReply(TABLE, ReplyEnd.CLOSED)


def test_reply_ends_as_quiet_if_the_peer_keeps_the_connection_open() -> None:
    with FakePeer(sends(TABLE, keep_open=True)) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(TABLE, ReplyEnd.QUIET)


@pytest.mark.parametrize(("keep_open", "end"), [(True, ReplyEnd.QUIET), (False, ReplyEnd.CLOSED)])
def test_a_last_line_without_its_newline_is_kept(keep_open: bool, end: ReplyEnd) -> None:
    with FakePeer(sends(TABLE[:-1], keep_open=keep_open)) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(TABLE[:-1], end)


def test_request_ends_early_at_the_stop_prefix() -> None:
    record = b"#word 127.0.0.1:5001 1 2 here\n"
    with FakePeer(sends(b"#cluster red\n" + record[:9], 0.05, record[9:] + TABLE, keep_open=True)) as peer:
        result = pull_once(peer.address, PATIENT, None, enough=b"#word 127.0.0.1:5001 ")
    assert result == RawReply(b"#cluster red\n" + record, ReplyEnd.ENOUGH)


def test_request_line_is_sent_first_and_its_reply_read_to_the_end() -> None:
    received: list[bytes] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        received.append(conn.recv(100, socket.MSG_DONTWAIT))  # it came with the handshake
        conn.sendall(b"#same\n")

    with FakePeer(behave) as peer:
        for _ in range(20):
            assert pull_once(peer.address, PATIENT, None, b"#pull AA==") == RawReply(
                b"#same\n", ReplyEnd.CLOSED
            )
    assert (received, peer.errors) == ([b"#pull AA==\n"] * 20, [])


def test_a_table_one_byte_at_a_time_is_read_whole() -> None:
    with FakePeer(sends(*(bytes([byte]) for byte in TABLE))) as peer:
        assert pull_once(peer.address, PATIENT, None) == RawReply(TABLE, ReplyEnd.CLOSED)


def test_a_pause_shorter_than_quiet_s_does_not_end_a_table() -> None:
    limits = PullSettings(pull_timeout_s=20.0, quiet_s=5.0)
    with FakePeer(sends(TABLE[:100], 0.2, TABLE[100:])) as peer:
        assert pull_once(peer.address, limits, None) == RawReply(TABLE, ReplyEnd.CLOSED)


def test_a_peer_that_closes_at_once_has_an_empty_table() -> None:
    with FakePeer(sends()) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(b"", ReplyEnd.CLOSED)


@pytest.mark.parametrize(
    "table",
    [
        TABLE.replace(b"\n", b"\r\n"),
        b"\0\0\0\n" + LINE,
        "10.0.0.9:7000,1630281124,\u0663\n".encode() + b"\xff\xfe\n" + LINE,
        TABLE * 34,  # 306 lines
        b"HTTP/1.1 400 Bad Request\r\nServer: x\r\n",
        b"Gossiping something adversarial:)",
    ],
)
def test_client_does_not_interpret_the_reply(table: bytes) -> None:
    with FakePeer(sends(table)) as peer:
        assert pull_once(peer.address, PATIENT, None) == RawReply(table, ReplyEnd.CLOSED)


def test_a_pull_sends_nothing_and_reads_a_large_table_to_the_end_before_it_closes() -> None:
    received: list[bytes] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(LINE * (1024 * 1024 // len(LINE)))
        conn.shutdown(socket.SHUT_WR)
        received.append(read_to_end(conn))

    with FakePeer(behave) as peer:
        result = pull_once(peer.address, PATIENT, None)
    assert isinstance(result, RawReply)
    assert (len(result.data), result.end) == (1024 * 1024 // len(LINE) * len(LINE), ReplyEnd.CLOSED)
    assert (received, peer.errors) == ([b""], [])


# Limits.


def test_endless_lines_end_at_max_lines() -> None:
    with FakePeer(sends_forever(LINE)) as peer:
        result = pull_once(peer.address, LIMITS, None)
    assert isinstance(result, RawReply)
    assert result.end == ReplyEnd.MAX_LINES
    assert len(result.data) <= 65_536 + LIMITS.max_lines * len(LINE)


def test_one_endless_line_ends_at_max_bytes() -> None:
    with FakePeer(sends_forever(b"x" * 4096)) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(b"x" * LIMITS.max_bytes, ReplyEnd.MAX_BYTES)


@pytest.mark.parametrize("part", [b"x", b"x\n"])
def test_trickling_peer_is_cut_off_at_pull_timeout_s(part: bytes) -> None:
    limits = PullSettings(pull_timeout_s=0.5, quiet_s=0.4)
    began = time.monotonic()
    with FakePeer(sends_forever(part, every_s=0.01)) as peer:
        result = pull_once(peer.address, limits, None)
        assert time.monotonic() - began > 0.45
    if part == b"x":
        assert isinstance(result, RequestFailure)
        assert result.reason == "timeout"
        assert result.received > 0
    else:
        assert isinstance(result, RawReply)
        assert result.end == ReplyEnd.TIMEOUT


def test_other_greenlets_run_while_a_peer_is_slow() -> None:
    has_ticked = threading.Event()

    def tick() -> None:
        for _ in range(10):
            gevent.sleep(0.01)
        has_ticked.set()

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        if has_ticked.wait(WAIT_TIMEOUT_S):
            conn.sendall(LINE)

    gevent.spawn(tick)
    with FakePeer(behave) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(LINE, ReplyEnd.CLOSED)


def test_data_that_arrived_during_a_process_pause_beats_the_timeout() -> None:
    has_sent = threading.Event()

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(LINE)
        has_sent.set()
        peer.hold()

    with FakePeer(behave) as peer:
        began = time.monotonic()
        pulling = gevent.spawn(pull_once, peer.address, HASTY, None)
        gevent.sleep(0)
        assert has_sent.wait(WAIT_TIMEOUT_S)
        time.sleep(max(0.0, began + HASTY.pull_timeout_s + 0.1 - time.monotonic()))
        assert pulling.get() == RawReply(LINE, ReplyEnd.TIMEOUT)


# Failures: before a line was read.


def test_a_reply_has_the_duration_of_the_tcp_handshake_alone():
    def answer_late(conn, _peer):
        conn.recv(100)
        time.sleep(0.3)
        conn.sendall(b"#same\n")

    with FakePeer(answer_late) as peer:
        began = time.monotonic()
        reply = client.send_request(peer.address, b"#ask", b"", PullSettings(), 30.0, None)
        assert 0 < reply.connect_s <= time.monotonic() - began - 0.3


@pytest.mark.skipif(not system.HAS_DEFER_ACCEPT, reason="only Linux has TCP_INFO")
def test_a_late_table_does_not_make_its_sender_seem_distant():
    def send_late(conn, _peer):
        time.sleep(0.3)
        conn.sendall(b"#same\n")

    with FakePeer(send_late) as peer:
        began = time.monotonic()
        reply = client.send_request(peer.address, b"", b"", PullSettings(), 30.0, None)
        assert 0 < reply.connect_s <= time.monotonic() - began - 0.25


def test_a_peer_that_never_sends_times_out() -> None:
    began = time.monotonic()
    with FakePeer(sends(keep_open=True)) as peer:
        assert pull_once(peer.address, HASTY, None) == RequestFailure("timeout", 0)
        assert time.monotonic() - began > 0.45


@pytest.mark.parametrize("line", [b"", b"#ask"], ids=["silent", "with a line"])
@pytest.mark.parametrize("is_backlog_full", [False, True])
def test_a_timeout_says_whether_the_peers_kernel_completed_the_handshake(line, is_backlog_full):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.listen(0)
        crowd = [socket.socket() for _ in range(4 * is_backlog_full)]
        for sock in crowd:
            sock.setblocking(False)
            sock.connect_ex(server.getsockname())
        failure = client.send_request(Address(*server.getsockname()), line, b"", HASTY, 0.5, None)
        for sock in crowd:
            sock.close()
    assert failure == RequestFailure("timeout", is_connect_timeout=is_backlog_full)


def test_partial_line_followed_by_a_stall_is_returned_as_a_quiet_reply() -> None:
    with FakePeer(sends(LINE[:9], keep_open=True)) as peer:
        assert pull_once(peer.address, LIMITS, None) == RawReply(LINE[:9], ReplyEnd.QUIET)


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        (b"", RequestFailure("reset", 0)),
        (LINE[:9], RequestFailure("reset", 9)),
        (LINE, RawReply(LINE, ReplyEnd.RESET)),
        (LINE + LINE[:9], RawReply(LINE + LINE[:9], ReplyEnd.RESET)),
    ],
)
def test_a_reset_is_a_failure_only_before_a_line(sent: bytes, expected: RawReply | RequestFailure) -> None:
    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(sent)
        peer.finished.wait(0.1)
        reset(conn)

    with FakePeer(behave) as peer:
        assert pull_once(peer.address, PATIENT, None) == expected


def test_closed_port_is_reported_as_refused() -> None:
    with socket.socket() as bound:  # bound and not listening: nobody else can answer there
        bound.bind(("127.0.0.1", 0))
        assert pull_once(Address(*bound.getsockname()), LIMITS, None) == RequestFailure("refused", 0)


# Addresses.


def test_an_ipv6_peer_is_pulled() -> None:
    with FakePeer(sends(LINE), host="::1") as peer:
        assert pull_once(peer.address, PATIENT, None) == RawReply(LINE, ReplyEnd.CLOSED)
        assert pull_once(peer.address, PATIENT, "::1") == RawReply(LINE, ReplyEnd.CLOSED)
    assert peer.client_ips == ["::1", "::1"]


def test_request_comes_from_the_source_ip() -> None:
    with FakePeer(sends(LINE)) as peer:
        assert pull_once(peer.address, PATIENT, "127.0.0.2") == RawReply(LINE, ReplyEnd.CLOSED)
        assert pull_once(peer.address, PATIENT, None) == RawReply(LINE, ReplyEnd.CLOSED)
    assert peer.client_ips == ["127.0.0.2", "127.0.0.1"]


# Local failures.


def test_running_out_of_descriptors_is_a_local_failure() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with FakePeer(sends(LINE)) as peer:
        next_descriptor = os.dup(0)
        os.close(next_descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, (next_descriptor, hard))
        try:
            result = pull_once(peer.address, LIMITS, None)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert result == RequestFailure("no_descriptors", 0, is_local=True)


def test_lost_source_ip_makes_peers_unreachable() -> None:
    with FakePeer(sends(LINE)) as peer:
        lost = "this host no longer has the IP 192.0.2.1"
        assert pull_once(peer.address, LIMITS, "192.0.2.1") == RequestFailure("unreachable", 0, detail=lost)


@pytest.mark.parametrize(
    ("listen", "known_as", "expected"),
    [
        ("127.0.0.3", "127.0.0.2", "127.0.0.3"),
        ("0.0.0.0", "127.0.0.2", "127.0.0.2"),  # the system would choose 127.0.0.1
        ("0.0.0.0", "192.0.2.1", "0.0.0.0"),  # behind NAT
        ("::", "::1", "::1"),
    ],
)
def test_source_ip_is_the_advertised_ip(listen: str, known_as: str, expected: str) -> None:
    assert source_ip.choose_source_ip(listen, Address(known_as, 5001)) == expected


@pytest.mark.parametrize(
    ("number", "expected"),
    [
        (errno.ENFILE, RequestFailure("no_descriptors", is_local=True)),
        (errno.ENOBUFS, RequestFailure("no_memory", is_local=True)),
        (errno.EHOSTUNREACH, RequestFailure("unreachable")),
        (errno.EACCES, RequestFailure("eacces")),
        (None, RequestFailure("os_error")),
    ],
)
def test_every_errno_becomes_a_reason(
    monkeypatch: pytest.MonkeyPatch, number: int | None, expected: RequestFailure
) -> None:
    def broken(*_: object) -> socket.socket:
        raise OSError(number, "as told") if number else OSError("as told")

    monkeypatch.setattr(client, "ReadOnlySocket", broken)
    assert pull_once(Address("127.0.0.1", 1), LIMITS, None) == expected
