"""The console format, and priorities for the journal."""

import io
import os
import re
from collections.abc import Iterator

import pytest

from gossip.core.events import Event, MemberAdded, MemberBlacklisted
from gossip.core.settings import LogSettings
from gossip.core.wire.address import Address
from gossip.server.log.daemon_events import ControlOpened, HubError
from gossip.server.log.local_format import choose_line_format
from gossip.server.log.logger import create_event_log
from tests.support.log.collectors import as_lines, sample_events
from tests.support.log.recording_sink import RecordingSink

PEER = Address("10.0.0.2", 7000)
DEATH = MemberBlacklisted(PEER, "refused", 1.5, "web 2")


def json_line(event: Event) -> bytes:
    sink = RecordingSink()
    create_event_log(sink, LogSettings(level="debug", fields={"env": "prod"})).bind("n:1").emit(event)
    return sink.lines[0]


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    screen, fd = os.openpty()
    yield fd
    os.close(fd)
    os.close(screen)


def test_a_console_line_has_time_level_event_and_fields_and_names_its_origin_once() -> None:
    reformat = choose_line_format("console")
    assert re.search(rb" date=\d{4}-\d\d-\d\d", first := reformat(json_line(DEATH))) and b"node=n:1" in first
    assert re.fullmatch(
        rb"\d\d:\d\d:\d\dZ \[warning\] member_blacklisted env=prod member=10.0.0.2:7000 reason=refused "
        rb'retry_in_s=1.5 name="web 2"\s+status=dead\n',
        reformat(json_line(DEATH)),
    )
    assert b" node=n:2 " in reformat(json_line(DEATH).replace(b"n:1", b"n:2"))


def test_every_event_fits_into_120_columns_without_python_syntax() -> None:
    reformat = choose_line_format("console")
    plain = [event for event in sample_events() if "x" * 100 not in str(event)]
    text = b"".join(map(reformat, as_lines(plain))).decode()
    assert max(map(len, text.splitlines())) <= 120
    assert " tags.app=web " in text
    assert not re.search(r"=[{']|=(True|False|None)", text)


@pytest.mark.parametrize(
    ("fields", "is_shown"),
    [
        ({"event": "pull_finished", "level": "info", "rejected": {}}, False),
        ({"event": "pull_finished", "level": "info", "rejected": {"malformed": 1}}, True),
        ({"event": "pull_failed", "level": "info"}, False),
        ({"event": "pull_failed", "level": "warning"}, True),
    ],
)
def test_routine_pulls_are_omitted(fields: dict[str, object], is_shown: bool) -> None:
    (line,) = as_lines([{"ts": "2026-12-17T09:00:00.000000Z", **fields}])
    assert bool(choose_line_format("console")(line)) == is_shown


def test_an_events_own_timestamp_stays_a_field() -> None:
    assert (
        b"timestamp=77" in choose_line_format("console")(json_line(MemberAdded(PEER, 1, 77, "pull"))).split()
    )


@pytest.mark.parametrize(
    "text", ["\x1b[2J", "a\nb", "a\n", "\r", "\x9b", "\u202e", "\x7f", "\u3164", "\u2028", "\0"]
)
def test_a_console_line_escapes_control_and_invisible_characters(text: str) -> None:
    for event in (ControlOpened(text), HubError(text, text)):
        assert re.fullmatch(rb"[ -~]+\n", choose_line_format("console")(json_line(event)))


@pytest.mark.parametrize("text", ["Müller", "замена", "更换硬盘", "हिन्दी"])
def test_a_console_line_has_the_letters_of_every_script(text: str) -> None:
    assert (
        f'"{text}\\u001b"' in choose_line_format("console")(json_line(ControlOpened(text + "\x1b"))).decode()
    )


def test_letters_that_the_streams_encoding_lacks_are_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout", io.TextIOWrapper(io.BytesIO(), "latin-1"))
    assert b'"\xfc\\u6771"' in choose_line_format("console", 1)(json_line(ControlOpened("ü東")))


def test_a_terminal_gets_colours(terminal: int) -> None:
    assert b"\x1b[" in choose_line_format("console", terminal)(json_line(DEATH))
    assert b"\x1b[" not in choose_line_format("json", terminal)(json_line(DEATH))


@pytest.mark.parametrize(("name", "value"), [("NO_COLOR", "1"), ("TERM", "dumb")])
def test_colours_can_be_turned_off(
    terminal: int, monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    monkeypatch.setenv(name, value)
    assert b"\x1b[" not in choose_line_format("console", terminal)(json_line(DEATH))


@pytest.mark.parametrize("name", ["json", "console"])
def test_only_the_journal_gets_priorities(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    events = (ControlOpened("x"), MemberBlacklisted(PEER, "left", 0), DEATH, HubError("x", "y"))
    lines = [json_line(event) for event in events]
    plain = list(map(choose_line_format(name), lines))
    with open(__file__) as journal, open(os.devnull) as other:
        status = os.fstat(journal.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
        prefixed = list(map(choose_line_format(name, journal.fileno()), lines))
        assert list(map(choose_line_format(name, other.fileno()), lines)) == plain
    assert [line[:3] for line in prefixed] == [b"<6>", b"<6>", b"<4>", b"<3>"]
    assert [line[3:].split() for line in prefixed] == [line.split() for line in plain]
    assert {line.count(b"\n") for line in prefixed} == {1}, "the journal takes each line for an event"
