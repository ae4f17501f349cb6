"""A poison event goes to the dead-letter file, and all others arrive once. An outage loses nothing."""

import gzip
import json
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from random import Random
from typing import Any

import gevent
import pytest

from gossip.core.events import Event
from gossip.server.log.daemon_events import ShippingFailed
from gossip.server.log.ship.spool import REFUSED_MAX_BYTES, REFUSED_SUFFIX, Spool
from tests.support.log.collectors import ShippingLog, ShippingLogFactory, shipping_logs
from tests.support.polling import wait_until
from tests.support.processes import HOST

pytestmark = pytest.mark.filterwarnings("error::ResourceWarning")
RESET = 0
type Judge = Callable[[list[dict[str, Any]]], int]


class ScriptedCollector:
    """A threaded collector that responds with the status `judge` returns, and stores a batch after a 2xx."""

    def __init__(self, judge: Judge) -> None:
        self.judge = judge
        self.taken: list[dict[str, Any]] = []
        self.requests = 0
        self.reads_gzip = True
        owner = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                is_gzipped = self.headers["Content-Encoding"] == "gzip"
                lines = (gzip.decompress(body) if is_gzipped else body).splitlines()
                events = [json.loads(line) for line in lines]
                owner.requests += 1
                status = 415 if is_gzipped and not owner.reads_gzip else owner.judge(events)
                if status == RESET:
                    self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    self.close_connection = True
                    return
                if status < 300:
                    owner.taken += events
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                """Say nothing."""

        self._server = ThreadingHTTPServer((HOST, 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://{HOST}:{self._server.server_port}/"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def numbers(self) -> list[int]:
        return [event["value"] for event in self.taken if event["event"] == "setting_changed"]


@contextmanager
def judging(judge: Judge) -> Iterator[ScriptedCollector]:
    collector = ScriptedCollector(judge)
    yield collector
    collector.stop()


@pytest.fixture
def ship(closes_its_sockets: None) -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


def refusing(status: int, *numbers: int) -> Judge:
    """Return a judge that rejects batches with any of these events, and accepts all others."""
    return lambda events: status if any(event.get("value") in numbers for event in events) else 204


def dead_letters(folder: Path) -> list[int]:
    """Return the numbers of the events in the dead-letter file."""
    (path,) = folder.glob(f"*{REFUSED_SUFFIX}")
    return [json.loads(line)["value"] for line in path.read_bytes().splitlines()]


def is_done(one: ShippingLog) -> Callable[[], bool]:
    """Return a predicate for whether every emitted event has been sent or refused."""

    def holds() -> bool:
        (view,) = one.router.shipper_views()
        return view.sent + view.refused >= one.emitted and view.lag_events == 0

    return holds


@pytest.mark.parametrize(
    ("status", "bad"),
    [
        (413, (0, 20, 21, 22, 23)),
        (500, (0, 30)),
        (403, (39,)),
        (RESET, (20,)),
    ],
    ids=str,
)
def test_poison_events_are_dead_lettered_and_all_others_arrive(
    status: int, bad: tuple[int, ...], ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with judging(refusing(status, *bad)) as collector:
        one = ship(tmp_path, collector.url)
        one.emit_numbered(40)
        wait_until(is_done(one), "everything decided")
        (view,) = one.router.shipper_views()
    taken = collector.numbers()
    assert set(taken) == set(range(40)) - set(bad)
    repeats = len(taken) - len(set(taken))
    assert repeats <= 3 * (39 in bad)  # without a later event, an earlier one is the control
    assert (view.sent, view.refused, view.dropped) == (40 - len(bad), len(bad), 0)
    assert dead_letters(tmp_path) == list(bad)
    told = one.reports_named("event_refused")
    assert len(told) == len(bad) and Path(str(told[0]["path"])).parent == tmp_path


@pytest.mark.parametrize("status", [400, 429, RESET])
def test_no_event_is_blamed_while_the_collector_accepts_none(
    status: int, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with judging(lambda events: status) as collector:
        one = ship(tmp_path, collector.url, retry_max_s=0.01)
        one.emit_numbered(40)
        wait_until(lambda: one.router.shipper_views()[0].retries > 12, "many tries")
        (view,) = one.router.shipper_views()
        assert (view.sent, view.refused, view.lag_events) == (0, 0, 40)
        assert len(one.reports_named("shipping_failed")) == 1
        collector.judge = lambda events: 204
        wait_until(is_done(one), "all sent")
    assert sorted(collector.numbers()) == list(range(40))
    assert not list(tmp_path.glob(f"*{REFUSED_SUFFIX}"))


class Loki:
    """Refuses what is older than `oldest`, and what comes long after newer lines of the same stream."""

    def __init__(self) -> None:
        self.oldest = 0
        self.taken: set[int] = set()
        self._newest: dict[str, int] = {}

    def judge(self, body: list[dict[str, Any]]) -> int:
        """Take each line or refuse it, and answer 400 if any was refused."""
        status = 204
        for stream in body[0]["streams"]:
            labels = json.dumps(stream["stream"])
            for _, text in stream["values"]:
                number = json.loads(text)["value"]
                newest = self._newest[labels] = max(number, self._newest.get(labels, 0))
                if number < max(self.oldest, newest - 20):
                    status = 400
                else:
                    self.taken.add(number)
        return status


@pytest.mark.parametrize("before", [0, 5])
def test_loki_gets_the_rest_although_many_events_became_too_old(
    before: int, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    loki = Loki()
    with judging(loki.judge) as collector:
        one = ship(tmp_path, f"loki+{collector.url}", retry_max_s=0.01, batch_max_bytes=4096)
        one.emit_numbered(before)
        wait_until(is_done(one), "those before the outage")
        collector.judge = lambda events: 503
        one.emit_numbered(110)
        wait_until(lambda: one.router.shipper_views()[0].lag_events == 110, "all in the spool")
        loki.oldest = 80
        collector.judge = loki.judge
        wait_until(is_done(one), "everything decided")
    assert loki.taken == {*range(before), *range(80, 110 + before)}
    assert dead_letters(tmp_path) == [*range(before, 80)]


def test_a_pair_of_servers_of_which_one_is_broken_gets_everything(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    rng = Random(1)
    with judging(lambda events: rng.choice((204, 502))) as collector:
        one = ship(tmp_path, collector.url, batch_max_events=1, retry_max_s=0.01)
        one.emit_numbered(60)
        wait_until(is_done(one), "all sent")
    assert set(collector.numbers()) == set(range(60))


@pytest.mark.parametrize(
    ("kind", "status", "failures"),
    [("otlp+", 502, 20), ("otlp+", 504, 20), ("otlp+", RESET, 20), ("", 502, 20), ("", 500, 1)],
)
def test_no_event_is_blamed_for_the_failures_of_a_gateway(
    kind: str, status: int, failures: int, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    """Event 0 fails five times. After that, it fails so many times after each other event."""
    left = 5

    def judge(events: list[dict[str, Any]]) -> int:
        nonlocal left
        if "unlucky" not in json.dumps(events):
            left = failures
            return 204
        left -= 1
        return status if left >= 0 else 204

    with judging(judge) as collector:
        one = ship(tmp_path, kind + collector.url, batch_max_events=1, retry_max_s=0.01)
        one.emit_numbered(1, text="unlucky")
        one.emit_numbered(10)
        wait_until(is_done(one), "everything decided")
    assert one.router.shipper_views()[0].refused == 0


def test_a_connection_closed_as_it_is_reused_is_no_failure_and_suggests_no_tls(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    statuses = iter([204, RESET, 204, RESET, RESET])
    with judging(lambda events: next(statuses, 204)) as collector:
        one = ship(tmp_path, collector.url, batch_max_events=1)
        one.emit_numbered(2)
        wait_until(is_done(one), "both sent")
        assert one.reports == []
        one.emit_numbered(1)
        wait_until(is_done(one), "the third sent")
    assert "TLS" not in str(one.reports_named("shipping_failed")[0]["reason"])


def test_a_collector_without_gzip_gets_everything_uncompressed(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with judging(lambda events: 204) as collector:
        collector.reads_gzip = False
        one = ship(tmp_path, collector.url, batch_max_events=10)
        one.emit_numbered(30)
        wait_until(is_done(one), "all sent")
    assert (collector.numbers(), one.reports) == (list(range(30)), [])


def test_a_lone_event_waits_until_a_control_event_confirms_it_is_at_fault(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with judging(refusing(400, 0)) as collector:
        one = ship(tmp_path, collector.url)
        one.emit_numbered(1)
        wait_until(lambda: one.reports_named("shipping_failed"), "the failure")
        assert one.router.shipper_views()[0].refused == 0
        one.emit_numbered(1)
        wait_until(is_done(one), "both decided")
    assert (collector.numbers(), dead_letters(tmp_path)) == ([1], [0])
    assert [name for name, _ in one.reports] == ["shipping_failed", "event_refused", "shipping_resumed"]


@pytest.mark.parametrize("status", [400, RESET])
def test_refused_shipping_reports_do_not_cause_endless_reports(
    status: int, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    reports = {"event_refused", "shipping_failed", "shipping_resumed"}
    with judging(
        lambda events: status if reports & {event["event"] for event in events} else 204
    ) as collector:
        one = ship(tmp_path, collector.url)

        def tell_and_log(event: Event) -> None:
            one._record_report(event)
            one.log.emit(event)

        one.router._shippers[0]._emit = tell_and_log
        one.emit_numbered(1)
        tell_and_log(ShippingFailed("sink", "reason"))
        one.emit_numbered(30)
        wait_until(is_done(one), "everything decided")
        said = len(one.reports)
        gevent.sleep(0.2)
        assert len(one.reports) == said < 12
    assert set(collector.numbers()) == set(range(31))


def test_the_dead_letter_file_is_bounded(tmp_path: Path) -> None:
    path, spool = tmp_path / f"sink{REFUSED_SUFFIX}", Spool(tmp_path, 2**20)
    line = b"x" * (REFUSED_MAX_BYTES // 4) + b"\n"
    for _ in range(12):
        spool.store_refused(path, line)
    spool.close()
    spool.release()
    sizes = [file.stat().st_size for file in tmp_path.glob(f"*{REFUSED_SUFFIX}*")]
    assert len(sizes) == 2 and max(sizes) <= REFUSED_MAX_BYTES
    assert path.stat().st_mode & 0o077 == 0
