"""Large inputs take turns, so that the node answers its sockets between them."""

import gevent
import pytest
from gevent import socket

from gossip.server.driver.handlers import wait_for_turn


@pytest.mark.parametrize(("size", "in_a_row"), [(100_000, (1, 2)), (100, (8,))])
def test_a_client_is_answered_between_large_inputs_and_small_ones_do_not_wait(size, in_a_row):
    client, server = socket.socketpair()
    order = []

    def handle(number):
        wait_for_turn(size)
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
    assert max(map(len, runs)) in in_a_row
