"""A sink's option `level` replaces `log.level` and `log.levels` for that sink alone."""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from gossip.core.events import SettingChanged, StreamOpened
from gossip.core.wire.address import Address
from gossip.process.log_status import logs_to_stdio
from gossip.server.log.daemon_events import ConfigWarning
from gossip.server.log.logger import create_event_log
from gossip.server.log.router import open_log_router
from gossip.server.log.sink_levels import is_wanted
from tests.support.log.collectors import with_sinks
from tests.support.polling import wait_until
from tests.unit.server.log.ship.test_shipper_refusals import judging
from tests.unit.server.log.ship.test_stream_shipper import Collector

ALL = ["debug", "info", "warning"]


class Log:
    """A log as a node opens it, without suppression of repeats."""

    def __init__(self, spool: Path, *sinks: str, **log: Any) -> None:
        self.settings = with_sinks(*sinks, spool_dir=str(spool), repeat_window_s=0.0, **log)
        router = open_log_router(self.settings, no_shell=True, at_terminal=False, above_prompt=None)
        assert router is not None
        self.router = router
        self.events = create_event_log(router, self.settings.log)
        self._emit = self.events.bind("n").emit
        router.start_shipping(lambda _: None)

    def emit_each_level(self, warning: str = "") -> None:
        self._emit(StreamOpened(Address("127.0.0.1", 1), dialled=True))
        self._emit(SettingChanged("number", 0, 1))
        self._emit(ConfigWarning(warning))
        self._emit(StreamOpened(Address("127.0.0.1", 1), dialled=False))

    def wait_until_shipped(self, *counts: int) -> None:
        """Wait until each collector has accepted so many events, and has no lag."""
        expected = [(count, 0) for count in counts]
        wait_until(
            lambda: [(each.sent, each.lag_events) for each in self.router.shipper_views()] == expected, "all"
        )


@pytest.fixture
def open_log(tmp_path: Path) -> Iterator[Callable[..., Log]]:
    with ExitStack() as opened:

        def start(*sinks: str, **settings: Any) -> Log:
            log = Log(tmp_path / "spool", *sinks, **settings)
            opened.callback(log.router.close, 0.2)
            return log

        yield start


def levels_in(lines: list[bytes]) -> list[str]:
    assert all(line.startswith(b"{") for line in lines)
    return [json.loads(line)["level"] for line in lines]


@pytest.mark.parametrize(
    ("settings", "default"),
    [
        ({}, ["info", "warning"]),
        ({"level": "debug"}, [*ALL, "debug"]),
        ({"level": "error", "levels": ("streams=debug",)}, ["debug", "debug"]),
    ],
)
def test_each_file_gets_its_own_level(
    settings: dict[str, Any], default: list[str], open_log: Callable[..., Log], tmp_path: Path
) -> None:
    sinks = [f"file:{tmp_path}/{name}" for name in ("a?level=debug", "b?level=warning", "c")]
    log = open_log(*sinks, file=f"{tmp_path}/d", **settings)
    log.emit_each_level()
    log.router.close(60)
    found = [levels_in((tmp_path / name).read_bytes().splitlines()) for name in "abcd"]
    assert found == [[*ALL, "debug"], ["warning"], default, default]


def test_collectors_share_the_spool_but_not_their_levels(open_log: Callable[..., Log]) -> None:
    stream = Collector()
    with judging(lambda _: 204) as verbose, judging(lambda _: 204) as default:
        log = open_log(f"{verbose.url}#level=debug", default.url, f"{stream.url()}&level=warning")
        for turn in (1, 2):
            log.emit_each_level()
            log.wait_until_shipped(4 * turn, 2 * turn, turn)
    stream.server.stop(0)
    assert [event["level"] for event in verbose.taken] == [*ALL, "debug"] * 2
    assert [event["level"] for event in default.taken] == ["info", "warning"] * 2
    assert levels_in(stream.lines) == ["warning"] * 2


def test_the_spool_holds_only_what_a_collector_wants(open_log: Callable[..., Log], tmp_path: Path) -> None:
    with judging(lambda _: 204) as collector:
        log = open_log(f"file:{tmp_path}/a?level=debug", f"{collector.url}#level=warning")
        log.emit_each_level()
        log.wait_until_shipped(1)
    (segment,) = (tmp_path / "spool").glob("events-*")
    assert levels_in(segment.read_bytes().splitlines()) == ["warning"]


def test_a_backlog_keeps_the_level_at_which_it_was_logged(open_log: Callable[..., Log]) -> None:
    with judging(lambda _: 204) as verbose, judging(lambda _: 503) as default:
        log = open_log(f"{verbose.url}#level=debug", default.url)
        log.emit_each_level()
        log.events.apply_settings(replace(log.settings.log, level="warning"))
        log.emit_each_level()
        default.judge = lambda _: 204
        log.wait_until_shipped(8, 3)
    assert [event["level"] for event in default.taken] == ["info", "warning", "warning"]


def test_a_rejected_event_is_tested_against_events_of_the_sinks_level(
    open_log: Callable[..., Log], tmp_path: Path
) -> None:
    def judge(events: list[dict[str, Any]]) -> int:
        return 400 if any(event.get("reason") == "poison" for event in events) else 204

    with judging(lambda _: 204) as verbose, judging(judge) as quiet:
        log = open_log(f"{verbose.url}#level=debug", f"{quiet.url}#level=warning")
        for warning in ("poison", "a", "b"):
            log.emit_each_level(warning)
        log.wait_until_shipped(12, 2)
    assert sorted(event["reason"] for event in quiet.taken) == ["a", "b"]
    (refused,) = (tmp_path / "spool").glob("*.refused.jsonl")
    assert json.loads(refused.read_bytes())["reason"] == "poison"


def test_no_level_hides_a_loss_or_a_damaged_line() -> None:
    assert is_wanted(b'{"level":"warning","event":"events_dropped"}\n', "error")
    assert is_wanted(b'{"level":"deb\n', "error")


def test_warnings_are_printed_if_the_level_of_standard_output_hides_them() -> None:
    assert logs_to_stdio(with_sinks("stdout?level=warning").log)
    assert logs_to_stdio(with_sinks("file:/dev/stderr").log)
    assert not logs_to_stdio(with_sinks("stdout?level=error").log)
