"""Large inputs take turns, so that the node answers its sockets between them."""

from unittest.mock import Mock

import gevent
import pytest
from gevent import socket

from gossip.core.user_messages import EVENT_PREFIX
from gossip.core.wire.address import Address
from gossip.server.driver.handlers import Turns
from gossip.server.driver.streams import Streams


def test_a_client_is_answered_between_the_turns():
    client, server = socket.socketpair()
    turns = Turns()
    order = []

    def handle(number):
        turns.wait()
        order.append(str(number))
        client.send(b"?")

    def answer():
        while server.recv(100):
            order.append(".")

    with client, server:
        answering = gevent.spawn(answer)
        gevent.joinall([gevent.spawn(handle, number) for number in range(8)], raise_error=True)
        client.shutdown(socket.SHUT_WR)
        answering.get(timeout=60)
    runs = "".join(order).split(".")
    assert "".join(runs) == "01234567"
    assert max(map(len, runs)) <= 2


def test_a_caller_that_needs_many_turns_lets_the_others_in():
    turns = Turns()
    finished = []

    def handle(count):
        for _ in range(count):
            turns.wait()
        finished.append(count)

    gevent.joinall([gevent.spawn(handle, 20), gevent.spawn(handle, 2)], raise_error=True)
    assert finished == [2, 20]


RECORDS = [b"#word %194d" % number for number in range(80)]
EVENTS = [EVENT_PREFIX + b"%300d" % number for number in range(50)]


@pytest.mark.parametrize(
    ("lines", "known", "waits"),
    [
        (RECORDS[:40], (), 0),
        (RECORDS, (), 8),
        (RECORDS, RECORDS[5:], 0),
        ([b"#"] * 8000, (), 0),
        (EVENTS, (), 0),
    ],
    ids=["few", "many", "duplicates", "tiny", "events"],
)
def test_a_stream_delivers_all_lines_in_order_and_only_many_new_records_wait(lines, known, waits):
    node, transport, turns = Mock(), Mock(), Mock()
    node.table.lines = set(known)
    transport.open_stream.return_value.run = lambda on_lines, *_: on_lines(lines)
    Streams(node, Mock(), Mock(), transport, turns, Mock(), Mock()).dial(Address("10.0.0.2", 7000), b"")
    assert [line for call in node.handle_stream_lines.call_args_list for line in call.args[1]] == lines
    assert turns.wait.call_count == waits
