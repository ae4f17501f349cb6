"""The notifier, in real processes and on a fake node: each outage causes one alert."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.common.presentation import member_text
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.views.models import MemberReport, MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.alerts import notifier as notifier_module
from gossip.features.alerts.backoff import ReceiverBackoff
from gossip.features.alerts.delivery import NotDelivered
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.notifier import Notifier, _Outbox
from gossip.features.alerts.scheduler import PendingAlert, SenderView
from tests.compat.released_version import PREVIOUS
from tests.support import launch
from tests.support.alerts import webhook_receiver
from tests.support.alerts.scripted_http import OK, REQUESTS, scripted_servers
from tests.support.core import changes
from tests.support.fake_node import FakeNodeApi, tombstone_view
from tests.support.polling import wait_until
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
)

OWN, WEB, OTHER = (Address.parse(f"10.0.0.{number}:5001") for number in (1, 2, 3))
SECRET = "abcdEFGHijklMNOPqrstUVWX"


def start_chat(folder: Path, port: int) -> subprocess.Popen[bytes]:
    (folder / "chat").touch()
    program = Path(webhook_receiver.__file__)
    return launch.start([sys.executable, str(program), str(folder / "chat"), f"{HOST}:{port}"])


def messages(folder: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in (folder / "chat").read_text().splitlines()]


def test_one_death_causes_one_alert_and_the_webhook_secret_stays_hidden(spawn: Spawn, tmp_path: Path) -> None:
    *ports, chat_port = free_ports(5)
    chat = start_chat(tmp_path, chat_port)
    url = f"http://{HOST}:{chat_port}/hooks/{SECRET}"
    try:
        tests = [*GOSSIPD, "notify", "--test", "--name", "db-1", "--set", f"notify.urls={url}"]

        def test_again() -> bool:  # the chat may still be starting
            return launch.run(tests, env=environment(tmp_path)).returncode == 0

        wait_until(test_again, "a test message")
        (test,) = messages(tmp_path)
        assert test["text"] == "Test alert from gossipd on db-1. No action is needed."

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
        assert (
            str(sent["text"]).startswith("gossipd on web-3 (")
            and ") has been dead since " in str(sent["text"])
            and sent["alive"] == 3
        )
        wait_until(
            lambda: sum(len(node.events("people_told")) for node in nodes[:3]) == 1, "the sender's log"
        )
        assert len(messages(tmp_path)) == 2
        assert not any(SECRET in node.log() for node in nodes)
        assert not any(node.events("hook_finished") for node in nodes), "a claim is no event of a user"
    finally:
        chat.kill()
        chat.wait()


def test_a_host_that_does_not_boot_after_a_power_cut_causes_an_alert(spawn, tmp_path):
    """This takes the three minutes that a host gets for booting."""
    *ports, chat_port = free_ports(4)
    chat = start_chat(tmp_path, chat_port)

    def start(number):
        more = settings(notify__urls=f"http://{HOST}:{chat_port}/", node__data_dir=tmp_path / f"db-{number}")
        return spawn(
            HeadlessNode, ports[number], "--join", f"{HOST}:{ports[0]}", "--name", f"db-{number}", *more
        )

    def have_saved_each_other():
        saved = [json.loads(path.read_text().splitlines()[1]) for path in tmp_path.glob("db-*/*.json")]
        return [len(each["members"]) for each in saved] == [2, 2, 2]

    try:
        nodes = [start(number) for number in range(3)]
        wait_until(have_saved_each_other, "the snapshots")
        for how in (signal.SIGSTOP, signal.SIGKILL):  # so that none sees another stop
            for node in nodes:
                node.popen.send_signal(how)
        for node in nodes:
            node.popen.wait()
        for node in [start(0), start(1)]:
            node.wait_event("member_blacklisted", member=nodes[2].address)
        wait_until(lambda: messages(tmp_path), "the alert")
        assert [[host["name"] for host in each["machines"]] for each in messages(tmp_path)] == [["db-2"]]
    finally:
        chat.kill()
        chat.wait()


def test_a_mixed_cluster_sends_each_alert_once(spawn: Spawn, tmp_path: Path) -> None:
    kinds = alerts_of_an_outage(spawn, tmp_path, PREVIOUS, *free_ports(5))
    assert kinds == ["lost", "back"]


def alerts_of_an_outage(
    spawn: Spawn, home: Path, released: type[Node], chat_port: int, *ports: int
) -> list[object]:
    """Kill and restart a node in a cluster of two versions, and return the kinds of the alerts."""
    chat = start_chat(home, chat_port)
    more = settings(notify__urls=f"http://{HOST}:{chat_port}", suspicion__refused_s=0, gossip__interval_s=1)
    try:
        kinds = (Node, released, Node, released)
        nodes = [
            spawn(kind, port, "--join", f"{HOST}:{ports[0]}", "--name", f"web-{nth}", *more)
            for nth, (kind, port) in enumerate(zip(kinds, ports, strict=True))
        ]
        wait_until(lambda: all(len(json.loads(node.ask("members --json")[0])) == 4 for node in nodes), "all")
        nodes[3].kill()
        wait_until(lambda: messages(home), lambda: nodes[0].log()[-3000:])
        spawn(released, ports[3], "--join", f"{HOST}:{ports[0]}", "--name", "web-3", *more)
        wait_until(lambda: len(messages(home)) >= 2, lambda: nodes[0].log()[-3000:])
        # Counted in the text, because the events of a released version need not match today's schema.
        wait_until(lambda: sum(node.log().count('"people_told"') for node in nodes[:3]) == 2, "the logs")
        return [sent["event"] for sent in messages(home)]
    finally:
        chat.kill()
        chat.wait()


def test_a_running_node_logs_why_the_receiver_refused_an_alert(spawn: Spawn) -> None:
    body = f'{{"ok": false, "error": "no chat for {SECRET}"}}'
    with scripted_servers() as start:
        url = start(f"HTTP/1.1 200 OK\nContent-Length: {len(body)}\n\n{body}")
        more = settings(notify__urls=f"{url}/{SECRET}", checks__web="exec:false", health__startup_s=0)
        node = spawn(HeadlessNode, free_ports(1)[0], *more, *settings(health__every_s=1))
        node.wait_event("people_not_told")
    assert "no chat for …" in node.events("people_not_told")[0]["reason"]
    assert not node.events("people_told") and SECRET not in node.log() and "Traceback" not in node.log()


def test_a_corrected_port_gets_the_alert_of_the_open_outage(spawn: Spawn) -> None:
    with scripted_servers() as start:
        wrong, right = start("HTTP/1.1 404 x\nContent-Length: 0\n\n"), start(OK)
        more = settings(notify__urls=wrong, checks__web="exec:false", health__startup_s=0, health__every_s=1)
        node = spawn(Node, *free_ports(1), *more)
        node.wait_event("people_not_told")
        assert "was not delivered" in "".join(node.ask("status"))
        node.ask(f"set notify.urls {right}")
        (alert,) = node.wait_event("people_told")
        assert "Health check web has been failing" in alert["text"]
        assert "was not delivered" not in "".join(node.ask("status"))


class NotifyingNode(FakeNodeApi):
    """A node that has just started, with a member table that tests can change."""

    def __init__(self) -> None:
        super().__init__()
        self.address = OWN
        self.blocked = []
        self.started = {OWN: time.time(), WEB: time.time()}
        self.dead_members: set[Address] = set()
        self.drained_members: set[Address] = set()
        self.failing: tuple[FailingCheck, ...] = ()
        self.other_receiver: set[Address] = set()  # members with a different receiver
        self.claims: list[str] = []

    def members(self) -> list[MemberView]:
        alive = [address for address in self.started if address not in self.dead_members]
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
            drained="" if address in self.drained_members else None,
        )

    def member(self, address: Address) -> MemberView | None:
        return next((view for view in self.members() if view.entry.address == address), None)

    def count_members(self) -> tuple[int, int]:
        return len(self.members()), 0

    def alert_senders(self, fingerprint: str) -> list[Address]:
        return [address for address in self.started if address not in self.other_receiver]

    def send_to_notifiers(self, name: str, text: str) -> None:
        self.claims.append(name)

    def explain(self, address: Address) -> MemberReport:
        last = self.view(address)
        row = tombstone_view(address, "timeout", 0, 1, last=last) if address in self.dead_members else last
        return MemberReport(address, row, (), time.time())


class RecordingOutbox:
    """Stand in for an outbox, and record the calls to its scheduler."""

    def __init__(self, notifier: Notifier) -> None:
        self.scheduler = Mock()
        self.scheduler.incidents.list_checks.return_value = []
        self.wakeup = Mock()
        self.greenlet = gevent.spawn(lambda: None)
        notifier._outboxes["1f2e3d"] = self

    def take(self) -> list[tuple[object, ...]]:
        """Return the calls since the previous `take`, without their time arguments."""
        calls = [
            (name.removeprefix("incidents."), *[arg for arg in args if not isinstance(arg, Instant)])
            for name, args, _ in self.scheduler.mock_calls
        ]
        self.scheduler.reset_mock()
        return calls


def make_notifier() -> tuple[NotifyingNode, Notifier, RecordingOutbox]:
    node = NotifyingNode()
    notifier = Notifier(node)
    return node, notifier, RecordingOutbox(notifier)


def read_state(notifier):
    return json.loads(bytes(notifier.snapshot()))


def failing_after(*events: ev.Event) -> list[list[str]]:
    """Return the checks with an active incident after each of `events`."""
    notifier = Notifier(NotifyingNode())
    notifier.configure(["exec:true"])
    found = []
    for event in events:
        notifier.handle_event(event)
        (incidents,) = read_state(notifier)["incidents"].values()
        found.append([each["service"] for each in incidents if each["back"] is each["left"] is None])
    notifier.close()
    return found


def test_each_failing_check_is_an_incident_unless_the_member_is_drained() -> None:
    assert failing_after(
        ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 503"}),
        ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 500", "db": "refused"}),
        ev.MemberUnhealthy(WEB, "", 1, failing={"db": "refused"}),
        ev.MemberHealthy(WEB, 1),
        ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 503"}, drained="new disk"),
        ev.MemberUnhealthy(WEB, "", 1, failing={"web": "HTTP 503"}),
    ) == [["web"], ["web", "db"], ["db"], [], [], ["web"]]


def test_additional_unnamed_failures_are_recorded() -> None:
    _, notifier, recorder = make_notifier()
    for more, expected in (
        (2, []),
        (2, []),
        (5, [("record_failure", WEB, member_text.UNNAMED_CHECK)]),
        (4, []),
    ):
        notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""}, more_failing=more))
        failures = [call for call in recorder.take() if call[0] == "record_failure"]
        assert [call for call in failures if call[2] != "web"] == expected
    notifier.close()
    assert failing_after(
        ev.MemberUnhealthy(WEB, "", 1, more_failing=2), ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""})
    ) == [[member_text.UNNAMED_CHECK], ["web"]]


def test_a_banned_member_is_an_incident() -> None:
    node, notifier, recorder = make_notifier()
    node.dead_members = {WEB}
    notifier.handle_event(changes.departed(WEB, "misbehaving"))
    assert recorder.take() == [("record_failure", WEB)]
    notifier.close()


def test_a_graceful_leave_or_a_drained_death_is_no_incident() -> None:
    node, notifier, recorder = make_notifier()
    node.dead_members = node.drained_members = {WEB}
    notifier.handle_event(changes.departed(WEB, "left"))
    notifier.handle_event(changes.departed(WEB, "timeout", drained=""))
    assert recorder.take() == [("record_leave", WEB), ("suspend", WEB)]
    notifier.close()


@pytest.mark.parametrize(("was_there", "has_same_receiver"), [(True, True), (True, False), (False, True)])
def test_a_host_missing_at_startup_is_reported_unless_a_sender_stayed_up(
    was_there: bool, has_same_receiver: bool
) -> None:
    node = NotifyingNode()
    node.other_receiver = set() if has_same_receiver else {OTHER}
    node.started[OTHER] = time.time() - 1000 * was_there
    notifier = Notifier(node)
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    node.dead_members = {WEB}
    notifier.handle_event(changes.departed(WEB, "timeout"))
    notifier._finish_startup()
    now, alerts = Instant(time.time(), time.monotonic()), []
    for after_s in (30, 185):
        later = Instant(now.wall + after_s, now.mono + after_s)
        alerts.append(outbox.scheduler.poll(later, SenderView([OWN], 2)))
    assert [alert and alert.kind for alert in alerts] == [
        None,
        None if was_there and has_same_receiver else "lost",
    ]
    notifier.close()


@pytest.mark.parametrize(("away_s", "services"), [(5, ["web"]), (500, [])])
def test_incidents_survive_a_short_restart_but_not_a_long_absence(away_s: float, services: list[str]) -> None:
    node = NotifyingNode()
    before = Notifier(node)
    before.configure(["exec:true"])
    before.handle_event(ev.MemberUnhealthy(WEB, "web fails", 1, failing={"web": ""}))
    saved = read_state(before)
    before.close()
    node.started[OTHER] = time.time() - 1000
    node.failing = (FailingCheck("web", 1),)
    after = Notifier(node, json.dumps(saved | {"at": saved["at"] - away_s}))
    after.configure(["exec:true"])
    after.handle_event(ev.MemberHealthy(WEB, 1.0))
    after._finish_startup()
    (incidents,) = read_state(after)["incidents"].values()
    assert [each["service"] for each in incidents] == services
    after.close()


def test_the_saved_state_of_version_0_3_0_is_restored() -> None:
    claims = [time.time(), ["10.0.0.1", 5001], 1798073179668, True]
    death = {"member": ["10.0.0.2", 5001], "service": "", "is_silent": True, "times": 1, "back": None}
    death |= dict.fromkeys(("began", "since", "noticed"), time.time()) | {"sent": {"lost": claims}}
    notifier = Notifier(NotifyingNode(), json.dumps({"at": time.time(), "incidents": {"a88916": [death]}}))
    notifier.configure(["exec:true"])
    ((saved,),) = read_state(notifier)["incidents"].values()
    assert ([*saved["member"]], saved["sent"]["lost"][2]) == (["10.0.0.2", 5001], 1798073179668)
    notifier.close()


def test_a_recovery_is_reported_for_a_tombstone_without_saved_incidents(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = NotifyingNode()
    dead = tombstone_view(WEB, "timeout", 100.0, 1.0, 3, node.view(WEB))
    monkeypatch.setattr(node, "blacklist", lambda: [dead])
    notifier = Notifier(node)
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    now, alerts = Instant(time.time(), time.monotonic()), []
    for after_s in (10, 400, 422):
        if after_s == 422:
            outbox.scheduler.incidents.record_recovery(WEB, Instant(now.wall + 401, now.mono + 401))
        later = Instant(now.wall + after_s, now.mono + after_s)
        alerts.append(outbox.scheduler.poll(later, SenderView([OWN], 2)))
    assert [alert and alert.kind for alert in alerts] == [None, None, "back"]
    notifier.close()


def test_a_stopping_node_broadcasts_the_claim_for_its_alert_in_flight(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_delivered = Flag()

    def slowly(recipient: object, compose: Callable[[], object]) -> None:
        compose()
        is_delivered.wait()

    monkeypatch.setattr(notifier_module, "send_alert", slowly)
    node = NotifyingNode()
    notifier = Notifier(node)
    notifier.configure(["exec:true"])
    (outbox,) = notifier._outboxes.values()
    notifier.handle_event(ev.MemberUnhealthy(WEB, "", 1, failing={"web": ""}))
    (incident,) = outbox.scheduler.incidents
    sending = gevent.spawn(outbox._send, PendingAlert("lost", [incident]))
    gevent.sleep(0.01)
    assert not node.claims
    gevent.spawn_later(0.01, is_delivered.set)
    notifier.finish(DEADLINE_S)
    assert node.claims == ["lost"]
    sending.join()
    notifier.close()


@pytest.mark.parametrize(("after_s", "times"), [(0.0, 2), (60.0, 1)])
def test_no_alert_is_attempted_before_retry_after_has_passed(
    monkeypatch: pytest.MonkeyPatch, after_s: float, times: int
) -> None:
    tries = []
    node = Mock(
        address=OWN,
        members=NotifyingNode().members,
        member=NotifyingNode().member,
        count_members=NotifyingNode().count_members,
        alert_senders=NotifyingNode().alert_senders,
        blacklist=list,
    )

    def refuse(*_: object) -> None:
        tries.append(1)
        problem = NotDelivered("HTTP 429")
        problem.retry_after_s = after_s
        raise problem

    monkeypatch.setattr(notifier_module, "send_alert", refuse)
    outbox = _Outbox(node, "1f2e3d", "http://127.0.0.1/", ReceiverBackoff(), Mock(), is_departure=False)
    outbox.greenlet.kill()
    outbox.scheduler = Mock()
    outbox.scheduler.incidents.isolated_at = 0.0
    outbox.scheduler.claims_to_repeat.return_value = []
    outbox.scheduler.poll.return_value = PendingAlert("lost", [Incident(WEB, "", False, 0.0, 0.0, 0.0)])
    for _ in range(2):
        outbox._poll()
    assert len(tries) == times


@pytest.mark.parametrize("status", [404, 410])
def test_a_deleted_webhook_is_left_alone_for_longer_and_longer(
    monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    clock = Mock(time=time.time, monotonic=Mock(return_value=0.0))
    monkeypatch.setattr(notifier_module, "time", clock)
    monkeypatch.setattr(_Outbox, "_broadcast_claim", Mock())
    notifier = Notifier(NotifyingNode())
    alert = PendingAlert("lost", [Incident(WEB, "web", False, 0.0, 0.0, 0.0)])

    def count_requests(after_s: float) -> int:
        """Let an alert be due in the outboxes of both failures and departures."""
        clock.monotonic.return_value += after_s
        REQUESTS.clear()
        for outbox in notifier._all_outboxes:
            outbox.scheduler = Mock(
                poll=lambda *_: alert, refresh=lambda *_: alert, claims_to_repeat=lambda *_: []
            )
            outbox._poll()
        return len(REQUESTS)

    gone = f"HTTP/1.1 {status} x\nContent-Length: 0\n\n"
    with scripted_servers() as start:
        notifier.configure([start(gone, gone, gone, gone, OK, gone)], left_after_s=600)
        notifier.close()  # only this test polls
        assert [count_requests(after_s) for after_s in (0, 4, 1, 9, 1)] == [1, 0, 1, 0, 1]
        (failure,) = notifier.failing_receivers().values()
        assert f"HTTP {status}; paused for 20s" in failure
        notifier.clear_failures()  # as a reload does
        assert count_requests(0) == 1
        assert count_requests(5) == 2  # a delivery, and then a refusal
        assert count_requests(5) == 1  # the delivery has reset the doubling
