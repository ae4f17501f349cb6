"""Test `event` and `ask`: the messages they send, and the streaming of query responses."""

import json
from typing import Any

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.common.usage.selector import Selector, parse_selector
from gossip.core.events import UserEventReceived
from gossip.core.wire.address import Address
from gossip.features.shell.local import LocalShell
from gossip.features.shell.prompt import is_reported_by_command
from gossip.features.shell.remote import Shell
from gossip.server.api import QueryResponse
from gossip.server.commands import overview
from gossip.server.commands.as_text import DATA, line_kind
from gossip.server.commands.registry import run_command
from tests.support.control_socket import ControlFactory
from tests.support.fake_node import OWN, PEER, FakeNodeApi
from tests.support.polling import wait_until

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
def fake_node() -> FakeNodeApi:
    made = FakeNodeApi()
    made.answers = ANSWERS
    return made


def test_an_event_takes_a_text_of_several_words_and_tags(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, "event deploy").lines == ("sent deploy to all members",)
    fake_node.own_tags = {"role": "web", "zone": "eu=1"}
    found = run_command(fake_node, "event deploy v42  now --tag role=web --tag zone=eu=1")
    assert found.lines == ("sent deploy to members with role=web and zone=eu=1",)
    assert fake_node.sent == [("deploy", "", {}), ("deploy", "v42 now", {"role": "web", "zone": "eu=1"})]
    run_command(fake_node, 'event deploy ""')
    assert fake_node.sent[-1] == ("deploy", "", {})


@pytest.mark.parametrize(
    ("line", "error", "is_misuse"),
    [
        ("event !", "!: a name has letters", False),
        ("event", "expected event NAME [TEXT], got nothing after event", True),
        ("event x --tag role=db", "no member has role=db", False),
        ("ask x --timeout soon", "expected --timeout SECONDS, more than 0 and at most 600; got soon", True),
        ("ask x --timeout nan", "expected --timeout SECONDS, more than 0 and at most 600; got nan", True),
        ("ask x --tag role=db", "no member has role=db", False),
        (f"ask x --to {PEER}", f"{PEER} is not a member", False),
    ],
)
def test_invalid_message_gives_a_one_line_error(line: str, error: str, is_misuse: bool) -> None:
    found = run_command(FakeNodeApi(), line)
    assert (found.ok, found.lines, found.is_usage_error) == (False, (error,), is_misuse)


def test_responses_are_listed_before_failures(fake_node: FakeNodeApi) -> None:
    found = run_command(fake_node, "ask uptime a b --tag role=web --timeout 2.5")
    assert fake_node.sent == [("uptime", "a b", parse_selector(["role=web"]), 2.5)]
    assert (found.ok, found.lines) == (False, (*SHOWN, MISSING))
    fake_node.answers = ANSWERS[:2]
    assert run_command(fake_node, "ask uptime").ok


def test_many_identical_failures_take_two_lines(fake_node: FakeNodeApi) -> None:
    fake_node.answers = [
        QueryResponse(PEER, f"web-{number}", "", "it has no hook for up") for number in range(12)
    ]
    fake_node.answers += [QueryResponse(MUTE, "", "", "no answer within 5 s")]
    assert run_command(fake_node, "ask up").lines == (
        "web-0: it has no hook for up",
        "11 others: same error",
        MISSING,
    )


def test_one_member_can_be_asked(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, f"ask uptime --to {PEER.port}").lines[0] == SHOWN[0]
    assert fake_node.sent == [("uptime", "", Selector(), 5.0, PEER)]


def test_scripts_get_a_line_of_json_for_each_member(fake_node: FakeNodeApi) -> None:
    found = run_command(fake_node, "ask uptime --json")
    rows = [json.loads(line) for line in found.lines]
    assert {line_kind(line) for line in found.lines} == {DATA}
    assert rows[0] == {
        "address": str(PEER),
        "name": "web-01",
        "text": "up 3 days\n",
        "problem": None,
        "took_s": 0.01,
        "is_truncated": False,
    }
    assert (rows[2]["text"], rows[2]["problem"]) == (None, "no answer within 5 s")


# Streaming of responses.


@pytest.fixture(params=["in the same process", "through the control socket"])
def shell(request: pytest.FixtureRequest, fake_node: FakeNodeApi, serve: ControlFactory) -> Any:
    if request.param == "in the same process":
        return LocalShell(fake_node)
    return serve(fake_node).connect_shell()


def test_each_response_is_shown_as_it_arrives(fake_node: FakeNodeApi, shell: Shell) -> None:
    may_go_on, shown = Flag(), list[str]()
    fake_node.on_answer = lambda: may_go_on.wait() and None
    asking = gevent.spawn(shell.run, "ask uptime", shown.append)
    wait_until(lambda: len(shown) == 1)
    assert not asking.ready()
    may_go_on.set()
    assert asking.get().lines == (MISSING,)
    assert tuple(shown) == SHOWN


def test_abandoned_query_does_not_delay_the_next_command(fake_node: FakeNodeApi, shell: Shell) -> None:
    shown = list[str]()
    fake_node.on_answer = lambda: gevent.sleep(600)
    for count in (1, 2):
        asking = gevent.spawn(shell.run, "ask uptime", shown.append)
        wait_until(lambda count=count: len(shown) == count)
        asking.kill()
        assert shell.run("state").lines == (f"{OWN} --> 3",)


def test_event_command_suppresses_its_own_notice() -> None:
    line = overview.notice_for_event(FakeNodeApi(), UserEventReceived(OWN, "deploy", "v42"))
    assert line is not None
    assert is_reported_by_command(line, "event deploy v42", "web-1")
    assert not is_reported_by_command(line, "event other", "web-1")


def test_an_event_warns_unless_this_node_would_accept_it_from_its_own_ip(fake_node: FakeNodeApi) -> None:
    fake_node.own_tags = {"only": "here"}
    assert not run_command(fake_node, "event deploy --tag only=here").warning
    for networks, is_refused in (("[]", True), ("10.0.0.0/8", True), ("127.0.0.0/8", False)):
        assert not fake_node.config.change(f"hooks.accept_from={networks}").problem
        result = run_command(fake_node, "event deploy")
        assert result.ok
        assert (f"hooks.accept_from includes {OWN.host}" in result.warning) is is_refused
