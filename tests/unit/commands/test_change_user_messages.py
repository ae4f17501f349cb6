"""`event` and `ask`: what they send, and how answers are shown while others still wait."""

from __future__ import annotations

import json
from typing import Any

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.api import QueryResponse
from gossip.commands import overview
from gossip.commands.as_text import DATA, line_kind
from gossip.commands.registry import run_command
from gossip.core.events import UserEventReceived
from gossip.core.wire.address import Address
from gossip.shell.local import LocalShell
from gossip.shell.prompt import is_reported_by_command
from gossip.shell.remote import Shell
from tests.support.control_socket import ControlFactory, until
from tests.support.fake_node import OWN, PEER, FakeNodeApi

MUTE = Address("10.0.0.9", 5001)
ANSWERS = [
    QueryResponse(PEER, "web-01", "up 3 days\n", took_s=0.01),
    QueryResponse(OWN, "", "one\n\x1b[2Jtwo"),
    QueryResponse(MUTE, "", "", "no answer within 5 s", 5.0),
    QueryResponse(PEER, "", ""),
]
SHOWN = ("web-01: up 3 days", f"{OWN}:", "  one", "  \\x1b[2Jtwo", f"{PEER}: (no text)")
MISSING = f"{MUTE}: no answer within 5 s"


@pytest.fixture
def console() -> FakeNodeApi:
    made = FakeNodeApi()
    made.answers = ANSWERS
    return made


def test_an_event_takes_a_text_of_several_words_and_tags(console: FakeNodeApi) -> None:
    assert run_command(console, "event deploy").lines == ("sent deploy to all members",)
    console.own_tags = {"role": "web", "zone": "eu=1"}
    found = run_command(console, "event deploy v42  now --tag role=web --tag zone=eu=1")
    assert found.lines == ("sent deploy to members with role=web and zone=eu=1",)
    assert console.sent == [("deploy", "", {}), ("deploy", "v42 now", {"role": "web", "zone": "eu=1"})]
    run_command(console, 'event deploy ""')
    assert console.sent[-1] == ("deploy", "", {})


@pytest.mark.parametrize(
    ("line", "error", "is_misuse"),
    [
        ("event !", "!: a name has letters", False),
        ("event", "expected event NAME [TEXT], got nothing after event", True),
        ("event x --tag role=db", "no member has role=db", False),
        ("ask x --timeout soon", "expected --timeout SECONDS, more than 0 and at most 600; got soon", True),
        ("ask x --timeout nan", "expected --timeout SECONDS, more than 0 and at most 600; got nan", True),
        ("ask x --tag role=db", "no member has role=db", False),
        (f"ask x --to {PEER}", f"{PEER} is no member", False),
    ],
)
def test_what_cannot_be_sent_is_one_line(line: str, error: str, is_misuse: bool) -> None:
    found = run_command(FakeNodeApi(), line)
    assert (found.ok, found.lines, found.is_usage_error) == (False, (error,), is_misuse)


def test_answers_come_first_and_then_why_there_are_no_others(console: FakeNodeApi) -> None:
    found = run_command(console, "ask uptime a b --tag role=web --timeout 2.5")
    assert console.sent == [("uptime", "a b", {"role": "web"}, 2.5)]
    assert (found.ok, found.lines) == (False, (*SHOWN, MISSING))
    console.answers = ANSWERS[:2]
    assert run_command(console, "ask uptime").ok


def test_many_that_cannot_answer_take_two_lines(console: FakeNodeApi) -> None:
    console.answers = [
        QueryResponse(PEER, f"web-{number}", "", "it has no hook for up") for number in range(12)
    ]
    console.answers += [QueryResponse(MUTE, "", "", "no answer within 5 s")]
    assert run_command(console, "ask up").lines == (
        "web-0: it has no hook for up",
        "11 others: the same",
        MISSING,
    )


def test_one_member_can_be_asked(console: FakeNodeApi) -> None:
    assert run_command(console, f"ask uptime --to {PEER.port}").lines[0] == SHOWN[0]
    assert console.sent == [("uptime", "", {}, 5.0, PEER)]


def test_scripts_get_a_line_of_json_for_each_member(console: FakeNodeApi) -> None:
    found = run_command(console, "ask uptime --json")
    rows = [json.loads(line) for line in found.lines]
    assert {line_kind(line) for line in found.lines} == {DATA}
    assert rows[0] == {
        "address": str(PEER),
        "name": "web-01",
        "text": "up 3 days\n",
        "problem": None,
        "took_s": 0.01,
    }
    assert (rows[2]["text"], rows[2]["problem"]) == (None, "no answer within 5 s")


# While others still wait.


@pytest.fixture(params=["in the same process", "through the control socket"])
def shell(request: pytest.FixtureRequest, console: FakeNodeApi, serve: ControlFactory) -> Any:
    if request.param == "in the same process":
        return LocalShell(console)
    return serve(console).connect_shell()


def test_each_answer_is_shown_as_it_comes(console: FakeNodeApi, shell: Shell) -> None:
    may_go_on, shown = Flag(), list[str]()
    console.on_answer = lambda: may_go_on.wait() and None  # type: ignore[func-returns-value]
    asking = gevent.spawn(shell.run, "ask uptime", shown.append)
    until(lambda: len(shown) == 1)
    assert not asking.ready()
    may_go_on.set()
    assert asking.get().lines == (MISSING,)
    assert tuple(shown) == SHOWN


def test_who_stops_waiting_can_go_on_at_once(console: FakeNodeApi, shell: Shell) -> None:
    shown = list[str]()
    console.on_answer = lambda: gevent.sleep(600)
    for count in (1, 2):
        asking = gevent.spawn(shell.run, "ask uptime", shown.append)
        until(lambda count=count: len(shown) == count)  # type: ignore[misc]
        asking.kill()
        assert shell.run("state").lines == (f"{OWN} --> 3",)


def test_the_news_of_a_sent_event_is_not_shown_again() -> None:
    line = overview.notice_for_event(FakeNodeApi(), UserEventReceived(OWN, "deploy", "v42"))
    assert line is not None
    assert is_reported_by_command(line, "event deploy v42", "web-1")
    assert not is_reported_by_command(line, "event other", "web-1")
