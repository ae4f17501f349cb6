"""The thread that follows a node: nothing that a program does, or lacks, ends it."""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import gevent
import pytest
from gevent.event import Event as Flag

from gossip import EventsLost, MemberUpdated, NodeGone, Refused, UserEvent
from gossip.api import Answer
from gossip.client import feed as feed_module
from gossip.client import feed as link_module
from gossip.client.events import Events
from gossip.client.feed import Feed
from gossip.client.queries import Answers
from gossip.control.client import Unfit
from gossip.control.sockets import LINE_MAX_BYTES
from gossip.core.events import OwnStateSet, UserEventHeard
from gossip.core.wire.address import Address
from tests.support.control_socket import DEADLINE_S, Serve, Served, until
from tests.support.fake_node import OWN, PEER, FakeConsole


@contextmanager
def following(served: Served) -> Iterator[Feed]:
    """Give what follows a served console, once it knows the members."""
    feed = Feed(str(served.path), str(OWN), None)
    feed.start()
    try:
        until(feed.has_members.is_set)
        yield feed
    finally:
        feed.close()


def apart(function: Callable[[], Any]) -> Any:
    """Return what a function returns, or raises, in a thread: the node that it waits for is in this one."""
    done: list[Any] = []

    def call() -> None:
        try:
            done.append(function())
        except Exception as error:  # noqa: BLE001
            done.append(error)

    threading.Thread(target=call).start()
    until(lambda: bool(done))
    if isinstance(done[0], Exception):
        raise done[0]
    return done[0]


def is_fresh(served: Served, feed: Feed) -> bool:
    """Tell whether the copy still follows the node."""
    served.console.own = served.console.own._replace(state=(served.console.own.state + 1) % 10)
    served.server.tell(OwnStateSet(3, 3, 1_630_281_124))
    until(lambda: feed.replica.known.members[str(OWN)].state == served.console.own.state)
    return not feed.is_over


def test_a_node_that_is_back_at_another_address_is_still_the_own_one(serve: Serve) -> None:
    served = serve()
    with following(served) as feed:
        assert feed.replica.known.own == str(OWN)
        served.close()
        moved = FakeConsole()
        moved.own = moved.own._replace(address=Address("127.0.0.9", 5001))
        serve(moved)
        until(lambda: feed.replica.known.own == "127.0.0.9:5001")
        assert feed.replica.known.members.keys() == {"127.0.0.9:5001", str(PEER)}


def test_what_a_slow_reader_missed_is_counted() -> None:
    events = Events(2)
    told = [UserEvent(str(number), "", "") for number in range(5)]
    for event in told:
        events.put(event)
    assert [events.take(0) for _ in range(4)] == [EventsLost(3), *told[3:], None]


def test_readers_that_come_and_go_in_threads_disturb_nothing(serve: Serve) -> None:
    served = serve()
    with following(served) as feed:
        is_over = False

        def come_and_go() -> None:
            while not is_over:
                held = [Events() for _ in range(20)]
                for events in held:
                    feed.add(events)

        threads = [threading.Thread(target=come_and_go) for _ in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(200):
            served.server.tell(UserEventHeard(PEER, "tick", ""))
            gevent.sleep(0)
        is_over = True
        for thread in threads:
            thread.join()
        assert is_fresh(served, feed)


def test_a_wake_that_raises_is_logged_and_ends_nothing(
    serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    served = serve()
    with following(served) as feed:

        def wake() -> None:
            raise SystemExit("a mistake of the program")

        events = Events(wake=wake)
        feed.add(events)
        assert is_fresh(served, feed)
        assert isinstance(events.take(0), MemberUpdated)
    assert "the `wake` of events() failed" in caplog.messages


def test_a_node_is_found_again_once_there_is_a_descriptor(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    served, tries = serve(), []

    def find(*_: object) -> None:
        tries.append(1)
        raise OSError(errno.EMFILE, "Too many open files")

    with following(served) as feed:
        with monkeypatch.context() as lacking:  # `undo` would leave the folder of the socket, too
            lacking.setattr(link_module, "find", find)
            served.server.close()
            until(lambda: len(tries) > 1)
            with pytest.raises(NodeGone, match="Too many open files"):
                apart(lambda: feed.run("state"))
        assert is_fresh(serve(), feed)


def test_a_command_that_finds_the_node_ends_the_wait_for_it(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed_module, "_DIAL_EVERY_S", (600.0, 600.0))
    served = serve()
    with following(served) as feed:
        served.server.close()
        until(lambda: feed.replica.known.members[str(OWN)].health == "suspect")
        served = serve()
        assert apart(lambda: feed.run("state", "4")) == [f"{OWN} --> 4"]
        assert is_fresh(served, feed)


def test_if_it_ends_by_a_mistake_all_are_told(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    served = serve()
    died: list[object] = []
    monkeypatch.setattr(threading, "excepthook", died.append)
    with following(served) as feed:
        feed.add(events := Events())
        monkeypatch.setattr(feed.replica, "take_event", None)
        served.server.tell(UserEventHeard(PEER, "tick", ""))
        until(lambda: events.is_over)
        with pytest.raises(NodeGone, match="a mistake in gossip"):
            events.take()
        until(lambda: bool(died))


def test_commands_need_no_place_of_their_own_at_the_node(serve: Serve) -> None:
    served = serve(max_clients=1)
    with following(served) as feed:
        said = [apart(lambda: feed.run("event", "--", "done", "x  y")) for _ in range(20)]
        assert said == [["sent done to all members"]] * 20
        assert served.console.sent == [("done", "x  y", {})] * 20
        with pytest.raises(Refused, match="no such command: evnt"):
            apart(lambda: feed.run("evnt"))


def test_a_slow_command_holds_up_no_other(serve: Serve) -> None:
    served, may_end = serve(), Flag()
    served.console.answers = [Answer(PEER, "web-1", "0.5")]
    served.console.on_answer = may_end.wait
    with following(served) as feed:
        said: list[list[str]] = []
        asking = [
            threading.Thread(target=lambda: said.append(feed.run("ask", "--json", "load", is_slow=True)))
            for _ in range(2)
        ]
        for thread in asking:
            thread.start()
        until(lambda: len(served.console.sent) == 2)
        assert apart(lambda: feed.run("state", "4")) == [f"{OWN} --> 4"]
        assert not said
        may_end.set()
        until(lambda: len(said) == 2)
        assert all('"text":"0.5"' in line for (line,) in said)


def test_what_the_node_would_not_read_is_refused_and_the_rest_goes_on(serve: Serve) -> None:
    served = serve()
    with following(served) as feed:
        for text, why in (("x" * LINE_MAX_BYTES, "that is too long"), ("\udce9", "isn't valid UTF-8")):
            with pytest.raises(Refused, match=why):
                apart(lambda text=text: feed.run("event", "--", "x", text))  # type: ignore[misc]
        link = feed._link
        assert link is not None
        with pytest.raises(Unfit, match="older version than this program"):
            apart(lambda: link.begin(do="dance").wait())
        assert is_fresh(served, feed)


def test_functions_answer_what_members_ask(serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    served, answers = serve(), Answers()
    with following(served) as feed:
        for name, function in {
            "size": lambda question: len(question.text),
            "who": lambda question: question.sender,
            "nothing": lambda question: None,
            "fails": lambda question: 1 / 0,
            "long": lambda question: "\0" * LINE_MAX_BYTES,
        }.items():
            answers.add(name, function)
            apart(lambda: feed.answer(answers))

        def ask(name: str) -> tuple[str, str]:
            (reply,) = served.server.ask(str(PEER), name, "four")
            found = reply.get(timeout=DEADLINE_S)
            return found.text, found.problem

        assert [ask(name) for name in ("size", "who", "nothing")] == [("4", ""), (str(PEER), ""), ("", "")]
        assert ask("fails") == ("", "its function failed: ZeroDivisionError")
        assert "the function that answers fails failed" in caplog.messages
        assert ask("long")[1].startswith("its answer can't be sent: that is too long")
        with pytest.raises(ValueError, match="has 1 to 64 letters"):
            answers.add("two words", str)


def test_functions_answer_again_when_the_node_is_back(serve: Serve) -> None:
    first, answers = serve(), Answers()
    answers.add("load", lambda question: 1)
    with following(first) as feed:
        apart(lambda: feed.answer(answers))
        first.server.close()
        second = serve()
        until(lambda: second.server.answers("load"))
        assert second.server.ask(str(PEER), "load", "")[0].get(timeout=DEADLINE_S).text == "1"


def test_queries_beyond_the_thread_limit_are_refused(serve, monkeypatch):
    monkeypatch.setattr(feed_module, "PENDING_ANSWERS_MAX", 2)
    served, answers, may_answer = serve(), Answers(), threading.Event()
    answers.add("load", lambda question: may_answer.wait() and "done")
    with following(served) as feed:
        apart(lambda: feed.answer(answers))
        *accepted, refused = (served.server.ask(str(PEER), "load", "")[0] for _ in range(3))
        assert refused.get(timeout=DEADLINE_S).problem == "its program is busy"
        may_answer.set()
        assert [reply.get(timeout=DEADLINE_S).text for reply in accepted] == ["done", "done"]
