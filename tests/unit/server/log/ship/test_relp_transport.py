"""RELP sinks, against collectors that misbehave. tests/e2e/server/log/ has the tests with a real rsyslogd."""

from contextlib import closing
from time import monotonic

import pytest

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship import shipper
from gossip.server.log.ship.delivery import explain_failure
from gossip.server.log.ship.relp_frames import encode_frame
from gossip.server.log.ship.transports import create_transport
from tests.support.log.collectors import ShippingLog, shipping_logs
from tests.support.log.tcp_collector import RelpCollector, view
from tests.support.polling import wait_until


def refuse(frame):
    return encode_frame(frame.number, b"rsp", b"500 not \x1b[31mnow")


@pytest.fixture
def collector():
    one = RelpCollector()
    yield one
    one.server.stop(0)


def explain(collector, timeout_s=60.0):
    sink = parse_sink(collector.address)
    with closing(create_transport(sink)) as transport, pytest.raises(OSError) as caught:
        transport.deliver([b"one", b"two"], timeout_s)
    return explain_failure(caught.value, sink)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (refuse, "the collector refused: 500 not"),
        (lambda frame: b"2 rsp 6 200 OK\n", "not RELP: unexpected rsp 2"),
        (lambda frame: b"9 rsp 6 200 OK\n", "not RELP: unexpected rsp 9"),
        (lambda frame: b"%d rsp 0\n" % frame.number, "the collector refused"),
        (lambda frame: b"0 serverclose 0\n", "closed the connection"),
        (lambda frame: b"2 rsp 999999999 ", "not RELP: a frame has 999999999 bytes"),
    ],
)
def test_only_an_acknowledgement_of_each_message_is_a_delivery(collector, answer, reason):
    collector.answer = answer
    explanation = explain(collector)
    assert reason in explanation and explanation.isprintable()


def test_a_missing_answer_is_no_delivery(collector):
    collector.answer = lambda frame: collector.acknowledge(frame) if frame.number == 2 else b""
    assert explain(collector, 0.3)


@pytest.mark.parametrize(
    ("greeting", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "not RELP: it begins with b'HTTP/1.1 400"),
        (b"1 rsp 20 500 command disabled\n", "refused: 500 command disabled"),
    ],
)
def test_a_port_that_opens_no_session_gets_a_remedy(collector, greeting, reason):
    collector.handle = lambda sock: (sock.recv(1000), sock.sendall(greeting), sock.recv(1000))
    explanation = explain(collector)
    assert reason in explanation and "a RELP input" in explanation


def test_events_wait_while_all_are_refused_and_only_a_bad_one_is_set_aside(collector, tmp_path):
    collector.answer = refuse
    with shipping_logs() as start:
        log = start(tmp_path, f"{collector.address}?facility=local3&app=mine")
        for text in ("", "bad", "", ""):
            log.emit_numbered(1, text)
        wait_until(lambda: view(log).retries > 20, "many refusals")
        assert (view(log).sent, view(log).refused) == (0, 0)
        collector.answer = lambda frame: (refuse if b'"bad"' in frame.data else collector.acknowledge)(frame)
        wait_until(lambda: not view(log).lag_events, "the backlog")
        assert view(log).refused == 1
    assert set(collector.numbers()) == {0, 2, 3}
    assert collector.lines[0].startswith(b"<158>1 ") and b" mine " in collector.lines[0]


def test_a_stop_makes_a_last_attempt(collector, tmp_path, monkeypatch):
    monkeypatch.setattr(shipper, "full_jitter", lambda *_: 3600.0)
    monkeypatch.setattr(shipper, "_STALL_S", 60.0)
    collector.handle = lambda sock: None  # a load balancer without a collector
    log = ShippingLog(tmp_path, collector.address, batch_max_events=2)
    log.emit_numbered(6)
    wait_until(lambda: view(log).retries and view(log).lag_events == 6, "a failure")
    collector.handle = collector.serve
    log.router.close(1.0, ship_by=monotonic() + 60)
    assert collector.numbers() == [*range(6)]
