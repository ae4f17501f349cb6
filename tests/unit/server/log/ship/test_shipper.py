"""HTTP shipping loses nothing when a collector is down, slow, resets, rejects or drops half a batch."""

import gc
import time
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest

from gossip.core.redaction import redact_command_or_url
from gossip.server.log.router import open_log_router
from gossip.server.log.ship.shipper import Batch
from gossip.server.log.ship.spool import load_offset
from tests.support.crashes import CRASHES
from tests.support.log.collectors import ShippingLogFactory, event_numbers, shipping_logs, with_sinks
from tests.support.log.failing_collector import FAULTS, FailingCollector, running_collector
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, free_ports

pytestmark = pytest.mark.filterwarnings("error::ResourceWarning")


@pytest.fixture
def ship(closes_its_sockets: None) -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


@pytest.mark.parametrize("fault", FAULTS)
def test_a_collector_that_fails_twice_gets_everything(
    fault: str, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector(fault, fault) as collector:
        one = ship(tmp_path, collector.url, batch_max_events=100, ship_timeout_s=3.0)
        one.emit_numbered(250)
        wait_until(lambda: one.router.shipper_views()[0].sent == 250, "all sent")
        (view,) = one.router.shipper_views()
        assert (view.lag_events, view.lag_bytes, view.lag_s) == (0, 0, 0.0)
        assert (view.retries, view.dropped, view.refused) == (2, 0, 0)
    assert sorted(set(collector.numbers())) == list(range(250))
    assert [name for name, _ in one.reports] == ["shipping_failed", "shipping_resumed"]  # once, not twice


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_failed_batches_are_freed_without_the_garbage_collector(
    scheme: str, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    def count_batches() -> int:
        return sum(type(each) is Batch for each in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = count_batches()
        one = ship(tmp_path, f"{scheme}://{HOST}:{free_ports(1)[0]}")
        one.emit_numbered(3)
        wait_until(lambda: one.router.shipper_views()[0].retries >= 10, "ten failures")
        one.router.close(0)
        wait_until(lambda: count_batches() <= before, "no batch in memory")
    finally:
        gc.enable()


def test_a_collector_that_is_down_at_first_gets_everything_in_order(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    collector = FailingCollector()
    one = ship(tmp_path, collector.url)
    one.emit_numbered(1000)
    wait_until(lambda: one.router.shipper_views()[0].retries >= 2, "two failures")
    view = one.router.shipper_views()[0]
    assert (view.sent, view.lag_events) == (0, 1000)
    assert view.lag_s > 0 and view.lag_bytes > 50_000
    collector.start()
    wait_until(lambda: one.router.shipper_views()[0].sent == 1000, "all sent")
    collector.stop()
    assert collector.numbers() == list(range(1000))
    assert one.reports_named("shipping_failed")[0]["reason"] == "Connection refused"


def test_unshipped_events_are_shipped_after_a_restart(ship: ShippingLogFactory, tmp_path: Path) -> None:
    collector = FailingCollector()
    first = ship(tmp_path, collector.url)
    first.emit_numbered(300)
    wait_until(lambda: first.router.shipper_views()[0].lag_events == 300, "all in the spool")
    first.router.close(0.05)
    collector.start()
    second = ship(tmp_path, collector.url)
    wait_until(lambda: second.router.shipper_views()[0].sent == 300, "all sent")
    second.router.close(DEADLINE_S)
    third = ship(tmp_path, collector.url)
    third.emit_numbered(1)
    wait_until(lambda: third.router.shipper_views()[0].sent == 1, "one more")
    collector.stop()
    assert collector.numbers() == [*range(300), 0]  # nothing of the first 300 again


def test_events_that_all_sinks_accepted_are_deleted(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector() as collector:
        one = ship(tmp_path, collector.url)
        for _ in range(2):
            one.emit_numbered(1000, text="x" * 100)
            wait_until(
                lambda: (
                    one.router.shipper_views()[0].lag_events == 0
                    and one.router.shipper_views()[0].sent >= one.emitted
                )
            )
        one.emit_numbered(1)
        wait_until(lambda: one.router.shipper_views()[0].sent == one.emitted, "all sent")
        assert sum(path.stat().st_size for path in tmp_path.glob("events-*")) < 65_536


def offset_file_after_three(ship: ShippingLogFactory, folder: Path, url: str) -> Path:
    """Ship three events, stop, and return the sink's offset file."""
    first = ship(folder, url)
    first.emit_numbered(3)
    wait_until(lambda: first.router.shipper_views()[0].sent == 3, "all sent")
    first.router.close(DEADLINE_S)
    (path,) = folder.glob("*.offset")
    return path


def test_an_offset_file_with_an_older_versions_name_is_used(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector() as collector:
        path = offset_file_after_three(ship, tmp_path, collector.url)
        path.rename(path.with_name(f"with-a-secret-{path.name.rpartition('-')[2]}"))
        second = ship(tmp_path, collector.url)
        second.emit_numbered(1)
        wait_until(lambda: second.router.shipper_views()[0].sent == 1, "one more")
    assert collector.numbers() == [0, 1, 2, 0]


def test_the_request_has_the_expected_format(ship: ShippingLogFactory, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(b"\xef\xbb\xbfAuthorization: Bearer abc\r\n")  # copied from curl, on Windows
    with running_collector() as collector:
        options = f"authorization={secret}&header=X-Scope-OrgID:team%20a"
        one = ship(tmp_path / "spool", f"{collector.url}#{options}")
        one.emit_numbered(3)
        wait_until(lambda: len(collector.accepted) == 3, "three events")
    headers = collector.headers[0]
    assert (headers["path"], headers["Authorization"]) == ("/in?a=b", "Bearer abc")
    assert (headers["Content-Type"], headers["Content-Encoding"]) == ("application/x-ndjson", "gzip")
    assert headers["X-Scope-OrgID"] == "team a"
    assert headers["Host"] == f"{HOST}:{collector.port}"


@pytest.mark.parametrize(
    "saved",
    ["Basic x", "\ufeffBasic x\r\n", "Authorization: Basic x", '"Basic x"', "-H 'authorization:Basic x'"],
)
def test_a_secret_is_the_same_however_it_was_saved(
    saved: str, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    secret = tmp_path / "secret"
    secret.write_text(saved, "utf-8")
    with running_collector() as collector:
        ship(tmp_path / "spool", f"{collector.url}#authorization={secret}").emit_numbered(1)
        wait_until(lambda: len(collector.accepted) == 1, "the event")
    assert collector.headers[0]["Authorization"] == "Basic x"


@pytest.mark.parametrize(
    ("content", "reason"),
    [(None, "cannot be read (No such file or directory)"), (b"a\nb", "expected one line of printable")],
)
def test_an_unusable_authorization_file_is_reported(
    content: bytes | None, reason: str, ship: ShippingLogFactory, tmp_path: Path
) -> None:
    secret = tmp_path / "secret"
    if content is not None:
        secret.write_bytes(content)
    with running_collector() as collector:
        one = ship(tmp_path / "spool", f"{collector.url}#authorization={secret}")
        one.emit_numbered(1)
        wait_until(lambda: one.reports_named("shipping_failed"), "the failure")
        assert f"{secret}: {reason}" in str(one.reports_named("shipping_failed")[0]["reason"])
        secret.write_text("Basic x")
        wait_until(lambda: len(collector.accepted) == 1, "the event, once it can be used")


def test_a_refused_event_is_isolated_and_skipped(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector(poison='"value":37}') as collector:
        one = ship(tmp_path, collector.url)
        one.emit_numbered(100, text="x")
        wait_until(lambda: one.router.shipper_views()[0].sent == 99, "all but one sent")
        (view,) = one.router.shipper_views()
    assert (view.sent, view.refused) == (99, 1)
    assert collector.numbers() == [number for number in range(100) if number != 37]
    (refused,) = one.reports_named("event_refused")
    assert (refused["event_of_refused"], refused["reason"]) == ("setting_changed", "400 Bad Request: for fun")


def test_a_collector_with_a_size_limit_gets_small_batches(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector(max_lines=10) as collector:
        one = ship(tmp_path, collector.url)
        one.emit_numbered(200)
        wait_until(lambda: one.router.shipper_views()[0].sent == 200, "all sent")
        assert one.router.shipper_views()[0].refused == 0
    assert collector.numbers() == list(range(200))


def test_a_slow_collector_gets_all_events_in_smaller_batches(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector(event_s=0.001) as collector:
        one = ship(tmp_path, collector.url, ship_timeout_s=0.4, batch_wait_s=1.0)
        one.emit_numbered(1500)
        wait_until(lambda: one.router.shipper_views()[0].sent == 1500, "all sent")
    assert set(collector.numbers()) == set(range(1500))
    assert len(collector.accepted) < 4000


def test_retry_after_is_honoured(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector("429 1") as collector:
        one = ship(tmp_path, collector.url)
        began = time.monotonic()
        one.emit_numbered(1)
        wait_until(lambda: collector.accepted, "the second try")
    assert time.monotonic() - began > 0.8


def test_loki_refuses_an_event_without_holding_up_the_others(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector(poison="old") as collector:
        one = ship(
            tmp_path,
            f"loki+http://{HOST}:{collector.port}",
            batch_max_events=1,
            retry_base_s=60.0,
            retry_max_s=60.0,
        )
        one.emit_numbered(2, text="old")
        one.emit_numbered(3)
        wait_until(lambda: one.router.shipper_views()[0].sent == 3, "the others sent")
    one.router.close(0.2)
    assert [name for name, _ in one.reports] == ["event_refused"] * 2


def test_a_wrong_path_costs_no_event(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector(*["404"] * 8) as collector:
        one = ship(tmp_path, collector.url, batch_max_events=1)
        one.emit_numbered(5)
        wait_until(lambda: one.router.shipper_views()[0].sent == 5, "all sent")
    assert collector.numbers() == list(range(5))
    assert (
        one.reports_named("shipping_failed")[0]["reason"]
        == "404 Not Found: for fun; check the path in log.sinks"
    )


def test_a_full_spool_drops_counts_and_reports_the_oldest_events(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    collector = FailingCollector()
    one = ship(tmp_path, collector.url, spool_max_bytes=1_048_576)
    one.emit_numbered(20_000)
    (view,) = one.router.shipper_views()
    while view.lag_events + view.dropped < 20_000:
        gevent.sleep(0.01)
        (view,) = one.router.shipper_views()
    on_disk = sum(path.stat().st_size for path in tmp_path.glob("events-*"))
    assert on_disk <= 1_048_576 + 65_536 + 512 * 120
    collector.start()
    wait_until(lambda: one.router.shipper_views()[0].lag_events == 0, "the rest sent")
    (view,) = one.router.shipper_views()
    collector.stop()
    assert view.dropped > 1000 and view.sent == 20_000 - view.dropped
    assert sum(int(str(told["count"])) for told in one.reports_named("spool_dropped")) == view.dropped
    numbers = collector.numbers()
    assert len(numbers) == view.sent and numbers == sorted(set(numbers))
    # The newest are kept. A batch that was under way while older events made room may come before them.
    assert numbers[-1000:] == list(range(19_000, 20_000))
    kept = load_offset(next(tmp_path.glob("*.offset")))
    assert kept is not None and kept.dropped == view.dropped


def test_an_unreadable_segment_does_not_block_the_others(ship: ShippingLogFactory, tmp_path: Path) -> None:
    collector, collector_2 = FailingCollector(), FailingCollector()
    one = ship(tmp_path, collector.url, collector_2.url, spool_max_bytes=1_048_576)
    for _ in range(3):
        one.emit_numbered(500, text="x" * 100)
        wait_until(lambda: one.router.shipper_views()[0].lag_events == one.emitted, "all in the spool")
    _, bad, *_ = sorted(tmp_path.glob("events-*"))
    of_bad = event_numbers(bad.read_bytes().splitlines())
    bad.unlink()
    bad.mkdir()
    collector.start()
    collector_2.start()
    wait_until(lambda: all(each.lag_events == 0 for each in one.router.shipper_views()), "all others sent")
    collector.stop()
    collector_2.stop()
    others = [number for number in range(one.emitted) if number not in of_bad]
    assert of_bad and sorted(collector.numbers()) == sorted(collector_2.numbers()) == others
    aside = {"set_aside": str(bad.with_suffix(".damaged-1")), "reason": "Is a directory"}
    assert one.reports_named("spool_damaged") == [{"path": str(bad), **aside}]
    assert [told["count"] for told in one.reports_named("spool_dropped")] == [len(of_bad)] * 2


def test_events_are_refused_although_the_dead_letter_file_is_unusable(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector(poison='"value":3}') as collector:
        one = ship(tmp_path, collector.url)
        path = one.router._shippers[0]._refused_path
        path.mkdir()
        one.emit_numbered(9)
        wait_until(lambda: one.router.shipper_views()[0].sent == 8, "all but one sent")
    assert event_numbers(path.read_bytes().splitlines()) == [3]
    assert [told["path"] for told in one.reports_named("spool_damaged")] == [str(path)]


def test_a_slow_collector_delays_neither_another_nor_the_hub(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector("silent") as slow, running_collector() as quick:
        one = ship(tmp_path, slow.url, quick.url)
        one.emit_numbered(100)
        wait_until(lambda: len(quick.accepted) == 100, "all at the quick collector")
        waiting, _ = one.router.shipper_views()
        assert (waiting.sent, waiting.retries) == (0, 0), "its first request has not timed out yet"
        slow.ended.set()


def test_a_damaged_offset_is_reported_and_everything_is_resent(
    ship: ShippingLogFactory, tmp_path: Path
) -> None:
    with running_collector() as collector:
        path = offset_file_after_three(ship, tmp_path, collector.url)
        path.write_bytes(b"\xff" * 40)
        second = ship(tmp_path, collector.url)
        wait_until(lambda: second.router.shipper_views()[0].sent == 3, "all sent again")
    assert second.reports == [
        ("offset_damaged", {"sink": redact_command_or_url(collector.url), "path": str(path)})
    ]
    assert collector.numbers() == [0, 1, 2] * 2


def test_a_crash_in_a_writer_is_reported(tmp_path: Path) -> None:
    outlet = open_log_router(
        with_sinks(f"file:{tmp_path / 'log'}"), no_shell=True, at_terminal=False, above_prompt=None
    )
    assert outlet is not None
    outlet.start_shipping(lambda event: None)
    (writer,) = outlet._writers
    writer.greenlet.kill(ZeroDivisionError())
    wait_until(lambda: CRASHES, "the crash")
    outlet.close(1)
    assert CRASHES.pop() is writer.greenlet.exception


def test_a_changed_reason_is_reported(ship: ShippingLogFactory, tmp_path: Path) -> None:
    with running_collector("500", "500", "429") as collector:
        one = ship(tmp_path, collector.url)
        one.emit_numbered(100)
        wait_until(lambda: one.router.shipper_views()[0].sent == 100, "all sent")
    reasons = [fields["reason"][:3] for name, fields in one.reports if name == "shipping_failed"]
    assert reasons == ["500", "429"]
