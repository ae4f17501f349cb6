"""A known cause replaces its symptoms in every view, is listed once, and decides the remedy."""

from __future__ import annotations

import time

import gevent
import msgspec
import pytest
from msgspec.structs import replace

from gossip.common.usage.selector import Selector
from gossip.common.util import program
from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.ops.doctor import command as doctor
from gossip.ops.doctor.findings import report_problem
from gossip.server.api import Problem, QueryResponse
from gossip.server.commands.overview import notice_for_event
from gossip.server.net.tls.events import TlsCertificateExpiring, TlsRefused
from gossip.server.problems.listing import read_problems
from gossip.server.problems.remedies import quote_command
from tests.integration.server.problems.test_problems import SEED, Node, read_status
from tests.support.daemons import StartDaemon
from tests.support.fake_node import OWN
from tests.support.peers import FakePeer, connect_client, free_addresses, in_thread, read_to_end
from tests.support.polling import wait_until
from tests.support.problems import summarize_page

FAR = Address("192.0.2.1", 5001)
MISMATCH = ev.ClusterMismatch(Address.parse(SEED), "shop", "")


def list_kinds(node):
    return [each["kind"] for each in read_status(node)["problems"]]


def list_failures(node, monkeypatch, report):
    """Return what `doctor` wants fixed, if it gets `report` from the one peer that it contacts."""
    monkeypatch.setattr(doctor, "_contact_peers", lambda *_: [report])
    dead = {view.entry.address: view.blacklisted for view in node.dead()}
    running = doctor.RunningNodeStatus(1, [FAR], dead=dead, problems=read_problems(node))
    return [each for each in doctor.examine(node.config.current, running) if each.severity == "fail"]


def test_a_forgotten_listen_address_is_named_on_both_sides(monkeypatch):
    node = Node()
    node.config.change(f"node.join={FAR}")
    node.receive(ev.PullFinished(FAR, ev.RequestPurpose.JOIN, 1.0, 60, 2, 1, {}, "closed"))
    report = doctor.PeerReport(str(FAR))
    (early,) = list_failures(node, monkeypatch, report)
    node.is_called = False
    node.readiness.record_refusal(FAR, "forged_address")
    (late,) = list_failures(node, monkeypatch, report)
    (problem,) = node.own_problems()
    assert early.remedy == late.remedy == problem.remedy and problem.remedy.startswith("set --listen")
    assert "loopback" in node.readiness.why_not_ready()
    assert notice_for_event(node, ev.NoInboundConnections(OWN)).endswith(problem.remedy)

    seed = Node()
    seed.receive(ev.ClientRefused("192.0.2.2", "forged_address", OWN))
    assert [each.remedy for each in seed.own_problems()] == [f"on that host, {problem.remedy}"]


@pytest.mark.parametrize("is_known_to_the_node", [True, False])
def test_doctor_reports_a_wrong_cluster_name_or_clock_once(monkeypatch, is_known_to_the_node):
    foreign, skewed = Node(), Node()
    if is_known_to_the_node:
        foreign.start_joining(MISMATCH, ev.JoinFailed(SEED, "cluster_mismatch"))
        skewed.status_fields = {"clock_ahead_s": 7200.0}
        assert list_kinds(foreign) == ["seed_failing"]
    report = doctor.PeerReport(SEED, is_loopback=True)
    assert [each.topic for each in list_failures(foreign, monkeypatch, report._replace(cluster="shop"))] == [
        "cluster"
    ]
    assert [each.topic for each in list_failures(skewed, monkeypatch, report._replace(ahead_s=-7200.0))] == [
        "clock"
    ]


def test_doctor_reports_a_closed_port_once(monkeypatch):
    node = Node()
    node.is_called = False
    (finding,) = list_failures(node, monkeypatch, doctor.PeerReport(SEED, is_loopback=True))
    assert "firewall" in finding.remedy


def test_doctor_names_the_refusal_of_a_single_peer(monkeypatch):
    node = Node()
    node.readiness.record_refusal(FAR, "not_allowed")
    running = doctor.RunningNodeStatus(1, [FAR], refused_by=read_status(node)["refused_by"])
    (finding,) = doctor._check_reachability(OWN, [doctor.PeerReport("seed", address=str(FAR))], running)
    assert "gossip.allow" in finding.remedy and "firewall" not in finding.remedy


def test_doctor_shows_a_problem_that_only_a_newer_node_knows():
    fields = {"kind": "new", "severity": "error", "subject": "", "summary": "It broke", "detail": ""}
    assert (
        report_problem(msgspec.convert(fields | {"remedy": "fix it", "new_key": 1}, Problem)).message
        == "It broke"
    )


def test_the_death_of_the_only_seed_is_listed_once(monkeypatch):
    node = Node()
    node.lose_peer()
    node.start_joining(ev.JoinFailed(SEED, "refused"))
    status = read_status(node)
    (problem,) = status["problems"]
    assert (problem["kind"], problem["severity"], status["is_ready"]) == ("member_dead", "critical", False)
    assert problem["readyz"] == node.readiness.why_not_ready()
    assert "The node is not ready." in summarize_page(node, time.time()).detail
    (finding,) = list_failures(node, monkeypatch, doctor.PeerReport(SEED, "refused", reason="refused"))
    assert finding.remedy == problem["remedy"]


def test_an_expired_certificate_replaces_its_symptoms_but_not_a_real_death():
    node = Node()
    node.refused = "it expired"
    node.lose_peer(reason="tls_rejected")
    node.lose_peer(reason="refused")
    node.start_joining(
        ev.JoinFailed(SEED, "tls_rejected"), TlsCertificateExpiring("CN=a", "2020-01-01", -1.0)
    )
    certificate, dead = read_status(node)["problems"]
    assert (certificate["kind"], dead["kind"], dead["subject"]) == ("certificate", "member_dead", "c")


@pytest.mark.parametrize(
    ("reason", "refusal", "remedy"),
    [
        ("cluster_mismatch", MISMATCH, "set the same node.cluster"),
        ("tls_other_secret", TlsRefused(OWN.host, "tls_other_secret", ""), "start both nodes with the same"),
        ("tls_plain_peer", TlsRefused(OWN.host, "tls_plain_caller", ""), "start both nodes with the same"),
    ],
)
def test_a_member_that_restarts_with_wrong_settings_is_listed_once(reason, refusal, remedy):
    node = Node()
    node.receive(refusal)
    assert list_kinds(node) == ["peer_refused"]
    node.lose_peer(reason=reason)
    (problem,) = read_status(node)["problems"]
    assert problem["kind"] == "member_dead" and problem["remedy"].startswith(remedy)


def test_an_unknown_or_outdated_refusal_explains_nothing():
    node = Node()
    node.is_called = False
    node.readiness.record_refusal(FAR, "\x1b[31m")
    assert "firewall" in node.own_problems()[0].remedy
    node.readiness.record_refusal(FAR, "blacklisted")
    assert "unblock" in node.own_problems()[0].remedy
    node.receive(ev.StreamOpened(FAR, dialled=True))
    assert "firewall" in node.own_problems()[0].remedy


def test_both_nodes_name_gossip_allow(start: StartDaemon):
    seed = start(free_addresses(1)[0])
    seed.daemon.config.change(f"gossip.allow={seed.address.host}/32")
    new = start(free_addresses(1, "127.0.0.2")[0], seed.address)
    for node in (seed, new):
        wait_until(
            lambda node=node: any("gossip.allow" in each.remedy for each in node.daemon.own_problems())
        )
        (problem,) = node.daemon.own_problems()
        assert "gossip.allow" in problem.detail and "firewall" not in problem.remedy


def test_the_refusal_of_a_stream_is_not_a_whole_line(start: StartDaemon):
    """An older node would take a whole line for consent."""
    node = start(free_addresses(1)[0])
    with connect_client(node.address, b"#stream nonsense\n") as sock:
        assert in_thread(read_to_end, sock) == b"#refused bad_hello"


def test_a_refused_query_carries_its_reason(start: StartDaemon, monkeypatch):
    monkeypatch.setattr("gossip.core.user_messages._MAX_PER_SENDER", 1)
    first, second = free_addresses(2)
    asker, peer = start(first), start(second, first)
    wait_until(lambda: len(asker.states()) == len(peer.states()) == 2)
    answers: list[QueryResponse] = []
    for _ in range(2):
        asker.daemon.ask("load", "", Selector(), 20.0, answers.append, second)
    assert answers[0].problem == "it has no hook for load"
    assert answers[1].problem.startswith("it refused the query because of its rate limit")


def test_join_behind_a_queued_pull_reports_the_outcome(start: StartDaemon):
    daemon = start(free_addresses(1)[0]).daemon

    def answer(conn, peer):
        conn.sendall(f"{peer.address},{int(time.time())},3\n".encode())

    with FakePeer(answer) as peer:
        commands = [gevent.spawn(run, peer.address) for run in (daemon.join, daemon.read_table, daemon.join)]
        first, _, second = (each.get() for each in commands)
    assert (first.failure, first.state) == (second.failure, second.state) == (None, 3)


@pytest.mark.parametrize(("found", "command"), [("/usr/bin/gossipd", "gossipd"), (None, "/srv/bin/gossipd")])
def test_a_remedy_names_a_command_that_runs(monkeypatch, found, command):
    monkeypatch.setattr(program.shutil, "which", lambda name: found)
    monkeypatch.setattr(program, "program_command", lambda: "/srv/bin/gossipd")
    monkeypatch.setattr(
        "gossip.server.problems.remedies.operator_command", program.operator_command.__wrapped__
    )
    assert quote_command("undrain") == f"`{command} undrain`"


def test_an_advisory_check_takes_no_host_out_of_service():
    node = Node()
    node.change_peer(
        failing=(FailingCheck("disk", 1000, "full", ()),), unhealthy_since=1000, tags={"role": "db"}
    )
    assert read_status(node)["health"] == {"healthy": 3}
    page = summarize_page(node, time.time())
    assert page.title == "Needs attention: b" and "in service" not in " ".join(page.detail)

    node.others.reverse()
    node.lose_peer(reason="timeout")
    page = summarize_page(node, time.time())
    assert page.title == "1 dead: c" and "2 of 3 hosts are still in service." in page.detail


def test_a_host_that_discovery_avoids_does_not_count_as_in_service():
    node = Node()
    node.others = [replace(view, tags={"role": "db"}) for view in node.others]
    node.lose_peer(reason="timeout")
    node.change_peer(unreachable_s=9.0, usable=False)
    detail = summarize_page(node, time.time()).detail
    assert detail[-2:] == ["No healthy db hosts remain.", "1 of 3 hosts is still in service."]
