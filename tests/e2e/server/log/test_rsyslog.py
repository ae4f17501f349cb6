"""A real rsyslogd with the shipped configuration receives every event, despite stops, kills and restarts."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.log.collectors import (
    Rsyslogd,
    as_lines,
    event_numbers,
    sample_events,
    send_all,
    shipping_logs,
)
from tests.support.polling import wait_until

EVENTS = 50_000


@pytest.fixture
def rsyslogd(tmp_path: Path) -> Iterator[Rsyslogd]:
    one = Rsyslogd(tmp_path)
    yield one
    one.stop()


# Without a wait, only the batch in flight is sent twice; with one, all that is unconfirmed.
@pytest.mark.parametrize(("confirm_s", "copies_max"), [(0, 1.2), (0.1, 2.5)])
def test_fifty_thousand_events_arrive_although_rsyslogd_is_killed_and_stopped(
    rsyslogd: Rsyslogd, tmp_path: Path, confirm_s: float, copies_max: float
) -> None:
    with shipping_logs() as start:
        ship = start(
            tmp_path / "spool",
            f"syslog+tcp://127.0.0.1:{rsyslogd.port}?confirm_s={confirm_s}",
            batch_max_events=500,
        )
        rsyslogd.start()
        ship.emit_numbered(EVENTS // 2)
        rsyslogd.wait_for_more(200_000)
        rsyslogd.stop(signal.SIGKILL)
        assert 0 < len(rsyslogd.lines()) < EVENTS // 2
        ship.emit_numbered(EVENTS // 4)
        wait_until(lambda: ship.reports_named("shipping_failed"), "the failure")
        rsyslogd.start()
        rsyslogd.wait_for_more(200_000)
        rsyslogd.stop(signal.SIGTERM)
        ship.emit_numbered(EVENTS // 4)
        rsyslogd.start()
        wait_until(lambda: ship.router.shipper_views()[0].lag_events == 0, "all of them shipped")
        (view,) = ship.router.shipper_views()
    assert (view.sent, view.dropped, view.refused, ship.router.dropped) == (EVENTS, 0, 0, 0)
    # The killed process may have left a partial line, which its successor continued.
    received = event_numbers([line[line.rindex(b'{"ts"') :] for line in rsyslogd.lines()])
    assert set(received) == set(range(EVENTS))
    assert len(received) < copies_max * EVENTS


def test_a_message_arrives_as_it_was_written_over_tcp_and_udp(rsyslogd: Rsyslogd, tmp_path: Path) -> None:
    hostile = 'quote " percent %s <34>1 brackets ]] \r\n\0 é 😀'
    rsyslogd.start()
    with shipping_logs() as start:
        tcp = start(tmp_path / "tcp", f"syslog+tcp://127.0.0.1:{rsyslogd.port}?confirm_s=0.05")
        tcp.emit_numbered(1, text=hostile)
        tcp.emit_numbered(1, text="x" * 100_000)
        wait_until(lambda: tcp.router.shipper_views()[0].sent == 2, "both over TCP")  # so that it listens
        udp = start(tmp_path / "udp", f"syslog+udp://127.0.0.1:{rsyslogd.port}?facility=local3&app=gossipd")
        udp.emit_numbered(1, text=hostile)
        wait_until(lambda: len(rsyslogd.lines()) == 3, "the third over UDP")
    texts = [json.loads(line)["previous"] for line in rsyslogd.lines()]
    assert texts == [hostile, "x" * 100_000, hostile]


def test_each_event_arrives_once_and_intact_however_long(rsyslogd: Rsyslogd, tmp_path: Path) -> None:
    """By default, rsyslogd loses what follows an event of more than 200,000 bytes."""
    events = sample_events()
    assert max(map(len, as_lines(events))) > 200_000
    rsyslogd.start()
    with shipping_logs() as start:
        send_all(start(tmp_path / "spool", f"syslog+tcp://127.0.0.1:{rsyslogd.port}?confirm_s=0.05"), events)
        wait_until(lambda: len(rsyslogd.lines()) == len(events), "all written")
    assert [json.loads(line) for line in rsyslogd.lines()] == events
