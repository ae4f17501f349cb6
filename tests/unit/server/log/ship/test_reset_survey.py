"""A TLS collector's closing reset confirms events only if that collector resets empty connections too."""

import struct
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
from gevent import socket, ssl

from gossip.server.net.outbound import dial
from tests.support.log.collectors import ShippingLog, shipping_logs
from tests.support.log.tcp_collector import Collector, server_context, view
from tests.support.polling import wait_until


class Site:
    """A node's log, and the collectors that take its connections in turn. They store to one place."""

    def __init__(self, address: Collector, log: ShippingLog) -> None:
        self.address = address
        self.log = log

    def route_to(self, *backends: Backend) -> None:
        turns = cycle(backends)
        self.address.handle = lambda sock: next(turns).serve(sock, self.address.lines)

    def ship_event(self) -> None:
        """Log an event, wait until the node counts it as delivered, and check that none is lost."""
        self.log.emit_numbered(1)
        wait_until(lambda: view(self.log).sent == self.log.emitted, "all confirmed")
        assert set(self.address.numbers()) == set(range(self.log.emitted))


class Backend:
    """A collector that answers close_notify. It discards and resets the next `abandons` used connections."""

    def __init__(self, context: ssl.SSLContext, *, always_resets: bool = False, abandons: int = 0) -> None:
        self._context = context
        self._always_resets = always_resets
        self.abandons = abandons

    def serve(self, sock: Any, stored: list[bytes]) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with self._context.wrap_socket(sock, server_side=True) as tls, tls.makefile("rb") as file:
            lines = file.readlines()
            is_abandoned = bool(lines and self.abandons)
            if is_abandoned:
                self.abandons -= 1
            else:
                stored.extend(lines)
            if is_abandoned or self._always_resets:
                reset_on_close(tls)
            tls.unwrap()


def reset_on_close(sock: Any) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


@pytest.fixture
def context(tmp_path: Path) -> ssl.SSLContext:
    return server_context(tmp_path)


@pytest.fixture
def site(
    context: ssl.SSLContext, tmp_path: Path, closes_its_sockets: None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Site]:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._DELAYED_ACK_S", 0.01)  # see TCP_NODELAY
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._SURVEY_S", 60)
    address = Collector()
    with shipping_logs() as ship:
        url = f"{address.url('syslog+tls', confirm_s=0.02)}&ca={tmp_path}/ca.pem"
        yield Site(address, ship(tmp_path / "spool", url))
    address.server.stop(0)


@pytest.mark.parametrize("events_before", [0, 1])
def test_abandoned_events_are_sent_again(events_before: int, site: Site, context: ssl.SSLContext) -> None:
    rsyslog = Backend(context)
    site.route_to(rsyslog)
    for _ in range(events_before):
        site.ship_event()
    rsyslog.abandons = 3
    site.ship_event()
    assert [name for name, _ in site.log.reports] == ["shipping_failed", "shipping_resumed"]


def test_a_collector_may_be_replaced_by_the_other_kind(site: Site, context: ssl.SSLContext) -> None:
    fluentd = Backend(context, always_resets=True)
    for backend in (fluentd, Backend(context, abandons=1), fluentd):
        site.route_to(backend)
        site.ship_event()
        wait_until(lambda: len(site.address.handlers) == 0, "the idle connection closed")


@pytest.mark.parametrize("fluentds", [1, 2])
def test_both_kinds_may_share_a_certificate(fluentds: int, site: Site, context: ssl.SSLContext) -> None:
    rsyslog = Backend(context, abandons=1)
    site.route_to(*[Backend(context, always_resets=True)] * fluentds, rsyslog)
    site.ship_event()
    assert rsyslog.abandons == 0


def test_both_kinds_with_their_own_certificates_get_each_event_once(site: Site, tmp_path: Path) -> None:
    fluentds = [Backend(server_context(tmp_path), always_resets=True) for _ in range(3)]
    site.route_to(*fluentds, Backend(server_context(tmp_path)))
    for _ in range(4):
        site.ship_event()
    assert (site.address.numbers(), site.log.reports) == ([0, 1, 2, 3], [])


def test_a_new_collector_does_not_inherit_the_trust_in_another(site: Site, tmp_path: Path) -> None:
    fluentd = Backend(server_context(tmp_path), always_resets=True)
    rsyslog = Backend(server_context(tmp_path), abandons=1)
    site.route_to(fluentd)
    site.ship_event()
    wait_until(lambda: len(site.address.handlers) == 0, "the idle connection closed")
    site.route_to(fluentd, rsyslog)  # Fluentd gets the spot check
    site.ship_event()
    assert rsyslog.abandons == 0


def test_a_clean_stop_does_not_confirm_abandoned_events(site: Site, context: ssl.SSLContext) -> None:
    site.route_to(Backend(context, abandons=1))
    site.log.emit_numbered(1)
    site.log.router.close(60)
    assert view(site.log).sent == len(site.address.numbers())


def test_only_the_confirmation_waits_for_the_whole_survey(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._SURVEY_CONNECTIONS", [1_000_000])
    site.route_to(Backend(context, always_resets=True))
    site.log.emit_numbered(1)
    wait_until(lambda: site.address.numbers() == [0], "the event")
    assert view(site.log).sent == 0


def test_a_node_that_stops_at_once_does_not_wait_for_a_survey(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._SURVEY_CONNECTIONS", [1_000_000])
    site.route_to(Backend(context, always_resets=True))
    site.log.emit_numbered(1)
    site.log.router.close(30)
    assert site.address.numbers() == [0]


def test_a_stop_sends_the_last_events_although_an_empty_connection_is_slow(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._DELAYED_ACK_S", 600)
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._SURVEY_S", 0.1)
    site.route_to(Backend(context))
    site.log.emit_numbered(1)
    wait_until(lambda: len(site.address.handlers), "the empty connection")
    site.log.router.close(30)
    wait_until(lambda: site.address.numbers() == [0], "the last event")


def test_an_early_stop_confirms_its_events_with_a_distant_collector(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey._DELAYED_ACK_S", 0.6)
    monkeypatch.setattr("gossip.server.log.ship.confirmed_stream.PROMPT_S", 60)
    site.route_to(Backend(context, always_resets=True))
    site.log.emit_numbered(1)
    site.log.router.close(60)
    assert view(site.log).sent == 1


def test_the_backlog_is_not_repeated_while_one_of_two_collectors_is_down(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_every_second(*address: Any) -> Any:
        attempts.append(address)
        if len(attempts) % 2 == 0:
            raise ConnectionRefusedError
        return open_socket(*address)

    site.route_to(Backend(context, always_resets=True))
    site.ship_event()
    wait_until(lambda: len(site.address.handlers) == 0, "the idle connection closed")
    attempts: list[Any] = []
    open_socket = dial.open_socket
    monkeypatch.setattr(dial, "open_socket", refuse_every_second)
    site.log.emit_numbered(1)
    wait_until(lambda: len(attempts) >= 14 and 1 in site.address.numbers(), "several retries")
    assert site.address.numbers() == [0, 1]


def test_a_stalled_collector_that_resets_every_connection_late_confirms_nothing(
    site: Site, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.ship.reset_survey.PROMPT_S", 0.0)

    def stall(sock: Any) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(sock, server_side=True) as tls, tls.makefile("rb") as file:
            connections.append(tls)
            if not file.read():
                wait_until(lambda: connections[-1] is not tls, "the node has given up")
            reset_on_close(tls)
            tls.unwrap()

    connections: list[Any] = []
    site.address.handle = stall
    site.log.emit_numbered(1)
    wait_until(lambda: site.log.reports or view(site.log).sent, "the outcome")
    assert view(site.log).sent == 0
