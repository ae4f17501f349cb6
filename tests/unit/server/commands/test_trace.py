"""Test `trace`: which events concern an address, and their format as text and as JSON."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any, get_args, get_origin

import gevent
import pytest
from gevent import Greenlet

from gossip.common.control import sockets
from gossip.core import events
from gossip.core.user_messages import withhold_text
from gossip.core.wire.address import Address
from gossip.features.shell.local import LineQueue, LocalShell
from gossip.features.shell.remote import Shell
from gossip.server.commands import trace
from gossip.server.commands.registry import run_command
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.event_docs import choices_of, fields_of
from gossip.server.log.logger import EventLog
from tests.support.control_socket import ControlFactory
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi
from tests.support.polling import wait_until

WALL = 1_795_421_000.25
OTHER = Address("10.0.0.9", 5001)


def _trace_line(event: events.Event, about: Address = PEER) -> str:
    line = trace.format_traced_event(event, WALL, about, OWN)
    assert line is not None
    clock, rest = line[:8], line[10:]
    assert clock == time.strftime("%H:%M:%S", time.localtime(WALL))
    return re.sub(" {2,}", " | ", rest)


@pytest.mark.parametrize(
    ("event", "told"),
    [
        (
            events.PullFinished(PEER, "check", 1.25, 84, 3, 1, {"future": 2}, "closed", r"\x1b[2J", 1),
            "pull finished | for check, 1.25 ms, 84 bytes, 3 lines, 1 accepted, rejected future 2, "
            r'such as "\x1b[2J", entries 1',
        ),
        (
            events.PullFailed(PEER, "round", 0.2, 0, "refused", 2),
            "pull failed | for round, 0.2 ms, 0 bytes, refused, failures in a row: 2",
        ),
        (
            events.HintReceived(PEER, str(OTHER), 1_630_281_124, 7),
            f"hint heard | from {OTHER}, timestamp 1630281124, state 7",
        ),
        (
            events.HintReceived(OTHER, str(PEER), 1_630_281_124, 7),
            f"hint heard | about {OTHER}, from the node itself, timestamp 1630281124, state 7",
        ),
        (events.SuspicionReceived(PEER, OTHER), f"suspicion heard | from {OTHER}"),
        (
            events.StateChanged(PEER, 1, 2, 5, "first-hand"),
            "state changed | previously 1, state 2, timestamp 5, first-hand",
        ),
        (
            events.MemberBlacklisted(PEER, "timeout", 75.0),
            "no longer a member | timeout, retry in 1m15s, status dead",
        ),
        (events.StrikeGiven(PEER, "rejected_lines", 2), "strike given | rejected_lines, strikes 2"),
        (events.MemberForgotten(PEER), "member forgotten"),
        (events.StreamOpened(PEER, dialled=True), "stream opened | dialled"),
        (events.StreamEnded(PEER, dialled=False), "stream ended"),
        (
            events.MemberDescribed(
                PEER, "web-1", {"zone": "eu", "role": "\x1b"}, events.format_relayed_source(OTHER)
            ),
            rf"member described | name web-1, role=\x1b zone=eu, signed, through {OTHER}",
        ),
        (
            events.StateChanged(OTHER, 1, 2, 5, events.format_relayed_source(PEER)),
            f"state changed | about {OTHER}, previously 1, state 2, timestamp 5, signed, through {PEER}",
        ),
        (
            events.ClusterMismatch(PEER, "\u202e\x1b", "prod"),
            r"cluster mismatch | theirs \u202e\x1b, ours prod",
        ),
    ],
)
def test_an_event_is_one_line(event: events.Event, told: str) -> None:
    assert _trace_line(event) == told
    assert _trace_line(event).isascii()


def test_unrelated_events_are_omitted_and_local_events_need_no_address() -> None:
    own_set = events.OwnStateSet(1, 2, 5)
    for event in (
        events.HintReceived(OTHER, str(BAD), 5, 7),
        own_set,
        events.ClientRefused("10.0.0.9", "bad_hello"),
    ):
        assert not trace.event_concerns(event, PEER, OWN)
    assert _trace_line(own_set, OWN) == "own state set | previously 1, state 2, timestamp 5"
    assert _trace_line(events.OwnEntryRefuted(PEER, 9, 4, 10)).startswith(
        "own entry refuted | seen timestamp 9"
    )
    assert trace.event_concerns(events.OwnEntryRefuted(PEER, 9, 4, 10), OWN, OWN)


def _examples() -> Iterator[events.Event]:
    values: dict[Any, Any] = {Address: PEER, str: "a\x1b", int: 3, float: 1.5, bool: True, object: (2, "b")}
    values[tuple[str, ...]] = (values[str],)
    for kind in CATALOGUE.values():
        if kind.event.__module__ == events.__name__:  # watchers receive no other events
            fields = fields_of(kind.event)
            yield kind.event(
                *(None if is_optional else _value(hint, values) for _, hint, is_optional in fields)
            )


def _value(hint: Any, values: dict[Any, Any]) -> Any:
    if get_origin(hint) is dict:
        return {_value(each, values): _value(of, values) for each, of in [get_args(hint)]}
    return next(iter(choices_of(hint)), None) or values[hint]


@pytest.mark.parametrize("event", list(_examples()), ids=lambda event: type(event).__name__)
def test_json_trace_line_matches_the_log(event: events.Event) -> None:
    logged: list[bytes] = []

    class Sink:
        write = logged.append
        render_dropped = None

    EventLog(Sink(), "debug").bind(str(OWN)).emit(event)
    # The shell is a recipient, so it also gets the text of a user event or query, which the log withholds.
    expected = json.loads(logged[0])
    found = json.loads(trace.format_event_json(withhold_text(event), WALL, OWN))
    assert re.fullmatch(r"2026-11-2\dT\d\d:\d\d:\d\d\.250000Z", found.pop("ts"))
    assert expected.pop("ts")
    assert expected.pop("id")  # that of a line of the log
    assert found == expected
    assert all(" " <= shown <= "~" for shown in trace.format_event_text(event, PEER, WALL))


# The command, and the shells that follow.


def test_the_command_shows_what_is_known_and_opens_the_trace() -> None:
    result = run_command(FakeNodeApi(), f"trace {PEER}")
    assert result.lines[0].startswith(f"{PEER} is healthy")
    assert result.opens == f"trace {PEER}"
    as_json = run_command(FakeNodeApi(), f"trace {PEER} --json")
    assert (as_json.lines, as_json.opens) == ((), f"trace {PEER} --json")


def _tracing(shell: Shell, shown: list[str], *, json: bool = False) -> Greenlet:
    def trace() -> None:
        try:
            shell.trace(str(PEER), shown.append, json=json)
        except KeyboardInterrupt:
            shown.append("interrupted")

    return gevent.spawn(trace)


def test_a_local_shell_traces_until_it_is_interrupted() -> None:
    fake_node, shown = FakeNodeApi(), list[str]()
    greenlet = _tracing(LocalShell(fake_node), shown)
    wait_until(lambda: bool(fake_node.watchers))
    fake_node.emit(events.MemberForgotten(OTHER))
    fake_node.emit(events.MemberForgotten(PEER))
    wait_until(lambda: bool(shown))
    greenlet.kill(KeyboardInterrupt)
    assert [line[10:] for line in shown[:-1]] == ["member forgotten"]
    assert shown[-1] == "interrupted"
    assert not fake_node.watchers


def test_an_attached_shell_traces_until_it_is_interrupted(serve: ControlFactory) -> None:
    served, shown = serve(), list[str]()
    shell = served.connect_shell()
    greenlet = _tracing(shell, shown, json=True)
    client = next(iter(served.server._clients))
    wait_until(lambda: client.tracer is not None)
    served.server.publish(events.MemberForgotten(OTHER))
    served.server.publish(events.MemberForgotten(PEER))
    wait_until(lambda: bool(shown))
    greenlet.kill(KeyboardInterrupt)
    assert [json.loads(line)["event"] for line in shown[:-1]] == ["member_forgotten"]
    assert shown[-1] == "interrupted"
    assert client.tracer is None
    assert shell.run("state").ok


def test_quiet_trace_outlasts_the_connect_timeout(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "CONNECT_S", 0.02)
    shell = serve().connect_shell()
    gevent.sleep(0.1)  # the silence
    assert shell.run("state").ok


def test_trace_address_is_validated_and_a_new_trace_replaces_the_old(serve: ControlFactory) -> None:
    served = serve()
    client = served.connect_raw()
    refused = client.request(b'{"do":"trace","id":1,"address":"x"}\n')
    assert (refused["ok"], refused["is_misuse"]) == (False, True)
    assert refused["lines"][0].startswith("x is not an address")
    for address in (PEER, BAD):
        assert client.request(b'{"do":"trace","id":2,"address":"%s"}\n' % str(address).encode())["ok"]
    served.server.publish(events.MemberForgotten(PEER))
    served.server.publish(events.MemberForgotten(BAD))
    told = client.read()
    assert (told["is"], told["lost"], told["line"][10:]) == ("trace", 0, "member forgotten")
    assert client.request(b'{"do":"untrace","id":3}\n')["id"] == 3
    served.server.publish(events.MemberForgotten(BAD))
    assert client.run("state")["ok"]


def test_dropped_lines_are_counted() -> None:
    lines, shown = LineQueue(), list[str]()
    for number in range(600):
        lines.put(str(number))
    lines.put(None)
    lines.consume(shown.append)
    assert shown[:2] == ["1", "2"]
    assert len(shown) == 499
    again = LineQueue()
    for number in range(600):
        again.put(str(number))
    following = gevent.spawn(again.consume, shown.append)
    wait_until(lambda: shown[-1] == "(100 lines dropped)")
    again.put(None)
    following.get(timeout=60)
