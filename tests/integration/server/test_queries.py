"""Queries over sockets: between real nodes, and to peers that send malformed responses."""

import json
from functools import partial
from time import time

import gevent
import pytest
from gevent import socket
from gevent.event import AsyncResult

from gossip.common.usage.selector import Selector, parse_selector
from gossip.core.user_messages import MAX_ANSWER_BYTES, READ_QUERY, RETIRE_FORGOTTEN
from gossip.core.wire.address import Address
from gossip.core.wire.read_answer import parse_read_answer
from gossip.process.wiring import forward_query_to_programs
from gossip.server.api import QueryResponse
from gossip.server.commands.registry import run_command
from gossip.server.control.protocol import QueryReply
from gossip.server.feature_set import Feature
from gossip.server.net.queries import QueryError, send_query, serve_query
from gossip.server.retire_query import handle_retire
from tests.support.crashes import CRASHES
from tests.support.daemons import StartDaemon
from tests.support.peers import ON_LOOPBACK, FakePeer, free_addresses, sends
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


@pytest.mark.parametrize(
    ("response", "found"),
    [
        (b"#answer 2\nup", b"up"),
        (b"#answer 0\n", b""),
        (b"#answer 4\n\xff\x00\n\n", b"\xff\x00\n\n"),
        (b"#answer 5\nup", QueryError("its answer was truncated")),
        (b"#none no \x1b[31mhook\n", QueryError("no \\x1b[31mhook")),
        (b"", QueryError("it closed the connection; see its log")),
        (b"#cluster red\n10.0.0.1:5001,1,1\n", QueryError("it did not receive the query in time")),
        (b"10.0.0.1:5001,1,1\n", QueryError("it did not receive the query in time")),
        (b"#answer 99999\n" + b"x" * 9000, b"x" * (MAX_ANSWER_BYTES + 1)),
        (b"#answer 9999999999\n", QueryError("it did not receive the query in time")),
        # Without a limit, reading an endless line would block the whole node.
        (b"x" * 2_000_000, QueryError("it did not receive the query in time")),
    ],
)
def test_responses_are_parsed_or_rejected(response: bytes, found: bytes | QueryError) -> None:
    with FakePeer(sends(response)) as peer:
        try:
            assert send_query(peer.address, b"#question", 20.0, None) == found
        except QueryError as none:
            assert str(none) == str(found)


def test_trickling_peer_costs_only_the_timeout() -> None:
    with FakePeer(sends(keep_open=True)) as peer, pytest.raises(QueryError, match=r"no answer within 0\.1 s"):
        send_query(peer.address, b"#question", 0.1, None)
    drip = [b"x", 0.0002] * 9000
    with FakePeer(sends(b"#answer 9000\n", *drip)) as peer, pytest.raises(QueryError, match=r"within 0\.1 s"):
        send_query(peer.address, b"#question", 0.1, None)
    with pytest.raises(QueryError, match="no answer: Connection refused"):
        send_query(peer.address, b"#question", 1.0, None)


def test_handler_is_killed_when_its_client_disconnects() -> None:
    ours, theirs = socket.socketpair()
    searching = gevent.spawn(serve_query, ours, lambda: gevent.sleep(600), 1.0)
    gevent.sleep(0)
    theirs.close()
    with gevent.Timeout(60):
        searching.get()


def test_all_members_with_some_tags_are_asked_at_once(start: StartDaemon) -> None:
    first, second, third = free_addresses(3)
    nodes = [start(first), start(second, first), start(third, first)]
    wait_until(lambda: all(len(node.states()) == 3 for node in nodes), "three members")
    for node in nodes:
        node.daemon.register(
            Feature(answer_query=lambda sender, name, text: f"{sender} {name} {text}".encode())
        )
    nodes[2].daemon.register(Feature(answer_query=lambda *_: b"x" * 2 * MAX_ANSWER_BYTES))
    answers: list[QueryResponse] = []
    nodes[0].daemon.ask("uptime", "now", Selector(), 20.0, answers.append)
    found = {answer.member: (answer.text, answer.problem) for answer in answers}
    response = f"{first} uptime now"
    assert found == {first: (response, ""), second: (response, ""), third: ("x" * MAX_ANSWER_BYTES, "")}
    answers.clear()
    nodes[0].daemon.ask("uptime", "now", parse_selector(["role=w*"]), 20.0, answers.append)
    assert answers == []
    nodes[0].daemon.ask("uptime", "now", Selector(), 20.0, answers.append, second)
    assert [answer.member for answer in answers] == [second]
    with pytest.raises(ValueError, match="a name has"):
        nodes[0].daemon.ask("two words", "", Selector(), 20.0, answers.append)


def ask_built_in(node, peer, name, text):
    answers = []
    node.daemon.ask(name, text, Selector(), 20.0, answers.append, peer.address)
    return answers[0]


def test_a_member_can_only_read_whatever_it_sends(start):
    first, second = free_addresses(2)
    asking, answering = start(first), start(second, first)
    wait_until(lambda: len(asking.states()) == len(answering.states()) == 2, "two members")
    answering.daemon.config.change("hooks.accept_from=127.0.0.1")
    answering.daemon.register(Feature(answer_query=lambda *_: pytest.fail("a hook ran")))

    for text in (
        '["drain"]',
        '["pull", "127.0.0.1:1"]',
        '["status", "--on=*"]',
        '["status; stop"]',
        "[]",
        "7",
    ):
        answer = parse_read_answer(ask_built_in(asking, answering, READ_QUERY, text).text)
        assert answer.problem and not answer.lines, text
    assert "does not know" in ask_built_in(asking, answering, "gossipd:future", "").problem
    assert answering.daemon.members()[0].drained is None
    assert {each["reason"] for each in answering.log.named("read_refused")} == {"bad_command"}


def test_reads_in_a_loop_meet_their_own_rate_limit(start):
    first, second = free_addresses(2)
    asking, answering = start(first), start(second, first)
    wait_until(lambda: len(asking.states()) == len(answering.states()) == 2, "two members")
    answering.daemon.config.change("hooks.accept_from=127.0.0.1")
    answering.daemon.register(Feature(answer_query=lambda *_: b"up"))

    results = [run_command(asking.daemon, f"status --brief --on {second}") for _ in range(101)]

    assert [result.ok for result in results] == [True] * 100 + [False]
    assert "rate limit" in results[-1].lines[0]
    assert ask_built_in(asking, answering, "uptime", "").text == "up"


def test_a_full_history_fits_into_an_answer(start):
    first, second = free_addresses(2)
    asking, answering = start(first), start(second, first)
    wait_until(lambda: len(asking.states()) == len(answering.states()) == 2, "two members")
    answering.daemon.config.change("hooks.accept_from=127.0.0.1")
    for port in range(1, 600):
        answering.daemon.history.append("event", Address("10.0.0.1", port), time(), "\u65e5" * 200)

    (line,) = run_command(asking.daemon, f"history --json --on {second}").lines

    assert json.loads(line)["result"] == json.loads(run_command(answering.daemon, "history --json").lines[0])
    assert len(line) > 50 * MAX_ANSWER_BYTES


class Programs:
    """A fake control socket whose programs give these replies to each query named `load`."""

    def __init__(self, *replies: QueryReply) -> None:
        self.replies = replies
        self.asked: list[str] = []

    def handles_query(self, name: str) -> bool:
        return name == "load"

    def forward_query(self, sender: str, name: str, text: str) -> list[AsyncResult[QueryReply]]:
        self.asked.append(f"{sender} {name} {text}")
        results = [AsyncResult() for _ in self.replies]
        for result, reply in zip(results, self.replies, strict=True):
            result.set(reply)
        return results


@pytest.mark.parametrize(
    ("replies", "response"),
    [
        ((QueryReply(1, "0.5"),), ("0.5", "")),
        ((QueryReply(1, problem="it failed"), QueryReply(1, "0.7")), ("0.7", "")),
        ((QueryReply(1, problem="it failed"),), ("", "it failed")),
        ((QueryReply(1, "é" * MAX_ANSWER_BYTES),), ("", "its answer is 16384 bytes; the limit is 8192")),
    ],
)
def test_programs_answer_permitted_senders_and_hooks_answer_other_queries(
    start: StartDaemon, replies: tuple[QueryReply, ...], response: tuple[str, str]
) -> None:
    asker, open_one, closed_one = free_addresses(3)
    nodes = [start(asker), start(open_one, asker), start(closed_one, asker)]
    nodes[1].daemon.config.change('hooks.accept_from=["127.0.0.0/8"]')
    wait_until(lambda: all(len(node.states()) == 3 for node in nodes), "three members")
    programs = [Programs(*replies) for _ in nodes]
    for node, program in zip(nodes, programs, strict=True):
        node.daemon.register(Feature(answer_query=lambda sender, name, text: b"a hook"))
        forward = partial(forward_query_to_programs, node.daemon, program)
        node.daemon.register(Feature(answer_query=forward))
    answers: list[QueryResponse] = []
    nodes[0].daemon.ask("load", "now", Selector(), 20.0, answers.append)
    found = {answer.member: (answer.text, answer.problem) for answer in answers}
    assert found == {
        asker: response,
        open_one: response,
        closed_one: ("", f"it accepts nothing from {asker}"),
    }
    assert [program.asked for program in programs] == [[f"{asker} load now"], [f"{asker} load now"], []]
    answers.clear()
    nodes[0].daemon.ask("uptime", "", Selector(), 20.0, answers.append)
    assert [answer.text for answer in answers] == ["a hook"] * 3


def test_retire_removes_the_tombstone_on_nodes_that_trust_the_sender(start: StartDaemon) -> None:
    asker, obeys, refuses, gone = free_addresses(4)
    nodes = [start(asker), start(obeys, asker), start(refuses, asker)]
    dead = start(gone, asker)
    nodes[1].daemon.config.change('hooks.accept_from=["127.0.0.0/8"]')
    wait_until(lambda: all(len(node.states()) == 4 for node in (*nodes, dead)), "four members")
    assert run_command(nodes[0].daemon, f"retire {gone}").lines == (f"{gone} is still alive: stop it first",)
    assert run_command(nodes[0].daemon, "retire 127.0.0.99:9").lines == ("no node knows 127.0.0.99:9",)
    dead.vanish()
    wait_until(lambda: all(gone in node.blacklisted() for node in nodes), "its death")
    found = run_command(nodes[0].daemon, f"retire {gone}")
    why = f"still lists it: without a common secret, hooks.accept_from there must have {asker.host}"
    assert found.lines == (f"2 of 3 nodes forgot {gone}", f"{refuses}: {why}")
    assert [gone in node.blacklisted() for node in nodes] == [False, False, True]
    assert handle_retire(nodes[2].daemon, asker, str(gone), has_secret=True) == RETIRE_FORGOTTEN.encode()
    assert gone not in nodes[2].blacklisted()


def test_retire_with_a_pattern_removes_several_tombstones_everywhere(start: StartDaemon) -> None:
    asker, other, *gone = free_addresses(4)
    nodes = [start(asker), start(other, asker)]
    departing = [start(address, asker) for address in gone]
    nodes[1].daemon.config.change('hooks.accept_from=["127.0.0.0/8"]')
    wait_until(lambda: all(len(node.states()) == 4 for node in (*nodes, *departing)), "four members")
    for node in departing:
        node.vanish()
    wait_until(lambda: all(set(node.blacklisted()) == set(gone) for node in nodes), "their deaths")
    lines = run_command(nodes[0].daemon, "retire 127.*").lines
    assert lines == ("2 of 2 nodes forgot 2 hosts", "skipped 2 hosts that are alive, misbehaving or blocked")
    assert not any(node.blacklisted() for node in nodes)


def test_retire_tells_the_hosts_at_one_address_apart(start: StartDaemon) -> None:
    asker, other, shared = free_addresses(3)
    nodes = [start(asker, cluster="shop"), start(other, asker, cluster="shop")]
    nodes[1].daemon.config.change('hooks.accept_from=["127.0.0.0/8"]')
    for name in ("db 1", "db-2", "db-3", "web"):
        holder = start(shared, asker, cluster="shop", name=name)
        wait_until(
            lambda name=name: all(name in {row.name for row in each.daemon.members()} for each in nodes), name
        )
        if name != "web":
            holder.vanish()

    def former_names() -> list[list[str | None]]:
        return [[row.name for row in each.daemon.blacklist()] for each in nodes]

    daemon = nodes[0].daemon
    assert run_command(daemon, "explain db-2").lines[0].startswith(f"db-2 ({shared}) has been dead")
    assert "another host has its address" in run_command(daemon, "block db-2").lines[0]
    assert not run_command(daemon, "retire web").ok
    assert run_command(daemon, "retire 'db 1'").lines == (f"2 of 2 nodes forgot db 1 ({shared})",)
    assert former_names() == [["db-2", "db-3"]] * 2
    assert run_command(daemon, f"retire {shared}").lines == ("2 of 2 nodes forgot 2 hosts",)
    assert former_names() == [[], []]
    assert all(shared in each.states() for each in nodes)


def test_a_client_that_disconnects_before_the_answer_is_no_crash(start: StartDaemon) -> None:
    def send_to_client(response):
        raise BrokenPipeError

    with pytest.raises(BrokenPipeError):
        start(*free_addresses(1)).daemon.ask("load", "", Selector(), 20.0, send_to_client)
    assert not CRASHES
