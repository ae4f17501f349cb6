"""The format of log lines, level filtering, line numbers and summaries of repeats."""

import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from structlog.typing import EventDict

from gossip.core.events import (
    AdversarySet,
    EntryRefreshed,
    Event,
    MemberAdded,
    MemberBlacklisted,
    MemberRetired,
    PullFailed,
    PullFinished,
    RequestPurpose,
)
from gossip.core.settings import LogSettings
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import RejectReason
from gossip.core.wire.reply import ReplyEnd
from gossip.server.log import logger
from gossip.server.log.catalogue import find_unknown_events
from gossip.server.log.daemon_events import (
    ControlOpened,
    EventsDropped,
    GreenletCrashed,
    ListenerExhausted,
    NodeStopped,
)
from gossip.server.log.log_file import LogFile
from gossip.server.log.logger import EventLog, create_event_log, format_timestamp
from gossip.server.log.writer import LogWriter
from tests.support.log.recording_sink import RecordingSink
from tests.support.polling import wait_until

PEER = Address("10.0.0.2", 7000)
EXHAUSTED = ListenerExhausted("too many open files")


def logged(tmp_path: Path, *events: Event, level: str = "debug") -> list[dict[str, object]]:
    """Return the lines that a node logs for events, as objects."""
    path = tmp_path / "log.json"
    writer = LogWriter(LogFile(path), 1000)
    log = EventLog(writer, level).bind("127.0.0.1:5001")
    for event in events:
        log.emit(event)
    writer.close(10)
    return [json.loads(line) for line in path.read_text("ascii").splitlines()]


def test_a_retired_host_has_its_name_although_the_node_has_forgotten_it() -> None:
    sink = RecordingSink()
    log = EventLog(sink, "info").bind("127.0.0.1:5001")
    log.set_name_lookup(Address("127.0.0.1", 5001), lambda member: "")
    log.emit(MemberRetired(PEER, "web-3"))
    assert json.loads(sink.lines[0])["member_name"] == "web-3"


def test_keys_are_in_order_and_fields_are_plain(tmp_path: Path) -> None:
    event = PullFinished(PEER, "round", 1.5, 90, 3, 1, {"bad_address": 2, "bad_state": 1}, "closed")
    (line,) = logged(tmp_path, event)
    assert list(line) == [
        *("ts", "level", "event", "node", "id", "peer", "purpose", "duration_ms"),
        *("bytes", "lines", "taken", "rejected", "end", "entries"),
    ]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", str(line["ts"]))
    assert (line["level"], line["event"], line["node"]) == ("info", "pull_finished", "127.0.0.1:5001")
    assert line["peer"] == "10.0.0.2:7000"
    assert line["rejected"] == {"bad_address": 2, "bad_state": 1}


def test_a_pull_is_logged_by_default_only_if_it_takes_or_rejects_something(tmp_path: Path) -> None:
    outcomes = [(0, {}), (1, {}), (0, {"bad_state": 1})]
    pulls = [PullFinished(PEER, "round", 1.5, 90, 3, *each, "closed") for each in outcomes]
    lines = logged(tmp_path, *pulls, level="info")
    assert [(line["taken"], line["rejected"]) for line in lines] == outcomes[1:]


def test_a_timestamp_has_six_decimals_on_the_full_second_too() -> None:
    assert format_timestamp(0) == "1970-01-01T00:00:00.000000Z"
    assert format_timestamp(1_630_281_124_000_007_999) == "2021-08-29T23:52:04.000007Z"


def test_levels_are_filtered(tmp_path: Path) -> None:
    events = (
        EntryRefreshed(PEER, 1, 2, "pull"),
        MemberAdded(PEER, 1, 2, "pull"),
        PullFailed(PEER, "round", 1.0, 0, "refused", 1),
        AdversarySet(None),
    )
    assert [line["event"] for line in logged(tmp_path, *events, level="warning")] == [
        "pull_failed",
        "adversary_set",
    ]
    with pytest.raises(ValueError):
        EventLog(None, "loud")


def test_without_a_writer_nothing_happens() -> None:
    log = EventLog(None, "debug").bind("127.0.0.1:5001")
    log.emit(MemberAdded(PEER, 1, 2, "pull"))
    log.emit(NodeStopped(1, 0))


JSON_TEXT = st.text(st.characters(exclude_categories=["Cs"]))


@settings(deadline=None)  # the first line compiles the schema
@given(text=JSON_TEXT, node=JSON_TEXT)
def test_any_text_is_one_printable_line_and_comes_back(text: str, node: str) -> None:
    sink = RecordingSink()
    log = EventLog(sink, "debug").bind(node)
    log.emit(
        PullFinished(
            PEER, RequestPurpose.ROUND, 0.0, 0, 0, 0, {RejectReason.FUTURE: 2}, ReplyEnd.CLOSED, sample=text
        )
    )
    log.emit(GreenletCrashed(text, text))
    assert len(sink.lines) == 2
    for line in sink.lines:
        assert re.fullmatch(rb"[\x20-\x7e]+\n", line)
    first, second = map(json.loads, sink.lines)
    assert (first["node"], first["sample"], first["rejected"]) == (node, text, {"future": 2})
    assert (second["greenlet"], second["traceback"]) == (text, text)


@settings(deadline=None)
@given(text=st.text(st.one_of(st.characters(categories=["Cs"]), st.characters())))
def test_lone_surrogates_are_replaced(text: str) -> None:
    sink = RecordingSink()
    EventLog(sink, "debug").bind("n").emit(ControlOpened(text))
    replaced = "".join("\ufffd" if "\ud800" <= c <= "\udfff" else c for c in text)
    assert json.loads(sink.lines[0])["socket"] == replaced


def test_control_characters_do_not_reach_a_terminal() -> None:
    sink = RecordingSink()
    EventLog(sink, "debug").bind("n").emit(ControlOpened("\x1b[2J\x7f\x9b\u2028\r\n\0😀"))
    assert sink.lines[0].endswith(rb'"socket":"\u001b[2J\u007f\u009b\u2028\r\n\u0000\ud83d\ude00"}' + b"\n")


def test_a_structlog_processor_can_be_added() -> None:
    def hide_path(_: object, __: str, event_dict: EventDict) -> EventDict:
        return event_dict | {"socket": f"hidden from {event_dict['node']}"}

    sink = RecordingSink()
    log = EventLog(sink, "debug").bind("n")
    log.processors.insert(-1, hide_path)
    log.emit(ControlOpened("/run/gossipd/n.sock"))
    assert sink.read()[0]["socket"] == "hidden from n"


def test_a_file_is_appended_to(tmp_path: Path) -> None:
    first = logged(tmp_path, MemberAdded(PEER, 1, 2, "pull"))
    assert len(first) == 1
    assert len(logged(tmp_path, MemberAdded(PEER, 1, 2, "pull"))) == 2


def test_levels_of_modules_override_the_level_and_change_at_run_time() -> None:
    sink = RecordingSink()
    logs = create_event_log(sink, LogSettings(level="warning", levels=("membership=debug", "pull=error")))
    log = logs.bind("n")
    added, failed = (
        MemberAdded(PEER, 1, 2, "pull"),
        PullFailed(PEER, RequestPurpose.ROUND, 1.0, 0, "refused", 1),
    )
    for event in (EntryRefreshed(PEER, 1, 2, "pull"), added, failed, AdversarySet(None), NodeStopped(1, 0)):
        log.emit(event)
    assert [line["event"] for line in sink.read()] == ["entry_restamped", "member_added", "adversary_set"]
    logs.set_levels("error", ["pull=warning"])
    with pytest.raises(ValueError, match="unknown module"):
        logs.set_levels("debug", ["pulls=debug"])
    for event in (added, failed, AdversarySet(None)):
        log.emit(event)
    assert [line["event"] for line in sink.read()[3:]] == ["pull_failed"]


def test_a_planned_stop_is_no_warning() -> None:
    sink = RecordingSink()
    logs = EventLog(sink, "info")
    for level in ("info", "warning"):
        logs.set_levels(level)
        for reason in ("left", "refused"):
            logs.bind("n").emit(MemberBlacklisted(PEER, reason, 1.0))
    assert [(line["level"], line["reason"]) for line in sink.read()] == [
        *(("info", "left"), ("warning", "refused")),
        ("warning", "refused"),
    ]


def test_events_are_left_out_by_name() -> None:
    sink = RecordingSink()
    logs = create_event_log(sink, LogSettings(leave_out=("member_added",)))
    logs.set_levels("debug")
    for event in (MemberAdded(PEER, 1, 2, "pull"), NodeStopped(1, 0)):
        logs.bind("n").emit(event)
    assert [line["event"] for line in sink.read()] == ["node_stopped"]
    (problem,) = find_unknown_events(["pull_finish"])
    assert 'there is no event "pull_finish"; did you mean pull_finished?' in problem


def test_lines_have_the_names_of_the_node_and_of_the_member() -> None:
    sink, own = RecordingSink(), Address("127.0.0.1", 5001)
    log = EventLog(sink, "info").bind(str(own))
    log.set_name_lookup(own, {own: "web-1", PEER: "db-1"}.get)
    log.emit(PullFailed(PEER, RequestPurpose.ROUND, 1.0, 0, "refused", 1))
    log.emit(NodeStopped(1, 0))
    assert [(line["node_name"], line.get("member_name")) for line in sink.read()] == [
        *(("web-1", "db-1"), ("web-1", None)),
    ]


def test_an_event_missing_from_the_catalogue_is_a_bug() -> None:
    class Uncatalogued(Event, name="uncatalogued"):
        """Nobody has heard of it."""

    with pytest.raises(KeyError):
        EventLog(None, "error").bind("n").emit(Uncatalogued())


def test_lines_of_a_node_are_numbered_without_gaps_and_filtered_events_take_no_number() -> None:
    sink = RecordingSink()
    logs = EventLog(sink, "info")
    for node in ("a", "b", "a"):
        logs.bind(node).emit(EntryRefreshed(PEER, 1, 2, "pull"))
        logs.bind(node).emit(NodeStopped(1, 0))
    ids = [str(line["id"]).split("/") for line in sink.read()]
    assert [(node, number) for node, _, number in ids] == [("a", "1"), ("b", "1"), ("a", "2")]
    assert len({boot for _, boot, _ in ids}) == 1
    again = RecordingSink()
    EventLog(again, "info").bind("a").emit(NodeStopped(1, 0))
    assert again.read()[0]["id"] != sink.read()[0]["id"]


def test_the_drop_report_uses_no_line_number_of_a_node() -> None:
    sink = RecordingSink()
    logs = EventLog(sink, "error")
    logs.bind("a").emit(GreenletCrashed("", ""))
    assert sink.render_dropped is not None
    report = json.loads(sink.render_dropped(7))
    assert list(report) == ["ts", "level", "event", "node", "id", "count"]
    assert (report["node"], report["count"]) == ("a", EventsDropped(7).count)
    assert report["id"].startswith("*/") and report["id"].endswith("/1")
    logs.bind("a").emit(GreenletCrashed("", ""))
    assert str(sink.read()[-1]["id"]).endswith("/2")


class Clock:
    """A manual clock that records scheduled calls."""

    def __init__(self) -> None:
        self.now = 100.0
        self.waiting: list[tuple[float, Callable[[], None]]] = []

    def timer(self, after_s: float) -> SimpleNamespace:
        due = self.now + after_s
        return SimpleNamespace(start=lambda function: self.waiting.append((due, function)), stop=self.stop)

    def stop(self) -> None:
        self.waiting.clear()

    def pass_to(self, now: float) -> None:
        while self.waiting and self.waiting[0][0] <= now:
            self.now, function = self.waiting.pop(0)
            function()
        self.now = now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Return a Clock that replaces the logger's monotonic time and its event loop."""
    clock = Clock()
    monkeypatch.setattr(logger, "time", SimpleNamespace(monotonic=lambda: clock.now, time_ns=time.time_ns))
    monkeypatch.setattr(logger, "gevent", SimpleNamespace(get_hub=lambda: SimpleNamespace(loop=clock)))
    return clock


def test_repeats_are_summarized_in_one_line_when_their_window_ends(clock: Clock) -> None:
    sink = RecordingSink()
    log = create_event_log(sink, LogSettings(repeat_window_s=10.0, repeat_burst=2)).bind("n")
    for _ in range(43):
        log.emit(EXHAUSTED)
    assert [line.get("repeated") for line in sink.read()] == [None, None]
    clock.pass_to(109.9)
    assert len(sink.lines) == 2
    clock.pass_to(110.0)
    told = sink.read()[2]
    assert (told["event"], told["reason"], told["repeated"]) == (
        "listener_exhausted",
        EXHAUSTED.reason,
        41,
    )
    assert str(told["id"]).endswith("/3") and list(told)[-1] == "repeated"
    assert not clock.waiting, "nothing is held back, so nothing is waited for"


def test_suppressed_repeats_are_summarized_at_close(clock: Clock) -> None:
    sink = RecordingSink()
    logs = create_event_log(sink, LogSettings(repeat_window_s=10.0, repeat_burst=2))
    for node in ("a", "b"):
        for _ in range(5):
            logs.bind(node).emit(EXHAUSTED)
    logs.close()
    assert [(line["node"], line["repeated"]) for line in sink.read()[4:]] == [("a", 3), ("b", 3)]
    assert not clock.waiting


def test_the_real_timer_summarizes_repeats() -> None:
    sink = RecordingSink()
    log = create_event_log(sink, LogSettings(repeat_window_s=0.05, repeat_burst=1)).bind("n")
    for _ in range(4):
        log.emit(EXHAUSTED)
    # A busy machine may be so slow that a window ends among the four.
    wait_until(lambda: sum(line.get("repeated", 1) for line in sink.read()) >= 4)


def test_changing_the_window_flushes_suppressed_repeats(clock: Clock) -> None:
    sink = RecordingSink()
    logs = create_event_log(sink, LogSettings(repeat_window_s=3600.0, repeat_burst=1))
    log = logs.bind("n")
    log.emit(EXHAUSTED)
    log.emit(EXHAUSTED)
    logs.apply_settings(LogSettings(repeat_window_s=1.0, repeat_burst=1))
    assert sink.read()[-1]["repeated"] == 1
    for _ in range(3):
        log.emit(EXHAUSTED)
    clock.pass_to(101.0)
    assert [line.get("repeated") for line in sink.read()] == [None, 1, None, 2]
