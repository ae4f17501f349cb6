"""Real nodes tell people of an outage: once, all the same how many could."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.alerts import notifier as notifier_module
from gossip.alerts.delivery import NotDelivered
from gossip.alerts.incidents import Incident
from gossip.alerts.notifier import Notifier, _Outbox
from gossip.alerts.scheduler import PendingAlert, SenderView
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.views import member_text
from gossip.core.views.models import MemberReport, MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.record import fingerprint_receivers
from tests.compat.released_version import Released, Version030, Version051
from tests.support import fork_server
from tests.support.alerts import webhook_receiver
from tests.support.fake_node import tombstone_view
from tests.support.processes import (
    DEADLINE_S,
    GOSSIPD,
    HOST,
    HeadlessNode,
    Node,
    Spawn,
    environment,
    free_ports,
    settings,
    wait_until,
)

OWN, WEB, OTHER = (Address.parse(f"10.0.0.{number}:5001") for number in (1, 2, 3))
SECRET = "abcdEFGHijklMNOPqrstUVWX"


def start_chat(folder: Path, port: int) -> subprocess.Popen[bytes]:
    (folder / "chat").touch()
    program = Path(webhook_receiver.__file__)
    return fork_server.start([sys.executable, str(program), str(folder / "chat"), f"{HOST}:{port}"])


def messages(folder: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in (folder / "chat").read_text().splitlines()]


def test_one_dead_member_is_one_message_and_nobody_sees_the_key(spawn: Spawn, tmp_path: Path) -> None:
    *ports, chat_port = free_ports(5)
    chat = start_chat(tmp_path, chat_port)
    url = f"http://{HOST}:{chat_port}/hooks/{SECRET}"
    try:
        tests = [*GOSSIPD, "notify", "--test", "--name", "db-1", "--set", f"notify.urls={url}"]

        def test_again() -> bool:  # the chat may still be starting
            return fork_server.run(tests, env=environment(tmp_path)).returncode == 0

        wait_until(test_again, "a test message")
        (test,) = messages(tmp_path)
        assert test["text"] == "This is a test by db-1: gossipd can reach you here."

        more = settings(notify__urls=url, suspicion__refused_s=0, hooks__run="user=touch heard")
        nodes = [
            spawn(HeadlessNode, port, "--join", f"{HOST}:{ports[0]}", "--name", f"web-{nth}", *more)
            for nth, port in enumerate(ports)
        ]
        for node in nodes:
            for other in nodes:
                if other is not node:
                    node.wait_event("member_added", member=other.address)
        nodes[3].kill()
        wait_until(lambda: len(messages(tmp_path)) > 1, lambda: nodes[0].log()[-3000:])
        sent = messages(tmp_path)[1]
        assert str(sent["text"]).startswith("gossipd on web-3 is dead since ") and sent["alive"] == 3
        wait_until(
            lambda: sum(len(node.events("people_told")) for node in nodes[:3]) == 1, "the sender's log"
        )
        assert len(messages(tmp_path)) == 2
        assert not any(SECRET in node.log() for node in nodes)
        assert not any(node.events("hook_finished") for node in nodes), "a claim is no event of a user"
    finally:
        chat.kill()
        chat.wait()


@pytest.mark.parametrize("released", [Version030, Version051], ids=lambda kind: kind.commit)
def test_old_and_new_nodes_tell_once_of_a_death_and_once_of_the_return(
    spawn: Spawn, tmp_path: Path, released: type[Released]
) -> None:
    *ports, chat_port = free_ports(5)
    chat = start_chat(tmp_path, chat_port)
    more = settings(notify__urls=f"http://{HOST}:{chat_port}", suspicion__refused_s=0)
    try:
        kinds = (Node, released, Node, released)
        nodes = [
            spawn(kind, port, "--join", f"{HOST}:{ports[0]}", "--name", f"web-{nth}", *more)
            for nth, (kind, port) in enumerate(zip(kinds, ports, strict=True))
        ]
        wait_until(lambda: all(len(json.loads(node.ask("members --json")[0])) == 4 for node in nodes), "all")
        nodes[3].kill()
        wait_until(lambda: messages(tmp_path), lambda: nodes[0].log()[-3000:])
        spawn(released, ports[3], "--join", f"{HOST}:{ports[0]}", "--name", "web-3", *more)
        wait_until(lambda: len(messages(tmp_path)) > 1, lambda: nodes[0].log()[-3000:])
        wait_until(
            lambda: sum(len(node.events("people_told")) for node in nodes[:3]) == 2, "the senders' logs"
        )
        assert [sent["event"] for sent in messages(tmp_path)] == ["lost", "back"]
    finally:
        chat.kill()
        chat.wait()


class FakeNode:
    """A node that started just now, and what it knows."""

    address = OWN

    def __init__(self) -> None:
        self.started = {OWN: time.time(), WEB: time.time()}
        self.dead: set[Address] = set()
        self.drained: set[Address] = set()
        self.failing: tuple[FailingCheck, ...] = ()
        self.tell_others: set[Address] = set()  # have another chat
        self.told: list[str] = []

    def members(self) -> list[MemberView]:
        alive = [address for address in self.started if address not in self.dead]
        return [self.view(address) for address in alive]

    def view(self, address: Address) -> MemberView:
        started = int(self.started[address])
        return MemberView(
            str(address),
            0,
            is_own=address == OWN,
            started=started,
            notifies=True,
            failing=self.failing if address == WEB else (),
            drained="" if address in self.drained else None,
        )

    def alert_senders(self, fingerprint: str) -> list[Address]:
        return [address for address in self.started if address not in self.tell_others]

    def blacklist(self) -> list[MemberView]:
        return []

    def tell(self, event: ev.Event) -> None:
        pass

    def send_to_notifiers(self, name: str, text: str) -> None:
        self.told.append(name)

    def explain(self, address: Address) -> MemberReport:
        last = self.view(address)
        row = tombstone_view(address, "timeout", 0, 1, last=last) if address in self.dead else last
        return MemberReport(address, row, (), time.time())


class Heard:
    """Takes what the turns of a recipient get."""

    def __init__(self, notifier: Notifier) -> None:
        self.turns = Mock()
        self.news = Mock()
        self.greenlet = gevent.spawn(lambda: None)
        notifier._outboxes["1f2e3d"] = self  # type: ignore[assignment]

    def take(self) -> list[tuple[object, ...]]:
        """Return what came since the last time, without the times."""
        calls = [
            (name.removeprefix("incidents."), *[arg for arg in args if not isinstance(arg, Instant)])
            for name, args, _ in self.turns.mock_calls
        ]
        self.turns.reset_mock()
        return calls


def watched() -> tuple[FakeNode, Notifier, Heard]:
    node = FakeNode()
    notifier = Notifier(node, pytest.fail, 1024)  # type: ignore[arg-type]
    return node, notifier, Heard(notifier)


def test_each_failing_service_is_news_of_its_own_but_not_what_was_drained() -> None:
    _, notifier, heard = watched()
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 503"}))
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 500", "db": "refused"}))
    assert heard.take() == [("lost", WEB, "web"), ("lost", WEB, "db")]
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"db": "refused"}))
    notifier.handle_event(ev.MemberHealthy(WEB, 1))
    assert heard.take() == [("well", WEB, "web"), ("well", WEB, "db")]
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 503"}, drained="new disk"))
    assert heard.take() == [("dismiss", WEB)]


def test_more_failures_without_a_name_are_news_too() -> None:
    _, notifier, heard = watched()
    for more, news in ((2, []), (2, []), (5, [("lost", WEB, member_text.UNNAMED_SERVICE)]), (4, [])):
        notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""}, more_failing=more))
        assert [call for call in heard.take() if call[2] != "web"] == news
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""}))
    assert heard.take() == [("well", WEB, member_text.UNNAMED_SERVICE)]


def test_a_member_that_is_shut_out_is_news() -> None:
    node, notifier, heard = watched()
    node.dead = {WEB}
    notifier.handle_event(ev.MemberBlacklisted(WEB, "misbehaving", 1.0))
    assert heard.take() == [("lost", WEB)]


def test_a_planned_end_is_no_news() -> None:
    node, notifier, heard = watched()
    node.dead = node.drained = {WEB}
    notifier.handle_event(ev.MemberBlacklisted(WEB, "left", 1.0))
    notifier.handle_event(ev.MemberUnhealthy(WEB, "drained", 1, drained=""))
    notifier.handle_event(ev.MemberBlacklisted(WEB, "timeout", 1.0))
    assert heard.take() == [("leave", WEB), ("dismiss", WEB)]


@pytest.mark.parametrize(("was_there", "tells_the_same"), [(True, True), (True, False), (False, True)])
def test_who_is_missing_after_a_start_of_all_is_told_unless_somebody_was_there(
    was_there: bool, tells_the_same: bool
) -> None:
    node = FakeNode()
    node.tell_others = set() if tells_the_same else {OTHER}
    notifier = Notifier(node, pytest.fail, 1024)  # type: ignore[arg-type]
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    node.dead = {WEB}
    node.started[OTHER] = time.time() - 1000 * was_there
    notifier.handle_event(ev.MemberBlacklisted(WEB, "timeout", 1.0))
    notifier._finish_startup()
    now, orders = Instant(time.time(), time.monotonic()), []
    for after_s in (30, 185):
        later = Instant(now.wall + after_s, now.mono + after_s)
        orders.append(outbox.scheduler.poll(later, SenderView([OWN], 2)))
    assert [order and order.kind for order in orders] == [
        None,
        None if was_there and tells_the_same else "lost",
    ]
    notifier.close()


@pytest.mark.parametrize(("away_s", "services"), [(5, ["web"]), (500, [])])
def test_what_people_know_is_known_after_a_restart_unless_others_have_gone_on(
    away_s: float, services: list[str]
) -> None:
    node = FakeNode()
    before = Notifier(node, pytest.fail, 1024)  # type: ignore[arg-type]
    before.configure(["exec:true"])
    before.handle_event(ev.MemberUnhealthy(WEB, "web fails", 1, failing={"web": ""}))
    kept = json.loads(json.dumps(before.snapshot()))
    before.close()
    node.started[OTHER] = time.time() - 1000
    node.failing = (FailingCheck("web", 1),)
    after = Notifier(node, pytest.fail, 1024, kept | {"at": kept["at"] - away_s})  # type: ignore[arg-type]
    after.configure(["exec:true"])
    after.handle_event(ev.MemberHealthy(WEB, 1.0))
    after._finish_startup()
    (incidents,) = after.snapshot()["incidents"].values()
    assert [each["service"] for each in incidents] == services
    after.close()


def test_what_version_0_3_0_kept_is_known() -> None:
    told = [time.time(), ["10.0.0.1", 5001], 1798073179668, True]
    death = {"member": ["10.0.0.2", 5001], "service": "", "is_silent": True, "times": 1, "back": None}
    death |= dict.fromkeys(("began", "since", "noticed"), time.time()) | {"sent": {"lost": told}}
    (mark,) = fingerprint_receivers(("exec:true",)).split(",")
    notifier = Notifier(FakeNode(), pytest.fail, 1024, {"at": time.time(), "incidents": {mark: [death]}})  # type: ignore[arg-type]
    notifier.configure(["exec:true"])
    ((kept,),) = notifier.snapshot()["incidents"].values()
    assert ([*kept["member"]], kept["sent"]["lost"][2]) == (["10.0.0.2", 5001], 1798073179668)
    notifier.close()


def test_people_hear_that_a_machine_is_back_although_an_earlier_version_kept_no_messages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = FakeNode()
    dead = tombstone_view(WEB, "timeout", 100.0, 1.0, 3, node.view(WEB))
    monkeypatch.setattr(node, "blacklist", lambda: [dead])
    notifier = Notifier(node, pytest.fail, 1024)  # type: ignore[arg-type]
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    now, orders = Instant(time.time(), time.monotonic()), []
    for after_s in (10, 400, 422):
        if after_s == 422:
            outbox.scheduler.incidents.record_recovery(WEB, Instant(now.wall + 401, now.mono + 401))
        later = Instant(now.wall + after_s, now.mono + after_s)
        orders.append(outbox.scheduler.poll(later, SenderView([OWN], 2)))
    assert [order and order.kind for order in orders] == [None, None, "back"]
    notifier.close()


def test_a_node_that_stops_first_tells_the_others_what_it_has_just_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_taken = Flag()

    def slowly(recipient: object, compose: Callable[[], object], open_files: int) -> None:
        compose()
        is_taken.wait()

    monkeypatch.setattr(notifier_module, "send_alert", slowly)
    node = FakeNode()
    notifier = Notifier(node, pytest.fail, 1024)  # type: ignore[arg-type]
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""}))
    (incident,) = outbox.scheduler.incidents
    sending = gevent.spawn(outbox._send, PendingAlert("lost", [incident]))
    gevent.sleep(0.01)
    assert not node.told
    gevent.spawn_later(0.01, is_taken.set)
    notifier.finish(DEADLINE_S)
    assert node.told == ["lost"]
    sending.join()
    notifier.close()


@pytest.mark.parametrize(("after_s", "times"), [(0.0, 2), (60.0, 1)])
def test_a_chat_that_wants_a_rest_gets_it(
    monkeypatch: pytest.MonkeyPatch, after_s: float, times: int
) -> None:
    tries = []
    node = Mock(address=OWN, members=FakeNode().members, senders=FakeNode().alert_senders, blacklist=list)

    def refuse(*_: object) -> None:
        tries.append(1)
        problem = NotDelivered("HTTP 429")
        problem.retry_after_s = after_s
        raise problem

    monkeypatch.setattr(notifier_module, "send_alert", refuse)
    outbox = _Outbox(node, "1f2e3d", "http://127.0.0.1/", 1024)
    outbox.scheduler = Mock()
    outbox.scheduler.repeated.return_value = []
    outbox.scheduler.look.return_value = PendingAlert("lost", [Incident(WEB, "", False, 0.0, 0.0, 0.0)])
    for _ in range(2):
        outbox._poll()
    outbox.greenlet.kill()
    assert len(tries) == times
