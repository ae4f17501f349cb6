"""What a node ships while it stops, and how long it waits for its collectors."""

import socket
from collections.abc import Iterator
from pathlib import Path
from time import monotonic
from typing import Any
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event

from gossip.server.log.ship import confirmed_stream, shipper, tcp, transports
from gossip.server.net.outbound import dial
from tests.support.log.collectors import ShippingLog, event_numbers
from tests.support.log.tcp_collector import Collector, view
from tests.support.log.web_collector import Reply, web_collectors
from tests.support.polling import wait_until
from tests.support.processes import HOST

LONG_S = 60.0


@pytest.fixture(autouse=True)
def retries_only_at_the_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper, "full_jitter", lambda *_: 3600.0)


@pytest.fixture
def tolerates_a_busy_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper, "_STALL_S", LONG_S)


@pytest.fixture
def frozen_address() -> Iterator[str]:
    with socket.create_server((HOST, 0)) as server:
        yield f"{HOST}:{server.getsockname()[1]}"


def build_backlog(directory: Path, url: str) -> ShippingLog:
    log = ShippingLog(directory, url, batch_max_events=2)
    log.emit_numbered(6)
    wait_until(lambda: view(log).retries and view(log).lag_events == 6, "a failure")
    return log


def stop(log: ShippingLog) -> None:
    began = monotonic()
    log.router.close(1.0, LONG_S, began + LONG_S)
    assert monotonic() - began < LONG_S / 3


@pytest.mark.usefixtures("tolerates_a_busy_host")
def test_a_backlog_is_shipped_despite_the_retry_delay_and_for_over_a_second(tmp_path: Path) -> None:
    with web_collectors() as start:
        collector = start(Reply(503))
        log = build_backlog(tmp_path, f"http://{collector.address}/")
        collector.reply = lambda _: gevent.sleep(0.4) or Reply()
        stop(log)
    assert event_numbers(b"".join(each.body for each in collector.requests[1:]).splitlines()) == [*range(6)]
    assert view(log).lag_events == 0


@pytest.mark.usefixtures("tolerates_a_busy_host")
def test_a_collector_that_returns_during_the_stop_gets_its_next_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shipper, "full_jitter", Mock(side_effect=[3600.0, 0.1]))
    with web_collectors() as start:
        collector = start(Reply(503))
        log = build_backlog(tmp_path, f"http://{collector.address}/")
        replies = iter([Reply(503)])
        collector.reply = lambda _: next(replies, Reply())
        stop(log)
    assert (view(log).retries, view(log).lag_events) == (2, 0)


def test_a_collector_that_still_fails_gets_one_attempt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shipper, "_STALL_S", 3.0)  # for a busy host
    with web_collectors() as start:
        collector = start(Reply(503))
        stop(log := build_backlog(tmp_path, f"http://{collector.address}/"))
    assert (len(collector.requests), view(log).lag_events) == (2, 6)


def test_the_time_limit_cuts_a_backlog_short(tmp_path: Path) -> None:
    with web_collectors() as start:
        collector = start(Reply(503))
        log = build_backlog(tmp_path, f"http://{collector.address}/")
        collector.reply = lambda _: gevent.sleep(0.6) or Reply()
        log.router.close(1.0, LONG_S, monotonic())
    assert view(log).lag_events > 0


@pytest.mark.parametrize("option", ["confirm_s=1", "confirm=sent"])
def test_a_balancer_that_returns_without_its_collector_costs_no_events(tmp_path: Path, option: str) -> None:
    def discard(sock: Any) -> None:
        while sock.recv(65_536):
            pass

    balancer = Collector()
    balancer.handle = discard
    with pytest.MonkeyPatch.context() as outage:
        outage.setattr(dial, "open_socket", Mock(side_effect=ConnectionRefusedError))
        log = build_backlog(tmp_path, f"tcp://{HOST}:{balancer.server.server_port}?{option}")
    stop(log)
    balancer.server.stop(0)
    assert (view(log).sent, view(log).lag_events) == (0, 6)


def test_after_an_early_close_nothing_is_sent_that_the_next_start_would_repeat(tmp_path: Path) -> None:
    balancer = Collector()
    balancer.handle = lambda _: None
    log = ShippingLog(tmp_path, balancer.url(confirm_s=50))
    wait_until(lambda: log.emit_numbered(1) or view(log).retries, "a failure")
    balancer.handle = balancer.store
    stop(log)
    balancer.server.stop(0)
    assert (balancer.numbers(), view(log).sent) == ([], 0)


@pytest.mark.usefixtures("tolerates_a_busy_host")
@pytest.mark.parametrize("option", ["confirm_s=4", "confirm=sent"])
def test_a_tcp_sink_sends_nothing_late_while_another_sink_prolongs_the_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    is_reachable = Event()

    def reply_late(_: object) -> Reply:
        gevent.sleep(1.5)  # beyond the TCP sink's second
        is_reachable.set()
        gevent.sleep(0.5)
        return Reply()

    for module in (confirmed_stream, transports):
        monkeypatch.setattr(module, "connect", lambda sink: is_reachable.wait() and tcp.connect(sink))
    collector = Collector()
    with web_collectors() as start:
        web = start(Reply())
        web.reply = reply_late
        urls = (f"http://{web.address}/", f"tcp://{HOST}:{collector.server.server_port}?{option}")
        log = ShippingLog(tmp_path, *urls, batch_wait_s=LONG_S, ship_timeout_s=LONG_S)
        log.emit_numbered(1)
        stop(log)
    collector.server.stop(0)
    assert (is_reachable.is_set(), collector.numbers()) == (True, [])


def test_a_frozen_http_collector_does_not_hold_up_the_exit(tmp_path: Path, frozen_address: str) -> None:
    log = ShippingLog(tmp_path, f"http://{frozen_address}/")
    log.emit_numbered(6)
    stop(log)
    assert view(log).sent == 0


@pytest.mark.parametrize("confirmed", [0, 2])
def test_a_tcp_collector_that_is_slow_at_the_stop_gets_no_duplicates(tmp_path: Path, confirmed: int) -> None:
    collector = Collector()
    log = ShippingLog(tmp_path, collector.url(confirm_s=0), batch_max_events=2, batch_wait_s=LONG_S)
    log.emit_numbered(confirmed)
    wait_until(lambda: view(log).sent == confirmed, "the confirmation")
    collector.handle = lambda sock: gevent.sleep(1.2) or collector.store(sock)
    log.emit_numbered(1)  # half a batch, so it is sent during the stop, like a node's last event
    stop(log)
    collector.server.stop(0)
    assert view(log).sent == confirmed + 1
