"""Large inputs take turns, so that the node answers its sockets between them."""

from unittest.mock import Mock

import gevent
import pytest
from gevent import socket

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


@pytest.mark.parametrize(("count", "waits"), [(3, 0), (100, 7)])
def test_a_stream_delivers_all_lines_in_order_and_only_many_wait(count, waits):
    lines = [b"#word %d" % number for number in range(count)]
    node, transport, turns = Mock(), Mock(), Mock()
    transport.open_stream.return_value.run = lambda on_lines, *_: on_lines(lines)
    Streams(node, Mock(), Mock(), transport, turns, Mock(), Mock()).dial(Address("10.0.0.2", 7000), b"")
    assert [line for call in node.handle_stream_lines.call_args_list for line in call.args[1]] == lines
    assert turns.wait.call_count == waits
