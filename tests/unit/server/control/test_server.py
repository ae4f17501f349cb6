"""Test the control server: its responses, and its isolation from slow or malformed clients."""

import json
import os
from contextlib import closing, suppress
from typing import Any

import gevent
import gevent.event
import msgspec
import pytest
from gevent import Timeout, socket

from gossip.common.control.sockets import SocketError, connect
from gossip.core.events import (
    MemberForgotten,
    PullFinished,
    RequestPurpose,
    SettingChanged,
    StateChanged,
    StrikeGiven,
)
from gossip.core.wire.address import Address
from gossip.core.wire.reply import ReplyEnd
from gossip.features.shell.remote import GeventControlClient, RemoteShell
from gossip.server.commands import as_json
from gossip.server.control import protocol, server
from tests.support.control_socket import (
    DEADLINE_S,
    ControlFactory,
    RawControlClient,
    to_gevent_socket,
)
from tests.support.crashes import CRASHES
from tests.support.fake_node import OWN, PEER, FakeNodeApi
from tests.support.polling import wait_until
from tests.support.processes import ROOT

FORGOTTEN = Address("10.9.9.9", 5001)

# Responses.


def test_documented_session(serve: ControlFactory) -> None:
    client = serve().connect_raw()
    own = {"pid": os.getpid(), "folder": os.getcwd(), "name": "", "keeps_history": True}
    own |= {"cluster": "", "secrets": [], "data_dir": "", "launch": client.hello["launch"]}
    own |= {"takes_sudo_user": True}
    assert client.hello == {
        "is": "hello",
        "node": str(OWN),
        "version": 1,
        "takes_reports": True,
        "is_program": False,
        **own,
    }
    outcome: dict[str, Any] = {"is": "outcome", "id": 1, "ok": True, "stop": False, "is_misuse": False}
    outcome |= {"opens": "", "kinds": {}}
    assert client.run("state 7") == {**outcome, "lines": [f"{OWN} --> 7"]}
    assert client.run("tabel")["is_misuse"] is True
    assert client.run("members")["kinds"] == {"0": "header", "1": "own"}
    assert client.run("members --json")["kinds"] == {"0": "data"}
    assert client.request(b'{"do":"complete","id":7,"text":"join 12"}\n') == {
        "is": "offers",
        "id": 7,
        "offers": [
            {"text": "127.0.0.1:5009", "meaning": "dead: refused, 1m05s ago", "replaces": 2},
            {"text": str(PEER), "meaning": "member, state 1, answered 3s ago", "replaces": 2},
        ],
    }
    assert client.run("quit") == {
        **outcome,
        "lines": [f"{OWN} keeps running; use stop to shut it down"],
        "stop": True,
    }
    assert client.read() is None


def test_a_very_long_line_arrives_whole(serve: ControlFactory) -> None:
    fake_node = FakeNodeApi()
    fake_node.others *= 1000
    (line,) = serve(fake_node).connect_raw().run("members --json")["lines"]
    assert len(line) > 100_000 and line == as_json.encode_members(fake_node.members())


def test_word_list_may_contain_spaces_and_option_like_words(serve: ControlFactory) -> None:
    served = serve()
    client = served.connect_raw()
    words = ["event", "--tag=role=the  db", "--", "deploy", "--tag  x\n y"]
    assert client.request(b'{"do":"run","id":1,"line":["tags","role=the  db"]}\n')["ok"]
    assert client.request(json.dumps({"do": "run", "id": 2, "line": words}).encode() + b"\n")["ok"]
    fake_node = served.console
    assert fake_node.sent == [("deploy", "--tag  x\n y", {"role": "the  db"})]
    assert fake_node.own_tags == {"role": "the  db"}


def test_json_follower_receives_log_events_with_the_member_view(serve: ControlFactory) -> None:
    served = serve()
    client = served.connect_raw()
    assert client.request(b'{"do":"follow","id":1,"json":true}\n')["ok"]
    pull = PullFinished(PEER, RequestPurpose.ROUND, 1.0, 9, 1, 0, {}, ReplyEnd.CLOSED)
    for event in (pull, StateChanged(PEER, 0, 1, 1_630_281_124, "first-hand"), MemberForgotten(FORGOTTEN)):
        served.server.publish(event)
    changed, forgotten = client.read(), client.read()
    output = {"event": "state_changed", "member": str(PEER), "previous": 0, "state": 1}
    assert output.items() <= changed["event"].items()
    assert (changed["member"]["address"], changed["member"]["status"]) == (str(PEER), "ok")
    assert (forgotten["member"]["address"], forgotten["member"]["status"]) == (str(FORGOTTEN), "unknown")


def test_client_receives_the_queries_it_registered_for(serve: ControlFactory) -> None:
    served = serve()
    client, other = served.connect_raw(), served.connect_raw()
    assert client.request(b'{"do":"answer","id":1,"name":"load"}\n')["ok"]
    assert other.request(b'{"do":"answer","id":1,"name":"disk"}\n')["ok"]
    assert (served.server.handles_query("load"), served.server.handles_query("uptime")) == (True, False)
    replies = [served.server.forward_query(str(PEER), "load", text)[0] for text in ("now", "then", "later")]
    asked = [client.read() for _ in replies]
    assert asked[0] == {"is": "question", "id": 1, "name": "load", "text": "now", "sender": str(PEER)}
    client.sock.sendall(b'{"do":"reply","id":2,"text":"0.5"}\n{"do":"reply","id":7}\n')
    assert replies[1].get(timeout=DEADLINE_S).text == "0.5"
    assert client.run("?")["ok"]
    client.close()
    assert replies[2].get(timeout=DEADLINE_S).problem == "its program has ended"
    wait_until(lambda: not served.server.handles_query("load"))


@pytest.mark.parametrize("json", ["true", "false"])
def test_lost_count_is_reported_even_if_no_event_follows(serve: ControlFactory, json: str) -> None:
    served = serve()
    client = served.connect_raw()
    assert client.request(f'{{"do":"follow","id":1,"json":{json}}}\n'.encode())["ok"]
    received = 300  # more than the send queue holds
    for _ in range(received):
        served.server.publish(StateChanged(PEER, 0, 1, 1_630_281_124, "first-hand"))
    came = 0
    while not (answer := client.read())["lost"]:
        came += 1
    assert answer["lost"] == received - came
    assert not answer.get("line") and not answer.get("event")


@pytest.mark.parametrize("line", ["quit", "exit", "detach"])
def test_leaving_an_attached_shell_keeps_the_node_running(serve: ControlFactory, line: str) -> None:
    served = serve()
    assert served.connect_raw().run(line)["lines"] == [f"{OWN} keeps running; use stop to shut it down"]
    assert served.connect_raw().run("state")["ok"]


def test_pipelined_and_fragmented_requests_are_answered_in_order(serve: ControlFactory) -> None:
    client = serve().connect_raw()
    many = b"".join(b'{"do":"run","id":%d,"line":"?"}\n' % number for number in range(50))
    for piece in (many[:7], many[7:1000], many[1000:]):
        client.sock.sendall(piece)
        gevent.sleep(0)
    assert [client.read()["id"] for _ in range(50)] == list(range(50))


@pytest.mark.parametrize(
    "raw",
    [
        b"GET / HTTP/1.0\r\n",
        b"\xff\xfe\x00\x1b[2J\n",
        b"{}\n",
        b"[" * 10_000 + b"\n",
        b'{"do":"run","id":"x","line":"?"}\n',
        b'{"do":"run","id":1}\n',
        b'{"do":"run","id":1,"line":"?","more":1}\n',
        b'{"do":"format","id":1}\n',
        b'{"do":"run","id":1,"line":"\\ud800"}\n',
    ],
)
def test_malformed_line_gets_an_error_and_the_connection_stays_open(
    serve: ControlFactory, raw: bytes
) -> None:
    client = serve().connect_raw()
    answer = client.request(raw)
    if "problem" in answer:
        assert answer["problem"].startswith("expected a request, such as {")
        assert answer["problem"].isprintable()
    else:
        assert not answer["ok"]
    assert client.run("?")["ok"]


def test_repeated_malformed_lines_disconnect_the_client(serve: ControlFactory) -> None:
    served = serve()
    client = served.connect_raw()
    client.sock.sendall(b"x\n" * 1000)
    problems = [answer for answer in iter(client.read, None) if answer["is"] == "problem"]
    assert len(problems) == 20
    with suppress(ConnectionError):
        endless = served.connect_raw()
        endless.sock.sendall(b"y" * 100_000)
    assert endless.read()["problem"] == "a line is longer than 32768 bytes"
    assert endless.read() is None
    assert served.connect_raw().run("?")["ok"]


def test_client_over_the_limit_is_refused_with_a_reason(serve: ControlFactory) -> None:
    served = serve(max_clients=2)
    first, _ = served.connect_raw(), served.connect_raw()
    problem = "too many clients: control.max_clients is 2"
    assert served.connect_raw().hello == {"is": "problem", "problem": problem}
    with pytest.raises(SocketError, match=problem), closing(to_gevent_socket(connect(served.path))) as sock:
        GeventControlClient(sock, may_use_reserve=False)
    first.close()
    wait_until(lambda: served.connect_raw().hello["is"] == "hello")


# Slow and stalled clients.


def test_stalled_follower_loses_notices_and_delays_no_other_client(serve: ControlFactory) -> None:
    served = serve(timeout_s=600.0)
    stuck, other = served.connect_raw(), served.connect_shell()
    assert stuck.request(b'{"do":"follow","id":1}\n')["ok"]
    notices: list[str] = []
    other.follow(lambda line, at=None: notices.append(line))
    for number in range(3000):
        served.server.publish(_news(number))
        if number % 50 == 0:
            with Timeout(DEADLINE_S):  # before the stalled client times out
                assert other.run("state").ok  # and so the other one has read
    wait_until(lambda: len(notices) == 3000)
    got: list[Any] = []
    reader = gevent.spawn(_collect, stuck, got)
    sent = 3000

    def has_loss_report() -> bool:
        nonlocal sent
        served.server.publish(_news(sent))
        sent += 1
        return any(answer["lost"] for answer in got)

    wait_until(has_loss_report)
    served.server.close()
    reader.get()
    assert sum(bool(answer["line"]) + answer["lost"] for answer in got) == sent


def _news(number: int) -> StrikeGiven:
    return StrikeGiven(PEER, "rejected_lines" * 10, number)


def _collect(client: RawControlClient, got: list[Any]) -> None:
    for answer in iter(client.read, None):
        got.append(answer)


def test_client_that_does_not_read_responses_is_disconnected(serve: ControlFactory) -> None:
    served = serve(timeout_s=0.1, max_clients=1)
    greedy = served.connect_raw()

    def ask_on() -> None:
        with suppress(OSError):
            while True:
                greedy.sock.sendall(b'{"do":"run","id":1,"line":"help --json"}\n')

    asker = gevent.spawn(ask_on)
    asker.join(DEADLINE_S)
    assert asker.ready()
    wait_until(lambda: served.connect_raw().hello["is"] == "hello")


def test_unread_responses_do_not_accumulate(serve: ControlFactory) -> None:
    fake_node = FakeNodeApi()
    fake_node.others *= 5000  # their overview exceeds the socket buffer
    pictures = 0

    def convergence() -> None:
        nonlocal pictures
        pictures += 1

    fake_node.convergence = convergence
    served = serve(fake_node, timeout_s=0.5)
    greedy = served.connect_raw()
    greedy.sock.sendall(b'{"do":"look","id":1}\n' * 100)
    wait_until(lambda: served.server._clients == set())  # dropped, because it doesn't read
    assert pictures < 5


def test_client_that_disconnects_with_pending_requests_frees_its_slot(serve: ControlFactory) -> None:
    fake_node = FakeNodeApi()
    fake_node.others *= 5000
    served = serve(fake_node, timeout_s=600.0)
    greedy = served.connect_raw()
    greedy.sock.sendall(b'{"do":"look","id":1}\n' * 400)
    wait_until(lambda: bool(greedy.sock.recv(1)))
    greedy.close()
    wait_until(lambda: served.server._clients == set())


def test_idle_client_is_disconnected(serve: ControlFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    served = serve()
    follower = served.connect_raw()
    assert follower.request(b'{"do":"follow","id":1}\n')["ok"]
    monkeypatch.setattr(server, "_IDLE_S", 0.05)
    assert served.connect_raw().read() is None
    assert follower.run("?")["ok"]


def test_blocking_command_delays_only_its_own_client(serve: ControlFactory) -> None:
    fake_node = FakeNodeApi()
    may_end = gevent.event.Event()
    fake_node.on_join = lambda address: may_end.wait()
    served = serve(fake_node)
    waiting, other = served.connect_shell(), served.connect_shell()
    joining = gevent.spawn(waiting.run, "join 10.0.0.2:7000")
    gevent.sleep(0)
    assert other.run("state 5").lines == (f"{OWN} --> 5",)
    assert other.complete("mem")[0].text == "members"
    assert not joining.ready()
    may_end.set()
    assert not joining.get().ok


def test_abandoned_join_does_not_delay_the_next_command(serve: ControlFactory) -> None:
    fake_node, called = FakeNodeApi(), list[Address]()
    fake_node.on_join = lambda address: called.append(address) or gevent.sleep(600)
    shell = serve(fake_node).connect_shell()
    joining = gevent.spawn(shell.run, "join 10.0.0.2:7000", print)
    wait_until(lambda: bool(called))
    joining.kill()
    assert shell.run("state 5").lines == (f"{OWN} --> 5",)


def test_crash_in_a_command_is_reported_and_ends_only_that_connection(serve: ControlFactory) -> None:
    fake_node = FakeNodeApi()
    served = serve(fake_node)
    fake_node.on_join = _crash
    assert served.connect_shell().run("join 10.0.0.2:7000").lines == (f"no response: {OWN} is disconnected",)
    wait_until(lambda: bool(CRASHES))
    assert isinstance(CRASHES.pop(), ValueError)
    assert served.connect_shell().run("state").ok


def _crash(address: Address) -> None:
    raise ValueError("a bug of ours, and no fault of the client's")


def test_unknown_message_type_is_skipped() -> None:
    ours, theirs = socket.socketpair()
    with closing(theirs):
        theirs.sendall(protocol.encode_message(protocol.Hello(str(OWN), 1)) + b'{"is":"song","id":1}\n')
        theirs.sendall(protocol.encode_message(protocol.ResultMessage(1, True, ("done",))))
        with Timeout(DEADLINE_S), closing(RemoteShell(GeventControlClient(ours))) as shell:
            assert shell.run("?").lines == ("done",)


# Shutdown.


def test_stop_closes_the_connection_only_once_the_node_is_down(
    serve: ControlFactory,
) -> None:
    fake_node = FakeNodeApi()
    served = serve(fake_node)
    first, second = served.connect_shell(), served.connect_shell()
    outcome = first.run("stop")
    assert (outcome.ok, outcome.stop, outcome.lines) == (True, True, (f"{OWN} is shutting down",))
    assert fake_node.is_stopped
    assert second.run("state 7").lines == (f"{OWN} is stopping",)
    assert fake_node.own.state == 3
    gone = f"no response: {OWN} is disconnected"
    assert not first._client.disconnected.is_set()
    served.server.close()
    for shell in (first, second):
        assert shell.run("state").lines == (gone,)
    assert not served.path.exists()


def test_close_does_not_remove_another_nodes_socket(serve: ControlFactory) -> None:
    served = serve()
    served.path.unlink()
    other = serve()
    served.server.close()
    assert other.path.exists()
    assert other.connect_raw().run("?")["ok"]


# Message encoding.


def test_documented_examples_round_trip() -> None:
    shown = (ROOT / "docs" / "CONTROL.md").read_text("utf-8")
    lines = [line.strip()[2:] for line in shown.splitlines() if line.strip()[:2] in ("> ", "< ")]
    assert lines
    for line in lines:
        is_request = '"do"' in line
        read = protocol.parse_request(line.encode()) if is_request else _answer(line)
        assert json.loads(protocol.encode_message(read)) == json.loads(line)


def _answer(line: str | bytes) -> protocol.ServerMessage:
    return msgspec.json.decode(line, type=protocol.ServerMessage)


def test_unencodable_characters_are_replaced() -> None:
    sent = protocol.encode_message(protocol.ResultMessage(1, True, ("a\ud800b",)))
    assert _answer(sent) == protocol.ResultMessage(1, True, ("a?b",))


def test_a_shell_learns_the_nodes_new_name(serve: ControlFactory) -> None:
    served = serve()
    client = served.connect_raw()
    assert client.request(b'{"do":"follow","id":1}\n')["ok"]
    served.console.own_name = "web-2"
    served.server.publish(SettingChanged("node.name", "web-1", "web-2"))
    assert client.read()["is"] == "news"
    assert (client.read()["name"], client.run("quit")["lines"]) == (
        "web-2",
        ["web-2 keeps running; use stop to shut it down"],
    )


@pytest.mark.parametrize(
    "line", ["ask uptime", "ask -- grep --to", "retire 10.9.9.9:5001", "event deploy", "disagree"]
)
def test_an_incomplete_member_list_is_an_error(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    served = serve()
    monkeypatch.setattr(server, "_JOIN_WAIT_S", 0.0, raising=False)
    monkeypatch.setattr(served.readiness, "why_incomplete", lambda: "it is joining")
    result = served.connect_raw().run(line)
    assert not result["ok"] and "is incomplete: it is joining" in result["lines"][0]
    assert served.console.sent == []
