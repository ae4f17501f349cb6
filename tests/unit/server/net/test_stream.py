"""Streams on real sockets: lines in both directions, heartbeats, and misbehaving peers."""

import select
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import gevent
import gevent.socket
import pytest
from gevent import Greenlet
from msgspec.structs import replace

from gossip.core.settings import ListenerSettings, StreamSettings
from gossip.core.wire.address import Address
from gossip.server.net.client import connect
from gossip.server.net.connection import Connection
from gossip.server.net.stream import PeerStream, open_stream
from gossip.server.net.tls.policy import TlsPolicy
from tests.support.daemons import running_listener
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    FakePeer,
    connect_client,
    in_thread,
    reset,
    sends,
    sends_forever,
)
from tests.support.polling import wait_until
from tests.support.tls import TlsParty, write_tls_files

pytestmark = ON_LOOPBACK

HELLO = b"#stream 127.0.0.1:1 127.0.0.1:2"
WORD = b"#word 127.0.0.1:2 1 0 here"
TABLE = b"127.0.0.1:5001,1630281124,1\n" * 20
USUAL = StreamSettings(silent_s=60, read_bytes_a_second=64 * 1024 * 1024)
QUICK = StreamSettings(silent_s=0.5)
SLOW = ListenerSettings(answer_timeout_s=30)


class End:
    """One end of a stream, and the lines that it has received."""

    def __init__(self, connection: Connection | PeerStream, settings: StreamSettings = USUAL) -> None:
        self.stream = connection if isinstance(connection, PeerStream) else PeerStream(connection, settings)
        self.delivered: list[bytes] = []
        self.chunks: list[int] = []
        self.running: Greenlet = gevent.spawn(self.stream.run, self._hear)

    def _hear(self, lines: list[bytes]) -> None:
        self.delivered += lines
        self.chunks.append(len(lines))


@contextmanager
def streamed(
    settings: StreamSettings = USUAL, host: str = "127.0.0.1", tls: TlsPolicy | None = None
) -> Iterator[tuple[End, End, list[object]]]:
    """Open a stream. Yield the client's end, the listener's end, and what `on_stream` received."""
    ends: list[End] = []
    stream_args: list[object] = []

    def on_stream(connection: Connection, *about: object) -> None:
        stream_args.extend(about)
        ends.append(End(connection, settings))
        ends[0].stream.send(WORD + b"\n")

    with running_listener(lambda *_: None, SLOW, host, on_stream=on_stream, tls=tls) as address:
        ours = End(open_stream(address, HELLO, settings, WAIT_TIMEOUT_S, None, tls))
        (theirs,) = ends
        yield ours, theirs, stream_args
        for end in (ours, theirs):
            end.stream.close()
        gevent.joinall([ours.running, theirs.running], timeout=WAIT_TIMEOUT_S, raise_error=True)


@contextmanager
def dialled(peer: FakePeer, settings: StreamSettings = USUAL) -> Iterator[End]:
    """Open a stream to a fake peer with the given behaviour."""
    end = End(open_stream(peer.address, HELLO, settings, WAIT_TIMEOUT_S, None))
    yield end
    end.stream.close()
    end.running.join(WAIT_TIMEOUT_S)


# Both ways.


@pytest.mark.parametrize("way", ["127.0.0.1", "::1", "tls"])
def test_lines_go_both_ways_in_their_order_and_the_last_ones_arrive_before_the_end(
    way: str, tmp_path: Path
) -> None:
    tls = TlsParty(write_tls_files(tmp_path / "n1")).tls if way == "tls" else None
    host = "127.0.0.1" if way == "tls" else way
    news = [b"#word %d" % n + b"x" * 300 for n in range(1000)]
    with streamed(host=host, tls=tls) as (ours, theirs, stream_args):
        assert stream_args == [host, HELLO, frozenset({host}) if tls else None]
        for line in news:
            assert ours.stream.send(line + b"\n")
        wait_until(lambda: len(theirs.delivered) == len(news), "the news")
        theirs.stream.send(b"#suspect 1\n\n#suspect 2\n")
        theirs.stream.close()
        assert theirs.stream.send(b"#too late\n")
        wait_until(ours.running.ready, "the end")
        wait_until(theirs.running.ready, "the end at the other side")
    assert theirs.delivered == news
    assert ours.delivered == [WORD, b"#suspect 1", b"#suspect 2"]
    assert max(theirs.chunks) > 1  # one write for many lines


def test_fragmented_line_is_delivered_whole_after_the_lines_of_the_greeting() -> None:
    pieces = sends(b"#cluster red\n#wo", 0.05, b"rd 1\n#sus", 0.05, b"pect 2", 0.05, b"\n")
    with FakePeer(pieces) as peer, dialled(peer) as end:
        end.running.join(WAIT_TIMEOUT_S)
        assert end.delivered == [b"#cluster red", b"#word 1", b"#suspect 2"]


def test_a_line_that_spans_tls_records_stays_whole_if_a_record_arrives_in_pieces(tmp_path):
    tls, ends = TlsParty(write_tls_files(tmp_path / "n1")).tls, []
    with running_listener(
        lambda *_: None, SLOW, on_stream=lambda accepted, *_: ends.append(End(accepted)), tls=tls
    ) as address:
        sender = connect(address, HELLO, time.monotonic() + WAIT_TIMEOUT_S, None, tls)
        wait_until(lambda: ends, "the stream")
    (end,) = ends
    sender.sendall(b"#the first line is complete\n#beginning")
    wait_until(lambda: end.delivered, "the first line")
    record = sender.encrypt(b" and end\n")
    sender.sock.sendall(record[:10])
    wait_until(lambda: not select.select([end.stream._sock], [], [], 0)[0], "the read of the first piece")
    sender.sock.sendall(record[10:] + sender.close_notify())
    end.running.join(WAIT_TIMEOUT_S)
    sender.close()
    assert end.delivered == [b"#the first line is complete", b"#beginning and end"]


def test_the_callback_may_close_its_stream() -> None:
    with streamed() as (ours, theirs, _):
        wait_until(lambda: ours.delivered, "the first word")
        theirs.running.kill()
        wait_until(ours.running.ready, "the end")


# Peers that do not accept a stream.


@pytest.mark.parametrize(
    "table", [TABLE, b"#cluster red\n" + TABLE, TABLE[:9], b"Gossiping something adversarial:)"]
)
def test_a_table_in_answer_to_a_hello_is_no_stream_and_is_read_to_its_end(table: bytes) -> None:
    """Pygossip stops permanently if a client disconnects earlier."""
    too_late = pytest.raises(OSError, match="the hello arrived too late")
    with FakePeer(sends(table[:20], 0.05, table[20:], 0.05, b"\n")) as peer, too_late:
        open_stream(peer.address, HELLO, USUAL, WAIT_TIMEOUT_S, None)
    assert peer.errors == []


def test_a_hello_that_comes_late_gets_the_table() -> None:
    clients: list[bytes] = []
    with (
        running_listener(lambda _, line: clients.append(line) or TABLE, SLOW) as address,
        connect_client(address) as sock,
    ):
        wait_until(lambda: clients, "the accept")
        sock.sendall(HELLO + b"\n")
        assert in_thread(sock.recv, 1000) == TABLE
    assert clients == [b""]


@pytest.mark.parametrize(
    ("answer", "within_s", "error"),
    [
        (sends(), WAIT_TIMEOUT_S, ConnectionResetError),
        (sends(b"#word"), WAIT_TIMEOUT_S, ConnectionResetError),
        (sends(keep_open=True), 0.3, TimeoutError),
        (sends_forever(b"#" * 100), WAIT_TIMEOUT_S, OSError),
    ],
)
def test_peer_that_sends_no_line_opens_no_stream(
    answer: object, within_s: float, error: type[OSError]
) -> None:
    with FakePeer(answer) as peer, pytest.raises(error):
        open_stream(peer.address, HELLO, USUAL, within_s, None)


def test_closed_port_is_an_error() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionRefusedError):
            open_stream(Address(*bound.getsockname()), HELLO, USUAL, WAIT_TIMEOUT_S, None)


# Heartbeats.


def test_idle_stream_stays_open_and_heartbeats_are_not_delivered() -> None:
    with streamed(QUICK) as (ours, theirs, _):
        gevent.sleep(4 * QUICK.silent_s)  # the rule is about time
        assert not ours.running.ready() and not theirs.running.ready()
    assert (ours.delivered, theirs.delivered) == ([WORD], [])


def test_a_silent_peer_ends_the_stream_in_time() -> None:
    with FakePeer(sends(b"#word\n", keep_open=True)) as peer, dialled(peer, QUICK) as end:
        began = time.monotonic()
        end.running.join(WAIT_TIMEOUT_S)
        assert QUICK.silent_s <= time.monotonic() - began < WAIT_TIMEOUT_S


def test_a_silent_stream_stays_open_while_an_answer_is_awaited() -> None:
    answers = [False, True, True]
    with FakePeer(sends(b"#word\n", keep_open=True)) as peer:
        stream = open_stream(peer.address, HELLO, QUICK, WAIT_TIMEOUT_S, None)
        gevent.spawn(stream.run, len, awaits_answer=answers.pop).get(timeout=WAIT_TIMEOUT_S)
    assert answers == []


def test_pause_of_this_process_does_not_count_as_peer_silence() -> None:
    pause_s = 3 * QUICK.silent_s
    with (
        FakePeer(sends(b"#word\n", pause_s, b"#more\n", keep_open=True)) as peer,
        dialled(peer, QUICK) as end,
    ):
        wait_until(lambda: end.delivered, "the first word")
        time.sleep(pause_s)  # this blocks gevent too, as if the host had been suspended
        wait_until(lambda: len(end.delivered) == 2, "the second")


def test_node_sends_one_heartbeat_per_second(monkeypatch: pytest.MonkeyPatch) -> None:
    delivered: list[float] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        assert conn.recv(1000) == HELLO + b"\n"
        conn.sendall(b"#word\n")
        while conn.recv(1000) == b"\n":
            delivered.append(time.monotonic())

    began = time.monotonic()
    with FakePeer(behave) as peer, dialled(peer) as end:
        wait_until(lambda: len(delivered) == 3, "three heartbeats")
        assert end.stream.send(b"#end\n")
    assert (
        1.9 < delivered[2] - began < 3 * WAIT_TIMEOUT_S
    )  # a busy host may receive them late, but never early


# Peers that misbehave.


def test_send_reports_a_peer_that_does_not_read_without_blocking() -> None:
    small = replace(USUAL, queue_max_bytes=65_536)
    with FakePeer(sends(b"#word\n", keep_open=True)) as peer, dialled(peer, small) as end:
        fitted = 0
        while end.stream.send(b"x" * 999 + b"\n"):
            fitted += 1
            assert fitted < 100_000
        end.stream.close()
        end.running.join(WAIT_TIMEOUT_S)
        assert end.running.ready()


def test_a_slow_reader_gets_everything_in_order() -> None:
    lines = [b"#%0999d\n" % n for n in range(3000)]
    received: list[bytes] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(b"#word\n")
        while data := conn.recv(50_000):
            received.append(data)
            peer.finished.wait(0.001)

    with FakePeer(behave) as peer, dialled(peer, replace(USUAL, queue_max_bytes=4 * 1024 * 1024)) as end:
        assert all(end.stream.send(line) for line in lines)
        wait_until(lambda: sum(map(len, received)) >= len(HELLO) + 1 + sum(map(len, lines)), "all lines")
    assert b"".join(received).replace(b"\n\n", b"\n") == HELLO + b"\n" + b"".join(lines)


def test_a_flood_is_passed_on_in_chunks_and_others_run_between_them() -> None:
    turns: list[int] = []

    def others() -> None:
        while True:
            turns.append(1)
            gevent.sleep(0)

    other = gevent.spawn(others)
    with FakePeer(sends(b"#word\n", b"#news\n" * 500_000, keep_open=True)) as peer, dialled(peer) as end:
        wait_until(lambda: len(end.delivered) == 500_001, "the flood")
        assert max(end.chunks) * len(b"#news\n") <= 65_536
        assert len(turns) >= len(end.chunks) / 2
    other.kill()


def test_a_peer_that_floods_this_node_is_read_at_a_bounded_speed() -> None:
    line = b"#" + b"x" * 1000
    with FakePeer(sends(WORD + b"\n", (line + b"\n") * 300, keep_open=True)) as peer:
        began = time.monotonic()
        with dialled(peer, replace(USUAL, read_bytes_a_second=100_000)) as end:
            wait_until(lambda: end.delivered.count(line) == 300, "all of it")
            assert time.monotonic() - began > 1.0


def test_unverified_client_gets_a_small_read_budget() -> None:
    proven: list[bool] = []
    with FakePeer(sends(WORD + b"\n", b"#news\n" * 50_000, keep_open=True)) as peer:
        stream = PeerStream(
            gevent.socket.create_connection(peer.address), QUICK, is_verified=lambda: bool(proven)
        )
        end = End(stream)
        wait_until(lambda: len(end.chunks) >= 3, "a few chunks")
        assert max(end.chunks) * len(b"#news\n") <= 1024 + len(WORD)
        proven.append(True)
        wait_until(lambda: len(end.delivered) > 10_000, "much more")
        stream.close()
        end.running.join(WAIT_TIMEOUT_S)


def test_busy_streams_are_polled_in_batches_and_return_to_watchers_when_idle() -> None:
    quick = replace(QUICK, read_bytes_a_second=USUAL.read_bytes_a_second)
    often = (b"#news\n" * 20, 0.002) * 1000
    with (
        FakePeer(sends(b"#word\n", *often, 0.5, b"#last\n", keep_open=True)) as peer,
        dialled(peer, quick) as end,
    ):
        wait_until(lambda: len(end.delivered) > 5000, "a quarter of them")  # half a second, so it has noticed
        before, began = len(end.chunks), time.monotonic()
        wait_until(lambda: len(end.delivered) > 20_000, "all of them")
        assert len(end.chunks) - before <= (time.monotonic() - began) / 0.02 + 2
        wait_until(lambda: end.delivered[-1] == b"#last", "the last one")


@pytest.mark.parametrize("flood", [b"x" * 1025 + b"\n#more\n", b"x" * 5000])
def test_a_line_that_is_too_long_ends_the_stream(flood: bytes) -> None:
    behaviour = sends(b"#word\n" + b"y" * 1024 + b"\n", 0.05, flood, keep_open=True)
    with FakePeer(behaviour) as peer, dialled(peer) as end:
        end.running.join(WAIT_TIMEOUT_S)
        assert end.delivered == [b"#word", b"y" * 1024]


def test_a_reset_ends_the_stream() -> None:
    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(b"#word\n")
        peer.finished.wait(0.1)
        reset(conn)

    with FakePeer(behave) as peer, dialled(peer) as end:
        end.running.join(WAIT_TIMEOUT_S)
        assert end.running.successful()
        assert end.stream.send(b"#anybody?\n")


def test_peer_that_keeps_sending_after_close_does_not_keep_the_stream() -> None:
    with FakePeer(sends_forever(b"#word\n" * 100)) as peer, dialled(peer) as end:
        wait_until(lambda: end.delivered, "the first word")
        end.stream.close()
        delivered = len(end.delivered)
        end.running.join(WAIT_TIMEOUT_S)
        assert len(end.delivered) == delivered


def test_a_stream_that_is_closed_before_it_runs_ends_soon() -> None:
    with FakePeer(sends(b"#word\n", keep_open=True)) as peer:
        stream = open_stream(peer.address, HELLO, QUICK, WAIT_TIMEOUT_S, None)
        stream.close()
        stream.run(pytest.fail)
