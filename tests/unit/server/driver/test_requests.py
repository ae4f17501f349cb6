"""Outbound requests: at most one is in flight to any peer."""

from functools import partial

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.core.wire.address import Address
from gossip.server.driver.requests import PeerRequests
from tests.support.crashes import CRASHES

PEER, OTHER = Address("10.0.0.2", 7000), Address("10.0.0.3", 7000)


@pytest.fixture
def calls() -> PeerRequests:
    return PeerRequests()


def test_request_waits_only_for_earlier_ones_to_the_same_peer(calls: PeerRequests) -> None:
    ends, begun = [Flag() for _ in range(4)], []

    def call(number: int) -> int:
        begun.append(number)
        ends[number].wait()
        return number

    made = [calls.start(PEER, partial(call, number)) for number in range(3)]
    elsewhere = calls.start(OTHER, partial(call, 3))
    gevent.idle()
    assert begun == [0, 3] and calls.latest(PEER) is made[2]
    for number in range(4):
        ends[number].set()
    assert [one.get(timeout=60) for one in (*made, elsewhere)] == [0, 1, 2, 3]
    assert begun == [0, 3, 1, 2]
    assert calls.latest(PEER) is calls.latest(OTHER) is None


def test_crashed_request_is_reported_and_blocks_no_other(calls: PeerRequests) -> None:
    calls.start(PEER, lambda: {}["bug"])
    assert calls.start(PEER, lambda: "answer").get(timeout=60) == "answer"
    assert isinstance(CRASHES.pop(), KeyError)


def test_finish_waits_briefly_and_then_kills_requests(calls: PeerRequests) -> None:
    soon, never = calls.start(PEER, lambda: gevent.sleep(0.01)), calls.start(OTHER, Flag().wait)
    calls.finish(0.5)
    assert soon.successful() and soon.value is None
    assert isinstance(never.value, gevent.GreenletExit)


def test_finish_kills_running_and_queued_requests_to_one_peer(calls: PeerRequests) -> None:
    made = [calls.start(PEER, Flag().wait), calls.start(PEER, pytest.fail), calls.start(PEER, pytest.fail)]
    calls.finish(0.0)
    assert [type(one.value) for one in made] == [gevent.GreenletExit] * 3
    assert calls.latest(PEER) is None


def test_cancel_kills_only_the_current_request_to_that_peer(calls: PeerRequests) -> None:
    answered = Flag()

    def request(peer: Address) -> object:
        with calls.cancellable(peer):
            return answered.wait()

    current, queued, other = (calls.start(peer, partial(request, peer)) for peer in (PEER, PEER, OTHER))
    gevent.idle()
    calls.cancel(PEER)
    assert isinstance(current.get(timeout=60), gevent.GreenletExit)
    answered.set()
    assert (queued.get(timeout=60), other.get(timeout=60)) == (True, True)


def test_cancel_spares_a_request_whose_reply_is_already_on_its_way(calls: PeerRequests) -> None:
    answered, handled = Flag(), Flag()

    def request() -> object:
        with calls.cancellable(PEER):
            answered.wait()
        return handled.wait()

    greenlet = calls.start(PEER, request)
    gevent.idle()
    answered.set()
    calls.cancel(PEER)
    gevent.idle()
    handled.set()
    assert greenlet.get(timeout=60) is True


def test_cancel_spares_a_request_before_and_after_its_cancellable_block(calls: PeerRequests) -> None:
    handled = Flag()

    def request() -> object:
        with calls.cancellable(PEER):
            gevent.sleep(0)
        return handled.wait()

    greenlet = calls.start(PEER, request)
    calls.cancel(PEER)
    gevent.idle()
    calls.cancel(PEER)
    gevent.idle()
    handled.set()
    assert greenlet.get(timeout=60) is True
