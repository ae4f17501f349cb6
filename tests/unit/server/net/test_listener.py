"""The listener against misbehaving clients: each affects only itself, and honest ones get the whole reply."""

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from operator import methodcaller

import gevent
import pytest
from msgspec.structs import replace

from gossip.core.effects import ReplyStep
from gossip.core.settings import ListenerSettings, PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd
from gossip.server.net import listener as listener_module
from gossip.server.net.fast_path import FastPathListener
from gossip.server.net.listener import Listener, ListenerReply
from gossip.server.net.server import open_listening_socket
from tests.support.daemons import QUICK_LISTENER, pull_once, running_listener
from tests.support.launch import PORTABLE
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    ClientCrowd,
    connect_client,
    discard_until_closed,
    free_addresses,
    has_ended,
    in_thread,
    is_connected,
    read_to_end,
    reset,
)
from tests.support.polling import wait_until

pytestmark = [*ON_LOOPBACK, pytest.mark.portable]

PATIENT = PullSettings(pull_timeout_s=20.0, quiet_s=15.0, max_bytes=32 * 1024 * 1024, max_lines=1_000_000)
TABLE = b"127.0.0.1:5001,1630281124,1\n10.0.0.2:7000,1630281124,2\n"
LARGE = TABLE * 10_000  # 550 kB
HUGE = TABLE * 300_000  # 16 MB: more than the system buffers
SLOW = ListenerSettings(answer_timeout_s=30)  # so long that any client that ends during a test was evicted


def is_answered(address: Address, table: bytes) -> bool:
    return pull_once(address, PATIENT, None) == RawReply(table, ReplyEnd.CLOSED)


def waits(*_: object) -> Iterator[ReplyStep]:
    yield 60.0


# The reply.


@pytest.mark.parametrize("table", [TABLE, LARGE, HUGE, b""])
def test_client_gets_exactly_the_table_and_then_eof(table: bytes) -> None:
    with running_listener(lambda *_: table, SLOW) as address, connect_client(address) as sock:
        assert in_thread(read_to_end, sock) == table


@pytest.mark.parametrize("first", [b"GET / HTTP/1.1\r\n\r\n", b"x" * 60_000])
def test_client_that_sent_something_first_is_not_reset(first: bytes) -> None:
    def dialogue(address: Address) -> bytes:
        with connect_client(address, first) as sock:
            sock.sendall(b"and more")
            received = read_to_end(sock)
            sock.shutdown(socket.SHUT_WR)
            return received + read_to_end(sock)

    with running_listener(lambda *_: LARGE, SLOW) as address:
        assert in_thread(dialogue, address) == LARGE


def test_client_that_half_closes_first_gets_the_whole_table() -> None:
    def half_close(address: Address) -> bytes:
        with connect_client(address, b"#from nobody\n") as sock:
            sock.shutdown(socket.SHUT_WR)
            return read_to_end(sock)

    with running_listener(lambda *_: LARGE, SLOW) as address:
        assert in_thread(half_close, address) == LARGE


@pytest.mark.parametrize("table", [TABLE, LARGE])
def test_client_that_holds_its_connection_open_is_disconnected(table: bytes) -> None:
    with running_listener(lambda *_: table, SLOW) as address, connect_client(address) as sock:
        assert in_thread(read_to_end, sock) == table
        wait_until(lambda: not is_connected(sock), "the listener's close")


@pytest.mark.skipif(bool(PORTABLE), reason="only Linux has all of 127.0.0.0/8")
def test_handler_receives_the_client_ip() -> None:
    clients: list[str] = []

    def answer(client: str, _: bytes) -> bytes:
        clients.append(client)
        return TABLE

    with running_listener(answer, SLOW) as address:
        assert pull_once(address, PATIENT, "127.0.0.3") == RawReply(TABLE, ReplyEnd.CLOSED)
    with running_listener(answer, SLOW, "::") as address:
        assert is_answered(Address("::1", address.port), TABLE)
        assert is_answered(Address("127.0.0.1", address.port), TABLE)
    assert clients == ["127.0.0.3", "::1", "127.0.0.1"]


@pytest.mark.skipif(bool(PORTABLE), reason="elsewhere than on Linux, each caller has a moment to speak")
def test_silent_clients_from_one_ip_share_one_table() -> None:
    asked: list[str] = []

    def answer(client: str, _: bytes) -> bytes:
        asked.append(client)
        return b"%d\n" % len(asked)

    with running_listener(answer, SLOW) as address, ExitStack() as stack:
        crowd = [stack.enter_context(connect_client(address)) for _ in range(40)]  # accepted once gevent runs
        answers = [in_thread(read_to_end, sock) for sock in crowd]
    assert all(answers)
    assert len(asked) == len(set(answers)) < 10


def test_adversarial_replies_are_not_shared_between_clients() -> None:
    def lie(*_: object) -> Iterator[ReplyStep]:
        yield TABLE

    with running_listener(lie, SLOW) as address, ExitStack() as stack:
        crowd = [stack.enter_context(connect_client(address)) for _ in range(10)]
        assert {in_thread(read_to_end, sock) for sock in crowd} == {TABLE}


# Request lines.


def echo(_: str, line: bytes) -> bytes:
    return b"<%s>\n" % line


@pytest.mark.parametrize(
    ("stream_args", "line"),
    [
        (b"#ask\n", b"#ask"),
        (b"#ask\nmore", b"#ask"),
        (b"#" + b"x" * 1022 + b"\n", b"#" + b"x" * 1022),
        (b"#" + b"x" * 1023 + b"\n", b""),  # too long
        (b"#ask", b""),  # incomplete
        (b"\n#ask\n", b""),
        (b"GET / HTTP/1.1\r\n\r\n", b""),
    ],
)
def test_a_line_that_is_there_at_accept_is_a_request_if_it_begins_with_a_hash(
    stream_args: bytes, line: bytes
) -> None:
    with (
        running_listener(echo, SLOW) as address,
        connect_client(address, stream_args) as sock,
    ):  # accepted once gevent runs
        assert in_thread(read_to_end, sock) == b"<%s>\n" % line


def test_line_from_our_own_client_is_always_readable_at_accept() -> None:
    with running_listener(echo, SLOW) as address:
        answers = {pull_once(address, PATIENT, None, b"#ask") for _ in range(200)}
    assert answers == {RawReply(b"<#ask>\n", ReplyEnd.CLOSED)}


def test_late_line_is_read_and_its_ip_always_gets_a_grace_period() -> None:
    """As from macOS, which cannot defer the last packet of the handshake."""

    def ask_late(address: Address) -> tuple[bytes, bool]:
        """Return the reply, and whether the line was sent in time; on a busy host some are not."""
        began, answer = time.monotonic(), b""
        with socket.create_connection(address, WAIT_TIMEOUT_S) as sock:
            time.sleep(0.0005)  # the listener accepted long ago
            with suppress(ConnectionError):  # it was so late that the connection had ended
                sock.sendall(b"#ask\n")
                is_in_time = time.monotonic() < began + listener_module._REQUEST_WAIT_S
                answer = read_to_end(sock)
                return answer, is_in_time
        return answer, False

    sock = open_listening_socket("127.0.0.1", 0, 50)
    with FastPathListener(sock, SLOW, echo, *[pytest.fail] * 2) as listener:
        listener.start()
        address = Address("127.0.0.1", listener.server_port)
        # A busy listener may find the first lines readable at accept time, so it does not count them as late.
        wait_until(lambda: in_thread(ask_late, address) and listener._late_ips, "a line that comes late")
        requests: list[bytes] = []
        while len(requests) < 25:
            answer, is_in_time = in_thread(ask_late, address)
            requests += [answer] * is_in_time
        listener.close_clients()
    assert set(requests) == {b"<#ask>\n"}


@pytest.mark.parametrize("table", [TABLE, LARGE])
def test_client_that_sends_too_late_gets_the_whole_table(table: bytes) -> None:
    clients: list[str] = []

    def answer(client: str, line: bytes) -> bytes:
        clients.append(client)
        return table

    def speak_late(sock: socket.socket) -> bytes:
        sock.sendall(b"#ask\n")
        return read_to_end(sock)

    with running_listener(answer, SLOW) as address, connect_client(address, receive_buffer=4096) as sock:
        wait_until(lambda: clients, "the accept")
        assert in_thread(speak_late, sock) == table


def test_stream_request_is_handed_over_with_the_following_bytes_unread() -> None:
    streams: list[tuple[socket.socket, str, bytes, object]] = []
    hello = b"#stream a b"
    few = replace(SLOW, max_callers=1)
    with (
        running_listener(
            lambda _, line: None if line == hello else TABLE, few, on_stream=lambda *a: streams.append(a)
        ) as address,
        connect_client(address, hello + b"\n#word\n") as sock,
    ):
        wait_until(lambda: streams, "the stream")
        crowd = [connect_client(address, b"and more") for _ in range(20)]  # there is only one client slot
        wait_until(lambda: sum(map(has_ended, crowd)) >= 19, "the end of the crowd")
        ours, *stream_args = streams[0]
        assert stream_args == ["127.0.0.1", hello, None]
        assert ours.recv(100) == b"#word\n"
        ours.sendall(b"#still here\n")
        assert sock.recv(100) == b"#still here\n"
        ours.close()
        for each in crowd:
            each.close()


# Fifty clients of one kind, all connected at once.

end_first = methodcaller("shutdown", socket.SHUT_WR)


def never_read(sock: socket.socket) -> None:
    pass


def read_slowly(sock: socket.socket) -> None:
    sock.recv(7)


def send_rubbish(sock: socket.socket) -> None:
    sock.send(b"\xff\0rubbish\n" * 100)


@pytest.mark.parametrize("act", [never_read, read_slowly, send_rubbish, end_first])
@pytest.mark.parametrize("send_buffer", [0, 8192])
def test_fifty_stuck_clients_delay_nobody(act: Callable[[socket.socket], object], send_buffer: int) -> None:
    # With the small buffer the table cannot be sent; without it the listener waits for the client to close.
    with running_listener(lambda *_: LARGE, replace(SLOW, send_buffer_bytes=send_buffer)) as address:
        with ClientCrowd([connect_client(address, receive_buffer=4096) for _ in range(50)], act):
            assert is_answered(address, LARGE)
            assert is_answered(address, LARGE)
        assert is_answered(address, LARGE)


@pytest.mark.parametrize("leave", [socket.socket.close, reset])
def test_fifty_clients_that_disconnect_at_once_harm_nobody(leave: Callable[[socket.socket], object]) -> None:
    with running_listener(lambda *_: LARGE, SLOW) as address:
        for _ in range(50):
            leave(connect_client(address))
        assert is_answered(address, LARGE)
        later = [connect_client(address, receive_buffer=4096) for _ in range(50)]
        assert is_answered(address, LARGE)  # by now the listener is in the middle of their replies
        for sock in later:
            leave(sock)
        assert is_answered(address, LARGE)


# Limits.


def test_deadline_disconnects_a_client_that_never_reads() -> None:
    with (
        running_listener(lambda *_: HUGE, QUICK_LISTENER) as address,
        connect_client(address, receive_buffer=4096) as sock,
    ):
        gevent.sleep(QUICK_LISTENER.answer_timeout_s + 0.2)  # the rule is about time
        assert len(in_thread(read_to_end, sock)) < len(HUGE)


def test_deadline_covers_the_whole_reply_and_not_each_line() -> None:
    def drip(*_: object) -> Iterator[ReplyStep]:
        while True:
            yield b"10.0.0.2:7000,1630281124,2\n"
            yield 0.05

    began = time.monotonic()
    with running_listener(drip, QUICK_LISTENER) as address, connect_client(address) as sock:
        received = in_thread(read_to_end, sock)
        assert 0.4 < time.monotonic() - began < WAIT_TIMEOUT_S
    assert 2 <= received.count(b"\n") <= 11


def test_burst_beyond_max_callers_evicts_the_oldest_clients() -> None:
    with running_listener(waits, ListenerSettings(max_callers=5, answer_timeout_s=60)) as address:
        sockets = [
            connect_client(address, b"#hello\n") for _ in range(50)
        ]  # the first silent ones are served later
        wait_until(lambda: sum(map(has_ended, sockets)) == 45, "the end of 45 callers")
        assert [has_ended(sock) for sock in sockets] == [True] * 45 + [False] * 5
        for sock in sockets:
            sock.close()


def test_beyond_max_callers_a_new_client_is_served_by_evicting_the_oldest() -> None:
    answers: list[ListenerReply] = [waits(), waits(), TABLE, LARGE]
    with running_listener(
        lambda *_: answers.pop(0), ListenerSettings(max_callers=2, answer_timeout_s=60)
    ) as address:
        held = [connect_client(address, b"#hello\n"), connect_client(address, b"#hello\n")]
        wait_until(lambda: len(answers) == 2, "two held callers")
        assert is_answered(address, TABLE)  # such a short reply needs no slot
        assert not has_ended(held[0])
        assert is_answered(address, LARGE)
        wait_until(lambda: has_ended(held[0]), "the end of the first")
        assert not has_ended(held[1])
        held[0].close()
        held[1].close()


# Stepwise replies, and crashes.


def test_stepwise_reply_is_sent_step_by_step() -> None:
    def answer(*_: object) -> Iterator[ReplyStep]:
        yield b"a"
        yield 0.05
        yield b""
        yield 0.0
        yield -1.0
        yield b"b\n"

    with running_listener(answer, SLOW) as address:
        assert is_answered(address, b"ab\n")


ENDLESS: list[ReplyStep] = [b"x", b"x" * 100_000, b"", 0.0, 0.01]


@pytest.mark.parametrize("step", ENDLESS)
def test_a_strategy_that_yields_for_ever_ends_with_the_deadline(step: ReplyStep) -> None:
    with (
        running_listener(lambda *_: iter(lambda: step, None), QUICK_LISTENER) as address,
        connect_client(address) as sock,
    ):
        in_thread(discard_until_closed, sock)


@pytest.mark.parametrize("step", ENDLESS)
def test_a_strategy_that_yields_for_ever_to_a_fast_reader_delays_nobody(step: ReplyStep) -> None:
    answers: list[ListenerReply] = [TABLE, TABLE, iter(lambda: step, None)]
    with running_listener(lambda *_: answers.pop(), SLOW) as address, connect_client(address) as sock:
        reading = gevent.spawn(in_thread, discard_until_closed, sock)
        wait_until(lambda: len(answers) == 2, "the endless answer's start")
        assert is_answered(address, TABLE)
        assert is_answered(address, TABLE)
        assert not reading.ready()
        sock.shutdown(socket.SHUT_RDWR)
        reading.get(timeout=WAIT_TIMEOUT_S)


def test_handler_crash_is_reported_and_the_next_client_is_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def breaks(*_: object) -> Iterator[ReplyStep]:
        yield b"a"
        yield b"b" * (1 // 0)

    reported: list[type[BaseException]] = []
    monkeypatch.setattr(gevent.get_hub(), "print_exception", lambda *what: reported.append(what[1]))
    answers: list[Callable[[], ListenerReply]] = [lambda: TABLE, lambda: breaks(), lambda: {}["bug"]]
    with running_listener(lambda *_: answers.pop()(), SLOW) as address:
        assert is_answered(address, b"")
        assert is_answered(address, b"a")
        assert is_answered(address, TABLE)
        wait_until(lambda: len(reported) == 2, "the reports")
    assert reported == [KeyError, ZeroDivisionError]


def test_close_clients_interrupts_a_large_reply() -> None:
    clients: list[str] = []
    with running_listener(lambda client, _: clients.append(client) or HUGE, SLOW) as address:
        sock = connect_client(address, receive_buffer=4096)
        wait_until(lambda: clients, "the caller's greenlet")
    assert len(in_thread(read_to_end, sock)) < len(HUGE)
    sock.close()


# The port.


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_restart_can_reuse_the_port_at_once(host: str) -> None:
    address = free_addresses(1, host)[0]
    for _ in range(3):
        sock = open_listening_socket(address.host, address.port, 16)
        with Listener(sock, SLOW, lambda *_: TABLE, *[pytest.fail] * 2) as listener:
            listener.start()
            assert is_answered(address, TABLE)
            listener.close_clients()


def test_a_port_in_use_is_an_error() -> None:
    with running_listener(lambda *_: TABLE) as address, pytest.raises(OSError, match="in use"):
        open_listening_socket(address.host, address.port, 16)
