"""A lasting failure is listed from its first event until its cause ends."""

import errno
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from gossip.common.control import sockets
from gossip.common.presentation.outage import OutageKind
from gossip.core import events as ev
from gossip.core.settings import NodeSettings, Settings
from gossip.core.wire.address import Address
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.ops.doctor import command as doctor
from gossip.process import log_status
from gossip.process.log_status import LogLossWatch
from gossip.process.wiring import open_control_socket
from gossip.server.log.ship.shipper import ShipperView
from gossip.server.net.tls.events import (
    TlsCertificate,
    TlsCertificateExpiring,
    TlsCrlExpired,
    TlsReloadFailed,
)
from gossip.server.problems import listing
from gossip.server.problems.listing import read_problems
from gossip.server.problems.security import find_security_problems
from tests.integration.server.problems.test_problems import SEED, Node, read_status, run_doctor
from tests.support.daemons import StartDaemon
from tests.support.fake_node import OWN
from tests.support.peers import free_addresses
from tests.support.processes import Node as ShellNode
from tests.support.processes import Spawn, free_ports, settings
from tests.support.tls import write_tls_files

RENEWED = TlsCertificate("require", "CN=a", "CN=ca", (), "2040-01-01", ())


def list_kinds(node):
    return [each["kind"] for each in read_status(node)["problems"]]


def ask_kinds(process):
    return [each["kind"] for each in json.loads(process.ask("status --json")[0])["problems"]]


def test_every_kind_of_alert_is_a_problem():
    assert listing._OUTAGES.keys() == {*OutageKind}


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        (TlsCertificateExpiring("CN=a", "2031-01-01", 2.0), RENEWED),
        (TlsCrlExpired("CN=ca", "2020-01-01"), RENEWED),
        (TlsReloadFailed("tls.cert: empty"), RENEWED),
        (
            ev.HookFailed("h", "user", OWN, 1.0, None, "exit status 1"),
            ev.HookFinished("h", "user", OWN, 1.0, None),
        ),
    ],
    ids=lambda event: event.log_name,
)
def test_a_later_event_ends_the_problem(begin, end):
    node = Node()
    node.receive(begin)
    assert len(list_kinds(node)) == 1
    node.receive(end)
    assert not list_kinds(node)


def test_a_rejected_record_is_listed_until_a_valid_one_arrives():
    node = Node()
    node.receive(ev.RecordRejected(Address.parse(SEED), "the signature is invalid"))
    assert list_kinds(node) == ["record_rejected"]
    node.change_peer(started=1000)
    assert not list_kinds(node)


def test_a_warning_ends_when_the_setting_is_corrected():
    node = Node()
    node.config.change("tags.role=web,")
    assert list_kinds(node) == ["setting"]
    node.config.change("tags.role=web")
    assert not list_kinds(node)


def test_a_host_that_left_is_listed_from_the_time_of_its_alert(monkeypatch):
    monkeypatch.setattr("gossip.features.web.cluster_feed._POLL_S", 0.001)
    node = Node()
    node.lose_peer("left", "left")
    assert not list_kinds(node)  # no such alert is configured
    node.config.change("notify.left_after_s=100")
    pages = (json.loads(each[6:]) for each in ClusterFeed(node, "").stream() if each.startswith(b"data"))
    assert not read_problems(node) and len(next(pages)["machines"]) == 2

    node.blocked[0] = replace(node.blocked[0], tombstone_age_s=100.0)  # no event marks this moment
    assert [each.kind for each in read_problems(node)] == list_kinds(node) == ["member_absent"]
    page = next(pages)
    assert [(each["name"], each["health_text"], each["is_ill"]) for each in page["machines"]] == [
        ("b", "absent", True)
    ]
    assert "2 of 3 hosts are still in service." in page["verdict"]["detail"]

    node.blocked.clear()
    assert not read_problems(node) and next(pages)["gone"] == [SEED]


def test_doctor_does_not_give_the_all_clear_beside_a_dead_member(monkeypatch):
    node = Node()
    node.lose_peer()
    running = doctor.RunningNodeStatus(1, [], problems=read_problems(node))
    *_, last = doctor._format_report("a", running, run_doctor(node, monkeypatch))
    assert last.startswith(
        "no check of this host failed, but the node reports 1 problem; see the notes on members"
    )


def test_a_loss_of_events_is_listed_until_it_has_stopped(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(log_status, "time", clock)
    views = [ShipperView("tcp://log", 0, 0, 0.0, 0, 0, dropped=7, refused=0)]  # 7 from before a restart
    router = SimpleNamespace(dropped_as_slow=0, dropped_while_failing=0, shipper_views=lambda: views)
    watch = LogLossWatch(router)
    assert not [*watch.list_problems()]

    router.dropped_as_slow += 1
    views[0] = replace(views[0], dropped=8, refused=1, save_error="I/O error")
    details = [each.detail or each.kind for each in watch.list_problems()]
    assert details == ["it is too slow", "the spool is full", "the collector rejects them", "I/O error"]

    clock.now += 60
    views[0] = replace(views[0], save_error="")
    assert not [*watch.list_problems()]

    router.dropped_while_failing += 1
    assert [each.detail for each in watch.list_problems()] == ["writes failed until the buffer was full"]


def test_an_exhausted_listener_is_a_problem_and_is_logged_once(start: StartDaemon):
    node = start(free_addresses(1)[0])
    for _ in range(3):
        node.daemon.driver.listeners._on_exhausted(OSError(errno.EMFILE, "Too many open files"))
    assert [each.subject for each in node.daemon.own_problems()] == ["descriptors"]
    assert len(node.log.named("listener_exhausted")) == 1


def test_a_refused_reload_and_a_failed_hook_last_until_a_reload_succeeds(spawn: Spawn, tmp_path):
    file = tmp_path / "node.toml"
    file.write_text('hooks.run = ["user=false"]\n')
    node = spawn(ShellNode, free_ports(1)[0], "--config", str(file))
    node.ask("event deploy")
    node.wait_event("hook_failed")
    file.write_text('hooks.run = ["user=false"]\nlog.levle = "debug"\n')
    node.ask("reload")
    assert ask_kinds(node) == ["reload_refused", "hook"]
    file.write_text('hooks.run = ["user=false"]\n')
    node.ask("reload")
    assert not ask_kinds(node)


def test_the_security_warnings_last_until_they_are_remedied(spawn: Spawn, tmp_path):
    files = write_tls_files(tmp_path)
    Path(files.key).chmod(0o644)
    tls = settings(tls__mode="prefer", tls__cert=files.cert, tls__key=files.key, tls__ca=files.ca)
    node = spawn(ShellNode, free_ports(1)[0], *tls)
    assert ask_kinds(node) == ["key_exposed"]
    Path(files.key).chmod(0o600)
    assert not ask_kinds(node)


def test_an_open_node_is_listed_until_its_members_are_restricted():
    node = Node()
    node.config.live.current = Settings(node=NodeSettings(listen="192.0.2.1:5001"))
    assert [each.kind for each in find_security_problems(node.config.current, [])] == ["open_to_all"]
    node.config.change("gossip.allow=192.0.2.0/24")
    assert not [*find_security_problems(node.config.current, [])]


def test_a_node_without_its_control_socket_says_so(start: StartDaemon, monkeypatch):
    def fail(address):
        raise sockets.SocketError("read-only file system")

    monkeypatch.setattr(sockets, "listen_for", fail)
    node = start(free_addresses(1)[0])
    open_control_socket(node.daemon, node.daemon.config.current, node.log, is_required=False)
    assert [(each.kind, each.detail) for each in node.daemon.own_problems()] == [
        ("control_socket", "read-only file system")
    ]
