"""A change of the sinks: what each destination receives before, during and after it."""

import gc
import os

import gevent
import pytest

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.shipper import Shipper
from gossip.server.log.writer import LogOpenError
from tests.support.log.collectors import event_numbers, shipping_logs, with_sinks
from tests.support.log.failing_collector import FailingCollector, running_collector
from tests.support.polling import wait_until


@pytest.fixture
def ship(tmp_path, closes_its_sockets):
    """Return a function that opens a log. Its `reload` takes new sinks."""

    def open_log(*sinks):
        log = start(tmp_path / "spool", *sinks)

        def reload(*sinks, is_accepted=True):
            try:
                log.router.prepare(with_sinks(*sinks, spool_dir=str(tmp_path / "spool")))
                if is_accepted:
                    log.router.switch()
            finally:
                log.router.settle()

        log.reload = reload
        return log

    with shipping_logs() as start:
        yield open_log


def emit_segments(log, collector):
    """Log so much that the spool deletes what `collector` has received, unless another sink needs it."""
    for _ in range(4):
        log.emit_numbered(100, "x" * 1000)
        wait_for_all(log, collector)


def wait_for_all(log, collector):
    wait_until(lambda: log.emitted - 1 in collector.numbers(), "the last event")


def count_resources():
    greenlets = [each for each in gc.get_objects() if type(each) is gevent.Greenlet and not each.dead]
    return len(greenlets) + len(os.listdir("/dev/fd"))


def test_a_hundred_reloads_disturb_no_other_sink_and_leak_nothing(ship, tmp_path):
    with running_collector() as steady, running_collector() as changing:
        unchanged = f"file:{tmp_path}/steady", steady.url
        log = ship(*unchanged)
        before = count_resources()
        for number in range(100):
            log.reload(f"file:{tmp_path}/{number}", f"{changing.url}#header=N:{number}", *unchanged)
            log.emit_numbered(5)
        log.reload(*unchanged)
        wait_for_all(log, steady)
        wait_until(lambda: count_resources() <= before + 2, "only both ends of one connection")
        log.router.close(60)
    assert steady.numbers() == [*range(500)]
    assert event_numbers((tmp_path / "steady").read_bytes().splitlines()) == [*range(500)]
    assert event_numbers((tmp_path / "7").read_bytes().splitlines()) == [*range(35, 40)]


@pytest.mark.parametrize("closes_the_spool", [False, True])
def test_a_removed_sink_leaves_no_shipper_in_memory(ship, tmp_path, closes_the_spool):
    def list_shippers():
        gc.collect()
        return [each for each in gc.get_objects() if type(each) is Shipper and each.sink.name in names]

    urls = [f"{FailingCollector().url}/{number}" for number in range(5)]
    names = [parse_sink(url).name for url in urls]
    log = ship(urls[0])
    for url in urls[1:]:
        log.emit_numbered(5)
        if closes_the_spool:
            log.reload(f"file:{tmp_path}/log")
        log.reload(url)
    wait_until(
        lambda: len(list_shippers()) == 1, "only the shipper in use, once the other threads have ended"
    )


def test_a_corrected_url_gets_the_backlog_but_its_next_change_does_not(ship):
    with running_collector() as corrected, running_collector() as later:
        log = ship(FailingCollector().url)
        log.emit_numbered(300, "x" * 1000)
        log.reload(corrected.url)
        emit_segments(log, corrected)
        assert corrected.numbers() == [*range(700)]
        log.reload(later.url)
        log.emit_numbered(1)
        wait_for_all(log, later)
        assert later.numbers()[0] >= 300
    assert not log.reports_named("spool_dropped")


@pytest.mark.parametrize("closes_the_spool", [False, True])
def test_a_removed_sink_finds_its_backlog_again(ship, tmp_path, closes_the_spool):
    removed = FailingCollector()
    with running_collector() as other:
        log = ship(removed.url)
        log.emit_numbered(10)
        if closes_the_spool:
            log.reload(f"file:{tmp_path}/log")
        log.reload(other.url)
        emit_segments(log, other)
        removed.start()
        log.reload(other.url, removed.url)
        wait_for_all(log, removed)
        removed.stop()
    assert removed.numbers() == [*range(410)]


def test_a_refused_reload_changes_nothing(ship, tmp_path):
    with running_collector() as running, running_collector() as refused:
        log = ship(running.url)
        with pytest.raises(LogOpenError, match="missing/log"):
            log.reload(f"file:{tmp_path}/log", f"file:{tmp_path}/missing/log")
        log.reload(refused.url, is_accepted=False)
        log.router.switch()  # as after a later `set`
        emit_segments(log, running)
    assert running.numbers() == [*range(400)]
    assert not refused.seen and not (tmp_path / "log").read_bytes()
    assert not [*(tmp_path / "spool").glob(f"events-{0:018}-*")]


def test_a_new_token_in_the_url_keeps_the_name_of_the_sink(ship):
    with running_collector() as collector:
        log = ship(collector.url + "old")
        (before,) = log.router.shipper_views()
        log.reload(collector.url + "new")
        assert [each.name for each in log.router.shipper_views()] == [before.name]
