"""`replay` finds events in the output of programs that forward logs."""

import json
from collections.abc import Callable

import pytest

from gossip.lab.replay.log_parser import DAMAGED, FOREIGN, NO_NODE, LogEvent, parse_log_events

EVENT = {
    "ts": "2026-12-18T16:51:31.978302Z",
    "level": "info",
    "event": "state_changed",
    "node": "127.0.0.1:5001",
    "member": "127.0.0.1:5002",
    "previous": 0,
    "state": 7,
    "timestamp": 1797612691,
    "source": "first-hand",
}
LINE = json.dumps(EVENT, separators=(",", ":"))

WRITTEN: dict[str, Callable[[str], str]] = {
    "node": lambda line: line,
    "journalctl": lambda line: f"Dec 18 16:51:31 host1 gossipd[4711]: {line}",
    "journalctl -o json": lambda line: json.dumps({"_PID": "7", "MESSAGE": line}),
    "journalctl -o json-pretty": lambda line: json.dumps({"_PID": "7", "MESSAGE": line}, indent="\t"),
    "docker compose logs": lambda line: f"\x1b[36mnode1-1  | \x1b[0m{line}\x1b[0m",
    "docker's files": lambda line: json.dumps({"log": f"{line}\n", "stream": "stdout", "time": "…"}),
    "kubectl logs --prefix --timestamps": lambda line: f"[pod/a/b] 2026-12-18T16:51:31.9Z {line}",
    "containerd's files": lambda line: f"2026-12-18T16:51:31.978302000Z stdout F {line}",
    "logcli": lambda line: f'2026-12-18T16:51:31Z {{app="x", pod="y"}} {line}',
    "a shipper": lambda line: json.dumps({"host": {"name": "x"}, "fields": json.loads(line)}),
    "jq": lambda line: json.dumps(json.loads(line), indent=2),
    "jq -s": lambda line: json.dumps([json.loads(line), json.loads(line)], indent=2),
    "a spreadsheet": lambda line: '2026-12-18,"{}"'.format(line.replace('"', '""')),
}


def found(text: str) -> list[LogEvent | str]:
    return list(parse_log_events(text.encode().splitlines()))


@pytest.mark.parametrize("program", WRITTEN)
def test_an_event_is_found_in_what_another_program_wrote(program: str) -> None:
    events = [event for event in found(WRITTEN[program](LINE)) if isinstance(event, LogEvent)]
    assert [json.loads(event.line) for event in events] == [EVENT] * (2 if program == "jq -s" else 1)
    assert events[0].ts == EVENT["ts"]


@pytest.mark.parametrize(
    ("ts", "usual"),
    [
        ("2026-12-18T16:51:31.978Z", "2026-12-18T16:51:31.978000Z"),
        ("2026-12-18T17:51:31.978302+01:00", "2026-12-18T16:51:31.978302Z"),
        ("2026-12-18 16:51:31", "2026-12-18T16:51:31.000000Z"),
        ("2026-12-18T16:51:31.978302123Z", "2026-12-18T16:51:31.978302Z"),
    ],
)
def test_all_time_formats_are_normalized(ts: str, usual: str) -> None:
    (event,) = found(json.dumps(EVENT | {"ts": ts}))
    assert isinstance(event, LogEvent) and event.ts == usual == json.loads(event.line)["ts"]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('{"ts":"2026-12-18T16:51:25Z","event":"request","path":"/"}', FOREIGN),
        ("Started gossipd.service.", FOREIGN),
        (json.dumps({"event": "x", "ts": 7, "more": [{}], "node": None}), FOREIGN),
        ('{"ts":"2026-12-18T16:51:25Z","event":"events_dropped","count":3}', NO_NODE),
        (LINE[:-20], DAMAGED),
        (LINE[20:], DAMAGED),
        (LINE.replace("2026-12", "2026-13"), DAMAGED),
        (LINE.replace("2026-12-18T16:51:31.978302Z", "0001-01-01T00:00+01:00"), DAMAGED),
        (LINE.replace('"127.0.0.1:5002"', "null"), DAMAGED),
        (LINE.replace('"127.0.0.1:5001"', '"web-1"'), DAMAGED),
        ("{" + '"event":{' * 9999, FOREIGN),
    ],
)
def test_lines_that_are_not_events_are_classified(line: str, reason: str) -> None:
    assert found(line) == [reason]
