"""Run the shipped Loki alerts and dashboard on real events with logcli, which embeds Loki's engine.

logcli executes log queries. For metric queries it can only check the syntax.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Mapping
from functools import cache

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.server.log.logger import EventLog
from tests.support.log.recording_sink import RecordingSink
from tests.support.processes import ROOT

LOGCLI = shutil.which("logcli") or shutil.which("logcli", path="/usr/local/bin")
FOLDER = ROOT / "config" / "collectors"
DB, WEB, OWN = (Address("10.0.0.1", 5000 + number) for number in range(3))
HAPPENED = (
    ev.MemberAdded(DB, 3, 1, ev.FIRST_HAND),
    ev.MemberBlacklisted(DB, "timeout", 10.0),
    ev.MemberBlacklisted(WEB, "left", 10.0),
    ev.MemberRejoined(DB, 4, 60.0),
    ev.MemberFlapping(DB, 3),
    ev.StateChanged(WEB, 0, 7, 1, ev.FIRST_HAND),
)

needs_logcli = pytest.mark.skipif(
    LOGCLI is None, reason="logcli is missing; conda-forge has it as loki-logcli"
)


def alerts() -> Mapping[str, str]:
    """Return the expression of each alert."""
    text = (FOLDER / "loki.rules.yml").read_text()
    found = re.findall(r"- alert: (\w+)\n +expr: \|\n((?: {10}.*\n)+)", text)
    assert len(found) == text.count("- alert:") == 3
    return dict(found)


def panels() -> Mapping[str, str]:
    """Return the expression of each panel, with values in place of its variables."""
    found = {}
    for panel in json.loads((FOLDER / "loki-dashboard.json").read_text())["panels"]:
        (target,) = panel["targets"]
        found[panel["title"]] = target["expr"].replace("$__auto", "1m").replace("$member", "db.*")
    return found


@cache
def log() -> bytes:
    """Return the log of a node whose members have names."""
    lines = RecordingSink()
    node = EventLog(lines, "info").bind(str(OWN))
    node.set_name_lookup(OWN, {DB: "db-1", WEB: "web-1", OWN: "own"}.__getitem__)
    for event in HAPPENED:
        node.emit(event)
    return b"".join(lines.lines)


def logcli(*args: str, stdin: bytes) -> bytes:
    assert LOGCLI is not None
    done = subprocess.run([LOGCLI, *args], input=stdin, capture_output=True, timeout=60)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def chosen(query: str) -> list[dict[str, str]]:
    """Return the events that a query selects, ignoring any aggregation."""
    selector = re.findall(r"\{job=.*?(?= \[\w+\])", f"{query} [1m]", re.DOTALL)[0].partition("| unwrap")[0]
    found = logcli("--quiet", "--stdin", "--output=raw", "query", selector, stdin=log())
    return [json.loads(line) for line in reversed(found.splitlines())]


@needs_logcli
@pytest.mark.parametrize("name", [*alerts(), *panels()])
def test_loki_parses_each_query(name: str) -> None:
    assert logcli("fmt", stdin=({**alerts(), **panels()})[name].encode())


@needs_logcli
@pytest.mark.parametrize(
    ("name", "events"),
    [
        ("GossipdMemberDied", ["db-1 member_blacklisted"]),
        ("GossipdMemberCameBack", ["db-1 member_forgiven"]),
        ("GossipdMemberKeepsChanging", ["db-1 member_unsteady"]),
        ("Deaths", ["db-1 member_blacklisted"]),
        ("Returns", ["db-1 member_forgiven"]),
        ("States", ["db-1 member_added"]),
    ],
)
def test_each_query_finds_its_events_and_no_others(name: str, events: list[str]) -> None:
    found = chosen(({**alerts(), **panels()})[name])
    assert [f"{event['member_name']} {event['event']}" for event in found] == events


@needs_logcli
def test_a_members_history_is_selected_by_name() -> None:
    told = logcli("--quiet", "--stdin", "--output=raw", "query", panels()["What happened"], stdin=log())
    assert sorted(told.decode().splitlines()) == [
        "own: db-1 member_added ",
        "own: db-1 member_blacklisted timeout",
        "own: db-1 member_forgiven ",
        "own: db-1 member_unsteady ",
    ]
