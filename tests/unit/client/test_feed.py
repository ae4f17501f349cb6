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
from gossip.api import QueryResponse
from gossip.client import feed as feed_module
from gossip.client import feed as link_module
from gossip.client.events import Events
from gossip.client.feed import Feed
from gossip.client.queries import QueryHandlers
from gossip.control.client import InvalidRequestError
from gossip.control.sockets import LINE_MAX_BYTES
from gossip.core.events import OwnStateSet, UserEventReceived
from gossip.core.wire.address import Address
from tests.support.control_socket import DEADLINE_S, ControlFactory, ControlFixture, until
from tests.support.fake_node import OWN, PEER, FakeNodeApi


@contextmanager
def following(served: ControlFixture) -> Iterator[Feed]:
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


def is_fresh(served: ControlFixture, feed: Feed) -> bool:
    """Tell whether the copy still follows the node."""
    served.console.own = served.console.own._replace(state=(served.console.own.state + 1) % 10)
    served.server.publish(OwnStateSet(3, 3, 1_630_281_124))
    until(lambda: feed.replica.snapshot.members[str(OWN)].state == served.console.own.state)
    return not feed.is_closed


def test_a_node_that_is_back_at_another_address_is_still_the_own_one(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        assert feed.replica.snapshot.own_address == str(OWN)
        served.close()
        moved = FakeNodeApi()
        moved.own = moved.own._replace(address=Address("127.0.0.9", 5001))
        serve(moved)
        until(lambda: feed.replica.snapshot.own_address == "127.0.0.9:5001")
        assert feed.replica.snapshot.members.keys() == {"127.0.0.9:5001", str(PEER)}


def test_what_a_slow_reader_missed_is_counted() -> None:
    events = Events(2)
    told = [UserEvent(str(number), "", "") for number in range(5)]
    for event in told:
        events.put(event)
    assert [events.take(0) for _ in range(4)] == [EventsLost(3), *told[3:], None]


def test_readers_that_come_and_go_in_threads_disturb_nothing(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        is_over = False

        def come_and_go() -> None:
            while not is_over:
                held = [Events() for _ in range(20)]
                for events in held:
                    feed.subscribe(events)

        threads = [threading.Thread(target=come_and_go) for _ in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(200):
            served.server.publish(UserEventReceived(PEER, "tick", ""))
            gevent.sleep(0)
        is_over = True
        for thread in threads:
            thread.join()
        assert is_fresh(served, feed)


def test_a_wake_that_raises_is_logged_and_ends_nothing(
    serve: ControlFactory, caplog: pytest.LogCaptureFixture
) -> None:
    served = serve()
    with following(served) as feed:

        def wake() -> None:
            raise SystemExit("a mistake of the program")

        events = Events(wake=wake)
        feed.subscribe(events)
        assert is_fresh(served, feed)
        assert isinstance(events.take(0), MemberUpdated)
    assert "the `wake` of events() failed" in caplog.messages


def test_a_node_is_found_again_once_there_is_a_descriptor(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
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
                apart(lambda: feed.run_command("state"))
        assert is_fresh(serve(), feed)


def test_a_command_that_finds_the_node_ends_the_wait_for_it(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed_module, "_RECONNECT_BACKOFF_S", (600.0, 600.0))
    served = serve()
    with following(served) as feed:
        served.server.close()
        until(lambda: feed.replica.snapshot.members[str(OWN)].health == "suspect")
        served = serve()
        assert apart(lambda: feed.run_command("state", "4")) == [f"{OWN} --> 4"]
        assert is_fresh(served, feed)


def test_if_it_ends_by_a_mistake_all_are_told(serve: ControlFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    served = serve()
    died: list[object] = []
    monkeypatch.setattr(threading, "excepthook", died.append)
    with following(served) as feed:
        feed.subscribe(events := Events())
        monkeypatch.setattr(feed.replica, "apply_event", None)
        served.server.publish(UserEventReceived(PEER, "tick", ""))
        until(lambda: events.is_over)
        with pytest.raises(NodeGone, match="a mistake in gossip"):
            events.take()
        until(lambda: bool(died))


def test_commands_need_no_place_of_their_own_at_the_node(serve: ControlFactory) -> None:
    served = serve(max_clients=1)
    with following(served) as feed:
        said = [apart(lambda: feed.run_command("event", "--", "done", "x  y")) for _ in range(20)]
        assert said == [["sent done to all members"]] * 20
        assert served.console.sent == [("done", "x  y", {})] * 20
        with pytest.raises(Refused, match="no such command: evnt"):
            apart(lambda: feed.run_command("evnt"))


def test_a_slow_command_holds_up_no_other(serve: ControlFactory) -> None:
    served, may_end = serve(), Flag()
    served.console.answers = [QueryResponse(PEER, "web-1", "0.5")]
    served.console.on_answer = may_end.wait
    with following(served) as feed:
        said: list[list[str]] = []
        asking = [
            threading.Thread(
                target=lambda: said.append(feed.run_command("ask", "--json", "load", is_slow=True))
            )
            for _ in range(2)
        ]
        for thread in asking:
            thread.start()
        until(lambda: len(served.console.sent) == 2)
        assert apart(lambda: feed.run_command("state", "4")) == [f"{OWN} --> 4"]
        assert not said
        may_end.set()
        until(lambda: len(said) == 2)
        assert all('"text":"0.5"' in line for (line,) in said)


def test_what_the_node_would_not_read_is_refused_and_the_rest_goes_on(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        for text, why in (("x" * LINE_MAX_BYTES, "that is too long"), ("\udce9", "isn't valid UTF-8")):
            with pytest.raises(Refused, match=why):
                apart(lambda text=text: feed.run_command("event", "--", "x", text))  # type: ignore[misc]
        link = feed._link
        assert link is not None
        with pytest.raises(InvalidRequestError, match="older version than this program"):
            apart(lambda: link.start_request(do="dance").wait())
        assert is_fresh(served, feed)


def test_functions_answer_what_members_ask(serve: ControlFactory, caplog: pytest.LogCaptureFixture) -> None:
    served, answers = serve(), QueryHandlers()
    with following(served) as feed:
        for name, function in {
            "size": lambda question: len(question.text),
            "who": lambda question: question.sender,
            "nothing": lambda question: None,
            "fails": lambda question: 1 / 0,
            "long": lambda question: "\0" * LINE_MAX_BYTES,
        }.items():
            answers.add(name, function)
            apart(lambda: feed.register_handlers(answers))

        def ask(name: str) -> tuple[str, str]:
            (reply,) = served.server.forward_query(str(PEER), name, "four")
            found = reply.get(timeout=DEADLINE_S)
            return found.text, found.problem

        assert [ask(name) for name in ("size", "who", "nothing")] == [("4", ""), (str(PEER), ""), ("", "")]
        assert ask("fails") == ("", "its function failed: ZeroDivisionError")
        assert "the function that answers fails failed" in caplog.messages
        assert ask("long")[1].startswith("its answer can't be sent: that is too long")
        with pytest.raises(ValueError, match="has 1 to 64 letters"):
            answers.add("two words", str)


def test_functions_answer_again_when_the_node_is_back(serve: ControlFactory) -> None:
    first, answers = serve(), QueryHandlers()
    answers.add("load", lambda question: 1)
    with following(first) as feed:
        apart(lambda: feed.register_handlers(answers))
        first.server.close()
        second = serve()
        until(lambda: second.server.handles_query("load"))
        assert second.server.forward_query(str(PEER), "load", "")[0].get(timeout=DEADLINE_S).text == "1"


def test_queries_beyond_the_thread_limit_are_refused(serve, monkeypatch):
    monkeypatch.setattr(feed_module, "PENDING_ANSWERS_MAX", 2)
    served, answers, may_answer = serve(), QueryHandlers(), threading.Event()
    answers.add("load", lambda question: may_answer.wait() and "done")
    with following(served) as feed:
        apart(lambda: feed.register_handlers(answers))
        *accepted, refused = (served.server.ask(str(PEER), "load", "")[0] for _ in range(3))
        assert refused.get(timeout=DEADLINE_S).problem == "its program is busy"
        may_answer.set()
        assert [reply.get(timeout=DEADLINE_S).text for reply in accepted] == ["done", "done"]
