"""A daemon carries out `CancelRequest`: it closes the connection, and blames nobody."""

import threading

from gossip.core import events as ev
from gossip.core.effects import CancelRequest, Output
from gossip.server.driver.handlers import now
from tests.support.peers import ON_LOOPBACK, FakePeer, discard_until_closed, free_addresses
from tests.support.polling import DEADLINE_S, wait_until

pytestmark = ON_LOOPBACK


def test_a_cancelled_request_is_closed_and_has_no_result(start):
    closed = threading.Event()

    def wait_for_close(conn, _):
        discard_until_closed(conn)
        closed.set()

    (address,) = free_addresses(1)
    with FakePeer(wait_for_close) as peer:
        # The peer is no seed, because a node would send its seed another request.
        node = start(address, interval_s=3600.0, pull_timeout_s=DEADLINE_S)
        node.daemon.driver.execute(node.daemon.driver.node.connect(peer.address, now()))
        wait_until(lambda: peer.client_ips, "the request")
        node.daemon.driver.execute(Output([CancelRequest(peer.address)]))
        wait_until(closed.is_set, "the end of the connection")
    assert peer.address not in node.daemon.driver.node._requests
    assert node.log.of_type(ev.PullFailed) == node.log.of_type(ev.PullFinished) == []
