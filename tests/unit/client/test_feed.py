"""The feed's thread survives faulty callbacks, resource exhaustion and restarts of the node."""

import errno
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Any

import gevent
import pytest
from gevent.event import Event as Flag
from msgspec import to_builtins

from gossip import Cluster, EventsLost, MemberUpdated, NodeGone, Refused, UserEvent
from gossip.client import connection
from gossip.client import feed as feed_module
from gossip.client.event_queue import Events
from gossip.client.feed import Feed
from gossip.client.queries import QueryHandlers
from gossip.client.session import NodeSession
from gossip.common.control.client import InvalidRequestError
from gossip.common.control.sockets import LINE_MAX_BYTES
from gossip.core.events import OwnStateSet, UserEventReceived
from gossip.core.wire.address import Address
from gossip.server.api import QueryResponse
from gossip.server.control import server
from tests.support.control_socket import DEADLINE_S, ControlFactory, ControlFixture
from tests.support.fake_node import OWN, PEER, FakeNodeApi
from tests.support.polling import wait_until


@contextmanager
def following(served: ControlFixture) -> Iterator[Feed]:
    """Yield a Feed that follows a served fake node and has received its members."""
    feed = Feed(str(served.path), str(OWN), None)
    feed.start()
    try:
        wait_until(feed.has_members.is_set)
        yield feed
    finally:
        feed.close()


def call_in_thread(function: Callable[[], Any]) -> Any:
    """Call a function in a thread and return or raise its result, while this thread runs the fake node."""
    done: list[Any] = []

    def call() -> None:
        try:
            done.append(function())
        except Exception as error:  # noqa: BLE001
            done.append(error)

    threading.Thread(target=call).start()
    wait_until(lambda: bool(done))
    if isinstance(done[0], Exception):
        raise done[0]
    return done[0]


def is_fresh(served: ControlFixture, feed: Feed) -> bool:
    """Change the node's state, wait until the replica shows it, and return whether the feed is open."""
    served.console.own = served.console.own._replace(state=(served.console.own.state + 1) % 10)
    served.server.publish(OwnStateSet(3, 3, 1_630_281_124))
    wait_until(lambda: feed.replica.snapshot.members[str(OWN)].state == served.console.own.state)
    return not feed.is_closed


def test_the_own_address_follows_a_restart_at_another_address(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        assert feed.replica.snapshot.own_address == str(OWN)
        served.close()
        moved = FakeNodeApi()
        moved.own = moved.own._replace(address=Address("127.0.0.9", 5001))
        serve(moved)
        wait_until(lambda: feed.replica.snapshot.own_address == "127.0.0.9:5001")
        assert feed.replica.snapshot.members.keys() == {"127.0.0.9:5001", str(PEER)}


def test_events_dropped_for_a_slow_reader_are_counted() -> None:
    events = Events(2)
    sent_events = [UserEvent(str(number), "", "") for number in range(5)]
    for event in sent_events:
        events.put(event)
    assert [events.take(0) for _ in range(4)] == [EventsLost(3), *sent_events[3:], None]


def test_concurrent_subscriptions_do_not_break_the_feed(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        is_over = False

        def subscribe_repeatedly() -> None:
            while not is_over:
                held = [Events() for _ in range(20)]
                for events in held:
                    feed.subscribe(events)

        threads = [threading.Thread(target=subscribe_repeatedly) for _ in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(200):
            served.server.publish(UserEventReceived(PEER, "tick", ""))
            gevent.sleep(0)
        is_over = True
        for thread in threads:
            thread.join()
        assert is_fresh(served, feed)


def test_a_failing_wake_callback_is_logged_and_the_feed_continues(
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
    assert "the `wake` callback of events() failed" in caplog.messages


def test_the_feed_reconnects_after_running_out_of_descriptors(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    served, tries = serve(), []

    def find(*_: object) -> None:
        tries.append(1)
        raise OSError(errno.EMFILE, "Too many open files")

    with following(served) as feed:
        with monkeypatch.context() as patch:  # `undo` would also reset the socket directory
            patch.setattr(connection, "locate_node", find)
            served.server.close()
            wait_until(lambda: len(tries) > 1)
            with pytest.raises(NodeGone, match="Too many open files"):
                call_in_thread(lambda: feed.run_command("state"))
        assert is_fresh(serve(), feed)


def test_a_successful_command_cuts_the_reconnect_backoff_short(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed_module, "_RECONNECT_BACKOFF_S", (600.0, 600.0))
    served = serve()
    with following(served) as feed:
        served.server.close()
        wait_until(lambda: feed.replica.snapshot.members[str(OWN)].health == "suspect")
        served = serve()
        assert call_in_thread(lambda: feed.run_command("state", "4")) == [f"{OWN} --> 4"]
        assert is_fresh(served, feed)


def test_a_crash_of_the_thread_is_raised_in_readers(
    serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    served = serve()
    died: list[object] = []
    monkeypatch.setattr(threading, "excepthook", died.append)
    with following(served) as feed:
        feed.subscribe(events := Events())
        monkeypatch.setattr(feed.replica, "apply_event", None)
        served.server.publish(UserEventReceived(PEER, "tick", ""))
        wait_until(lambda: events.is_over)
        with pytest.raises(NodeGone, match="an internal error in gossip"):
            events.take()
        wait_until(lambda: bool(died))


def test_commands_reuse_the_feeds_connection(serve: ControlFactory) -> None:
    served = serve(max_clients=1)
    with following(served) as feed:
        outputs = [call_in_thread(lambda: feed.run_command("event", "--", "done", "x  y")) for _ in range(20)]
        assert outputs == [["sent done to all members"]] * 20
        assert served.console.sent == [("done", "x  y", {})] * 20
        with pytest.raises(Refused, match="no such command: evnt"):
            call_in_thread(lambda: feed.run_command("evnt"))


def test_a_slow_command_blocks_no_other_command(serve: ControlFactory) -> None:
    served, may_end = serve(), Flag()
    served.console.answers = [QueryResponse(PEER, "web-1", "0.5")]
    served.console.on_answer = may_end.wait
    with following(served) as feed:
        outputs: list[list[str]] = []
        asking = [
            threading.Thread(
                target=lambda: outputs.append(feed.run_command("ask", "--json", "load", is_slow=True))
            )
            for _ in range(2)
        ]
        for thread in asking:
            thread.start()
        wait_until(lambda: len(served.console.sent) == 2)
        assert call_in_thread(lambda: feed.run_command("state", "4")) == [f"{OWN} --> 4"]
        assert not outputs
        may_end.set()
        wait_until(lambda: len(outputs) == 2)
        assert all('"text":"0.5"' in line for (line,) in outputs)


def test_an_unreadable_request_is_refused_and_the_feed_continues(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        for text, why in (("x" * LINE_MAX_BYTES, "the request is too long"), ("\udce9", "isn't valid UTF-8")):
            with pytest.raises(Refused, match=why):
                call_in_thread(lambda text=text: feed.run_command("event", "--", "x", text))
        link = feed._link
        assert link is not None
        with pytest.raises(InvalidRequestError, match="older version of gossipd"):
            call_in_thread(lambda: link.start_request(do="dance").wait())
        assert is_fresh(served, feed)


def test_handlers_answer_queries(serve: ControlFactory, caplog: pytest.LogCaptureFixture) -> None:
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
            call_in_thread(lambda: feed.register_handlers(answers))

        def ask(name: str) -> tuple[str, str]:
            (reply,) = served.server.forward_query(str(PEER), name, "four")
            found = reply.get(timeout=DEADLINE_S)
            return found.text, found.problem

        assert [ask(name) for name in ("size", "who", "nothing")] == [("4", ""), (str(PEER), ""), ("", "")]
        assert ask("fails") == ("", "its function failed: ZeroDivisionError")
        assert "the handler for query fails failed" in caplog.messages
        assert ask("long")[1].startswith("its answer can't be sent: the request is too long")
        with pytest.raises(ValueError, match="must be 1 to 64 letters"):
            answers.add("two words", str)


def test_handlers_are_registered_again_after_a_reconnect(serve: ControlFactory) -> None:
    first, answers = serve(), QueryHandlers()
    answers.add("load", lambda question: 1)
    with following(first) as feed:
        call_in_thread(lambda: feed.register_handlers(answers))
        first.server.close()
        second = serve()
        wait_until(lambda: second.server.handles_query("load"))
        assert second.server.forward_query(str(PEER), "load", "")[0].get(timeout=DEADLINE_S).text == "1"


def test_queries_beyond_the_thread_limit_are_refused(serve, monkeypatch):
    monkeypatch.setattr(feed_module, "PENDING_ANSWERS_MAX", 2)
    served, answers, may_answer = serve(), QueryHandlers(), threading.Event()
    answers.add("load", lambda question: may_answer.wait() and "done")
    with following(served) as feed:
        call_in_thread(lambda: feed.register_handlers(answers))
        *accepted, refused = (served.server.forward_query(str(PEER), "load", "")[0] for _ in range(3))
        assert refused.get(timeout=DEADLINE_S).problem == "its program is busy"
        may_answer.set()
        assert [reply.get(timeout=DEADLINE_S).text for reply in accepted] == ["done", "done"]


def test_a_refused_worker_gets_the_reason_until_a_slot_is_free(serve, caplog):
    served = serve(max_clients=1)
    other = served.connect_raw()
    reason = "too many clients: control.max_clients is 1"
    with pytest.raises(NodeGone, match=reason):
        call_in_thread(lambda: Cluster.attach(str(served.path)))
    # A session that has no feed in this process is what a forked worker inherits.
    with Cluster.from_session(NodeSession(str(served.path), str(OWN))) as worker:
        for call in (worker.members, worker.events, lambda: worker.owner("key"), lambda: worker.set_state(1)):
            with pytest.raises(NodeGone, match=reason):
                call_in_thread(call)
        other.close()
        wait_until(lambda: "the member list is up to date again" in caplog.messages)
        assert len(worker.members()) == 2
    assert caplog.text.count(reason) == 1


def test_a_node_that_is_down_is_logged(serve, caplog):
    served = serve()
    with following(served) as feed:
        served.server.close()
        wait_until(lambda: "no node is listening there" in caplog.text)
        assert feed.refusal is None


def test_a_node_that_stops_responding_is_reported_until_it_recovers(serve, caplog, monkeypatch):
    served, may_respond = serve(), Flag()
    handle_request = served.server._handle_request

    def hang_at_the_ping(client, request):
        if isinstance(request, server.protocol.UntraceRequest):
            may_respond.wait()
        return handle_request(client, request)

    monkeypatch.setattr(served.server, "_handle_request", hang_at_the_ping)
    monkeypatch.setattr(feed_module, "_SILENCE_S", 0.05)
    with following(served) as feed:
        wait_until(lambda: feed.replica.snapshot.members[str(OWN)].health == "suspect")
        assert f"the member list is not being updated: {OWN} is not responding" in caplog.messages
        monkeypatch.setattr(feed_module, "_SILENCE_S", 600.0)
        may_respond.set()
        wait_until(lambda: feed.replica.snapshot.members[str(OWN)].health == "ok")


def test_a_handler_that_is_refused_after_a_reconnect_is_logged(serve, caplog, monkeypatch):
    first, answers = serve(), QueryHandlers()
    answers.add("load", lambda question: 1)
    with following(first) as feed:
        call_in_thread(lambda: feed.register_handlers(answers))
        first.server.close()
        monkeypatch.setattr(server, "has_write_access", lambda sock: False)
        serve()
        wait_until(lambda: "queries called load will not be answered: only" in caplog.text)


def build_picture(rows, waiting=None):
    joining = {"incomplete": waiting, "waiting": waiting, "joined": waiting is None, "joining": False}
    return {**joining, "unverified": [], "picture": {"rows": rows}}


def test_a_forked_program_keeps_its_members_until_the_restarted_node_has_verified_them() -> None:
    rows = to_builtins(FakeNodeApi().members())
    parent = Feed("", str(OWN), None)
    parent.replica.apply_full_sync(rows)
    child = Feed("", str(OWN), None, parent.replica.snapshot)
    child.is_inherited = True
    child.subscribe(events := Events())
    for waiting, listed in ("probing", rows[:1]), (None, rows):
        child._handle_full_sync(build_picture(listed, waiting))
        assert str(PEER) in child.replica.snapshot.members
    assert [*iter(lambda: events.take(0), None)] == [EventsLost(0)]


@pytest.mark.parametrize(("unverified", "health"), [([], "dead"), ([str(PEER)], "suspect")])
def test_an_unlisted_member_is_dead_unless_the_node_reports_it_as_unverified(unverified, health):
    rows = to_builtins(FakeNodeApi().members())
    feed = Feed("", str(OWN), None)
    feed.replica.apply_full_sync(rows)
    feed.subscribe(events := Events())
    listed = [row for row in rows if row["address"] != str(PEER)]
    feed._awaits_until = inf
    feed._handle_full_sync(build_picture(listed) | {"unverified": unverified})
    assert [event.member.health for event in iter(lambda: events.take(0), None)] == [health]


def test_a_request_that_a_stopping_node_left_unanswered_is_repeated(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        feed.subscribe(events := Events())
        feed.replica.begin_full_sync()
        served.close()
        served = serve()
        wait_until(lambda: events.take(0) == EventsLost(0), "the full sync")
        assert is_fresh(served, feed)
