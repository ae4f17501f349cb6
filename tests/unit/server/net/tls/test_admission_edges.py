"""The order in which waiting clients begin their handshakes, and how a slot is freed for them."""

import gevent
import pytest
from gevent.event import Event

from gossip.server.net.tls import admission
from gossip.server.net.tls.admission import HandshakeAdmission, OverloadError
from gossip.server.net.tls.errors import TlsError
from tests.support.peers import WAIT_TIMEOUT_S

HOST, OTHER = "10.0.0.1", "10.0.0.2"


@pytest.fixture
def clock(monkeypatch):
    """Allow one handshake at a time, and stop the clock by which it stalls."""
    now = [100.0]
    monkeypatch.setattr(admission, "HANDSHAKES_MAX", 1)
    monkeypatch.setattr(admission, "monotonic", lambda: now[0])
    return now


def pass_through(gate, host):
    with gate.admit(host):
        return True


def stall(gate):
    """Return a greenlet that holds a slot until it is interrupted, and then returns the error."""

    def client():
        try:
            with gate.admit(HOST):
                has_begun.set()
                Event().wait()
        except TlsError as error:
            return error

    has_begun = Event()
    greenlet = gevent.spawn(client)
    has_begun.wait()
    return greenlet


def test_networks_take_turns_and_each_serves_its_clients_in_order(clock):
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    order = []

    def client(host, number):
        with gate.admit(host):
            order.append(number)

    with gate.admit(HOST):
        clients = [gevent.spawn(client, host, at) for at, host in enumerate([HOST, HOST, HOST, OTHER, OTHER])]
        gevent.sleep(0)  # all of them queue up
    gevent.joinall(clients, raise_error=True)
    assert order == [0, 3, 1, 4, 2]


@pytest.mark.parametrize(("max_wait_s", "stalled_s"), [(WAIT_TIMEOUT_S, 1.0), (0.75, 0.5)])
def test_a_stalled_handshake_is_aborted_for_a_waiting_client(clock, max_wait_s, stalled_s):
    gate = HandshakeAdmission(max_wait_s)
    stalled = stall(gate)
    clock[0] += stalled_s
    gate._max_wait_s = WAIT_TIMEOUT_S  # so that a busy machine cannot shed the client first
    assert pass_through(gate, OTHER)
    assert stalled.get().detail == "the handshake was aborted as the oldest of 1 in progress"


def test_a_client_is_shed_while_a_handshake_is_young_and_keeps_no_place_in_the_queue(clock):
    gate = HandshakeAdmission(0.03)
    young = stall(gate)
    clock[0] += 0.019
    with pytest.raises(OverloadError):
        pass_through(gate, OTHER)
    assert not young.dead
    young.kill()
    assert pass_through(gate, OTHER)


def test_one_waiting_client_aborts_only_one_handshake(clock, monkeypatch):
    monkeypatch.setattr(admission, "HANDSHAKES_MAX", 8)  # unknown networks may use seven slots
    gate = HandshakeAdmission(WAIT_TIMEOUT_S)
    gate.trust(HOST)
    stalled = [stall(gate) for _ in range(8)]
    clock[0] += 1
    assert pass_through(gate, OTHER)
    stalled[0].join()
    assert not any(each.dead for each in stalled[1:])
    gevent.killall(stalled)
