"""Each kind of problem appears alike in `status`, `doctor`, /readyz, the web UI and the metrics."""

import json
import os
import re
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from gossip.common.config.loader import with_values
from gossip.core import events as ev
from gossip.core.dissemination.completeness import Awaited
from gossip.core.settings import DnsSettings, NodeSettings, Settings
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.http.metrics import EventMetrics, StateMetrics, build_registry
from gossip.features.http.pages import HttpEndpoints
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.ops.doctor import command as doctor
from gossip.server.commands.registry import run_command
from gossip.server.log.daemon_events import KeyExposed, ResourceExhaustionBegan, ResourceExhaustionEnded
from gossip.server.net.tls.events import TlsCertificateExpiring, TlsCrlExpired, TlsRefused, TlsReloadFailed
from gossip.server.problems import tracker as problem_tracker
from gossip.server.problems.listing import TOPICS, read_problems
from gossip.server.problems.own_problems import (
    describe_broken_fallback,
    describe_exposed_key,
    describe_log_loss,
    describe_missing_control_socket,
    describe_open_node,
    describe_unreachable_manager,
)
from tests.support.daemons import running_daemons
from tests.support.fake_node import OWN, FakeNodeApi
from tests.support.metrics import parse_samples
from tests.support.peers import free_addresses
from tests.support.polling import wait_until
from tests.support.processes import ROOT

SEED = "127.0.0.1:5002"
STRANGER = Address("127.0.0.9", 5001)
DISCOVERY = {"keep_ill": False, "fail_open": True}
HTTP_503 = (FailingCheck("web", 1000, "HTTP 503"),)
UNSAVED = (FailingCheck("gossipd:unsaved", 1000, "No space left", ()),)
BROKEN_FALLBACK = describe_broken_fallback("shop", "http://{address}/", "HTTP 400")


class Node(FakeNodeApi):
    """A healthy node called a, with the peers b and c. Its methods cause problems."""

    def __init__(self):
        super().__init__()
        self.own_name = "a"
        self.others = [MemberView(f"127.0.0.1:{5002 + n}", 0, 1, name=name) for n, name in enumerate("bc")]
        self.blocked = []
        self.own_fields = {}
        self.status_fields = {}

    def members(self):
        own, *others = super().members()
        return [replace(own, **getattr(self, "own_fields", {})), *others]

    def status(self):
        return replace(super().status(), **getattr(self, "status_fields", {}))

    def receive(self, *events):
        for event in events:
            self.readiness.handle_event(event)
            self.problem_tracker.handle_event(event)

    def start_joining(self, *events):
        self.others = []
        self.config.live.current = Settings(node=NodeSettings(join=(SEED,)))
        self.receive(*events)

    def change_peer(self, **fields):
        self.others[0] = replace(self.others[0], **fields)

    def lose_peer(self, status="dead", reason="refused"):
        self.blocked.append(
            replace(self.others.pop(0), status=status, blacklisted=reason, tombstone_age_s=90.0)
        )


def set_to(**values):
    return lambda node: vars(node).update(values)


def dead_seed(node):
    node.start_joining(ev.JoinFailed(SEED, "refused"))


def wrong_secret(node):
    node.start_joining(ev.JoinFailed(SEED, "tls_other_secret", "another secret"))


def revoked_by_peer(node):
    purpose = ev.RequestPurpose("check")
    node.receive(ev.PullFailed(STRANGER, purpose, 1.0, 0, "tls_rejected_as_revoked", 1, detail="its CRL"))


def partition(node):
    node.lose_peer(reason="timeout")
    node.lose_peer(reason="timeout")


def list_by_fallback_check(node):
    node.config.change('services.shop={port_tag="http", fallback_check="tcp://{address}"}')
    node.own_fields = {"discovery": DISCOVERY, "services": {"shop": {"port_tag": ["http"]}}}
    node.change_peer(tags={"http": "80"}, unconfirmed=True, fallback={"shop": ["http"]})


def overdue_host(node):
    node.config.change("notify.left_after_s=60")
    node.lose_peer("left", "left")


def waiting_dns(node):
    node.config.live.current = replace(node.config.current, dns=DnsSettings(listen=":5301"))
    node.awaited = Awaited.MEMBERS


def reload_with_listener(node):
    node.config._reread = lambda: with_values(node.config.current, [("http.listen", "127.0.0.1:5101")])
    node.config.reload()


def receives(*events):
    return lambda node: node.receive(*events)


def reports(problem):
    return set_to(feature_problems=[problem])


# Each row: the kind, its cause, the severity, doctor's verdict, a part of the message, one of the remedy.
CASES = [
    ("stopping", lambda node: node.stopping.set(), "critical", "fail", "is stopping", "start it again"),
    ("clock_skew", set_to(status_fields={"clock_ahead_s": 7200.0}), "critical", "fail", "2h00m ahead", "NTP"),
    ("certificate", set_to(refused="it expired"), "critical", "fail", "it expired", "reload`"),
    ("seed_failing", dead_seed, "critical", "fail", f"{SEED}: connection refused", "start gossipd"),
    ("seed_failing", wrong_secret, "critical", "fail", "different secret", "copy the cluster's secret"),
    ("no_peers", Node.start_joining, "critical", "fail", "has not joined yet", "doctor"),
    ("discovery_waiting", waiting_dns, "warning", "note", "still probing", "SERVFAIL"),
    ("no_inbound", set_to(is_called=False), "critical", "fail", "port 5001", "firewall"),
    ("internal_error", set_to(exit_status=1), "error", "fail", "crashed", "restart"),
    ("unsaved", set_to(save_error="No space left"), "error", "fail", "No space left", "free disk space"),
    ("log_sink", set_to(failing_sinks={"tcp://log": "refused"}), "error", "fail", "tcp://log", "spool"),
    ("fallback_broken", reports(BROKEN_FALLBACK), "error", "fail", "HTTP 400", "#name=HOST"),
    (
        "member_problem",
        lambda node: node.change_peer(problems=UNSAVED),
        "error",
        "note",
        "b: gossipd",
        "disk",
    ),
    ("announced", set_to(own_fields={"problems": UNSAVED}), "warning", "note", "a: gossipd cannot", "disk"),
    ("receiver", set_to(failing_receivers={"chat": "HTTP 500"}), "error", "fail", "HTTP 500", "notify"),
    (
        "exhaustion",
        lambda node: node.receive(ResourceExhaustionBegan("descriptors")),
        *("error", "fail", "file descriptors", "LimitNOFILE"),
    ),
    (
        "peer_refused",
        lambda node: node.receive(TlsRefused(STRANGER.host, "tls_other_secret", "another secret")),
        *("warning", "note", "different secret", "same secret"),
    ),
    (
        "source_ip_hidden",
        lambda node: node.receive(ev.ClientRefused("127.0.0.6", "forged_address", STRANGER)),
        *("warning", "note", "another IP, 127.0.0.6", "gossip.trust_advertised"),
    ),
    ("check_failing", set_to(own_fields={"failing": HTTP_503}), "error", "fail", "HTTP 503", "repair"),
    (
        "check_failing",
        set_to(own_fields={"failing": HTTP_503, "starting": HTTP_503, "excused": ("web",)}),
        *("warning", "fail", "has not passed since the start: HTTP 503", "repair"),
    ),
    (
        "starting",
        set_to(own_fields={"starting": (FailingCheck("web", 1000),)}),
        *("warning", "note", "web has not passed yet", "wait"),
    ),
    (
        "drained",
        set_to(own_fields={"drained": "new disk", "unhealthy_since": 1000}),
        *("warning", "note", "drained (new disk)", "undrain"),
    ),
    ("name_conflict", lambda node: node.change_peer(name="a"), "error", "fail", "named a", "node.name"),
    (
        "record_rejected",
        receives(ev.RecordRejected(Address.parse(SEED), "the signature is invalid")),
        *("warning", "note", "the signature is invalid", "which program"),
    ),
    ("reload_refused", receives(TlsReloadFailed("tls.cert: empty")), "error", "fail", "tls.cert", "reload`"),
    ("restart_needed", reload_with_listener, "warning", "note", "http.listen needs a restart", "undo"),
    (
        "setting",
        lambda node: node.config.change("tags.role=web,"),
        *("warning", "note", "is part of the value", "correct the setting"),
    ),
    (
        "hook",
        receives(ev.HookFailed("render", "member-join", OWN, 1.0, None, "exit status 1")),
        *("warning", "note", "render failed on member-join: exit status 1", "fix the program"),
    ),
    (
        "hook",
        receives(ev.HookSkipped("render", "member-join", OWN, "queue_full")),
        *("warning", "note", "queue is full", "hooks.queue_max"),
    ),
    (
        "certificate_expiring",
        receives(TlsCertificateExpiring("CN=a", "2031-01-01", 2.0)),
        *("warning", "fail", "expires on 2031-01-01", "replace"),
    ),
    ("crl_expired", receives(TlsCrlExpired("CN=ca", "2020-01-01")), "error", "fail", "CN=ca", "new CRL"),
    ("adversary", set_to(strategy="garbage"), "warning", "fail", "garbage", "adversary.on"),
    ("log_loss", reports(describe_log_loss("tcp://log", "full", "raise")), "error", "fail", "lost", "raise"),
    (
        "control_socket",
        reports(describe_missing_control_socket("read-only")),
        *("warning", "note", "read-only", "control.socket"),
    ),
    (
        "service_manager",
        reports(describe_unreachable_manager("/run/n", "refused")),
        *("warning", "note", "watchdog", "NOTIFY_SOCKET"),
    ),
    (
        "key_exposed",
        reports(describe_exposed_key(KeyExposed("tls.key", "/k", "chmod"))),
        "error",
        "fail",
        "/k",
        "chmod",
    ),
    ("credential_refused", revoked_by_peer, "warning", "note", "its CRL", "new certificate"),
    ("open_to_all", reports(describe_open_node(Settings())), "warning", "note", "Anyone", "secret"),
    ("member_absent", overdue_host, "error", "note", "b left the cluster", "retire 127.0.0.1:5002"),
    ("partitioned", partition, "error", "note", "unable to reach 2 other hosts", "its network"),
    ("member_dead", Node.lose_peer, "error", "note", "gossipd on b has been dead", "start gossipd"),
    ("member_flapping", lambda node: node.change_peer(flapping_s=9.0), "error", "note", "flapping", "loop"),
    ("member_banned", lambda node: node.lose_peer("misbehaving"), "error", "note", "blacklisted", "program"),
    ("member_unhealthy", lambda node: node.change_peer(failing=HTTP_503), "error", "note", "on b", "repair"),
    (
        "member_unreachable",
        lambda node: node.change_peer(unreachable_s=9.0),
        *("warning", "note", "b has been unreachable", "firewall"),
    ),
    ("member_distrusted", lambda node: node.change_peer(strikes=1), "warning", "note", "false", "clock"),
    (
        "member_starting",
        lambda node: node.change_peer(starting=HTTP_503),
        *("warning", "note", "waiting for health check web", "wait"),
    ),
    ("member_drained", lambda node: node.change_peer(drained="disk"), "warning", "note", "disk", "undrain"),
    ("member_blocked", lambda node: node.lose_peer("blocked"), "warning", "note", "blocked", "unblock"),
    (
        "service_unhealthy",
        set_to(own_fields={"discovery": DISCOVERY, "services": {"shop": {"port_tag": ["http"]}}}),
        *("error", "note", "no member matches port http", "services.shop"),
    ),
    (
        "service_fallback",
        list_by_fallback_check,
        "warning",
        "note",
        "only by its fallback check: b",
        "gossipd",
    ),
]


def fetch(node, path):
    metrics = StateMetrics(node, Settings, bool, int, problems=lambda: read_problems(node))
    endpoints = HttpEndpoints(node, node.readiness, build_registry(EventMetrics(), metrics))
    return endpoints.respond("GET", path, "", "")


def read_metric(node):
    samples = parse_samples(fetch(node, "/metrics").body.decode())
    return [series for series in samples if series.startswith("gossipd_problem{")]


def read_status(node):
    return json.loads(run_command(node, "status --json").lines[0])


def read_page(batches):
    return json.loads(next(each for each in batches if each.startswith(b"data"))[6:])["verdict"]


def run_doctor(node, monkeypatch):
    def request(do, line="", **_):
        return {"lines": run_command(node, line).lines if do == "run" else (), "verdict": {}}

    monkeypatch.setattr(doctor, "_contact_peers", lambda *_: [])
    return [*doctor.examine(*doctor._read_running_node(SimpleNamespace(request=request, pid=os.getpid())))]


def test_every_kind_in_the_source_has_a_topic():
    source = "".join(path.read_text() for path in (ROOT / "gossip").rglob("*.py"))
    kinds = {*re.findall(r'\bProblem\(\s*"(\w+)"', source)}
    assert "crl_expired" in kinds and kinds <= TOPICS.keys()


def test_the_table_has_every_kind():
    assert {kind for kind, *_ in CASES} == TOPICS.keys()


@pytest.mark.parametrize(
    ("kind", "cause", "severity", "verdict", "what", "fix"), CASES, ids=[row[0] for row in CASES]
)
def test_every_view_shows_the_problem(monkeypatch, kind, cause, severity, verdict, what, fix):
    node = Node()
    cause(node)
    is_ready = severity != "critical"

    status = read_status(node)
    (problem,) = status["problems"]
    assert (problem["kind"], problem["severity"], status["is_ready"]) == (kind, severity, is_ready)
    assert fix in problem["remedy"] and problem["subject"]

    *header, line = run_command(node, "status").lines
    assert f"ready       {'yes' if is_ready else 'no'}" in header and header[-1] == "problems    1"
    assert line.split()[0].rstrip(":") == severity and what in line and line.endswith(problem["remedy"])
    assert ("not ready" in run_command(node, "status --brief").lines[0]) != is_ready

    (finding,) = [each for each in run_doctor(node, monkeypatch) if each.remedy == problem["remedy"]][:1]
    assert finding.severity == verdict and what in finding.message

    readyz = fetch(node, "/readyz")
    assert readyz.status.startswith("200" if is_ready else "503")
    assert readyz.body.decode() == f"{problem['readyz'] or 'ready'}\n"

    page = read_page(ClusterFeed(node, "").stream())
    assert page["is_ill"] == (severity != "warning")
    if page["is_ill"]:
        # The fake node's ages are fixed, so its times move if a new minute begins between two views.
        summary, headline = (
            re.sub(r"\d\d:\d\d", "", text) for text in (problem["summary"], page["headline"])
        )
        assert summary.startswith(headline.removesuffix("."))
        assert (page["remedy"], page["problems"]) == (problem["remedy"], [])
        assert problem["detail"].lower() in " ".join(page["detail"]).lower()
    else:
        (item,) = page["problems"]
        assert what in item["message"] and item["remedy"] == problem["remedy"]

    labels = f'kind="{kind}",severity="{severity}",subject="{problem["subject"]}"'
    assert read_metric(node) == [f"gossipd_problem{{{labels}}}"]


def test_a_healthy_node_has_no_problem_in_any_view():
    node = Node()
    assert run_command(node, "status").lines == (
        f"node        a, {OWN}, state 3, round 12",
        f"version     {read_status(node)['version']}",
        "ready       yes",
        "encryption  off",
        "cluster     3 members (3 healthy)",
        "problems    none",
    )
    page = read_page(ClusterFeed(node, "").stream())
    assert (page["headline"], page["problems"], read_metric(node)) == ("All 3 hosts are healthy.", [], [])


def test_an_announced_problem_is_listed_once():
    node = Node()
    announced = (*UNSAVED, FailingCheck("gossipd:log_sink:tcp://log", 1000, "refused", ()))
    node.own_fields = {"problems": announced}
    node.change_peer(problems=announced)
    node.save_error = "No space left"
    node.failing_sinks = {"tcp://log": "refused"}
    listed = [(each["kind"], each["subject"]) for each in read_status(node)["problems"]]
    # The peer's disk is another one, but its collector is the same.
    assert listed == [
        ("member_problem", "gossipd:unsaved"),
        ("unsaved", "node.data_dir"),
        ("log_sink", "tcp://log"),
    ]


def test_the_remedy_for_a_drained_host_that_has_died_is_to_retire_it():
    node = Node()

    def read_remedy():
        (problem,) = read_status(node)["problems"]
        return problem["remedy"]

    node.change_peer(drained="disk")
    node.lose_peer()
    assert "retire 127.0.0.1:5002`" in read_remedy() and "undrain" not in read_remedy()
    node.change_peer(drained="disk")
    assert "retire 127.0.0.1:5002`" in read_remedy() and "undrain" in read_remedy()


def test_several_problems_are_listed_by_severity():
    node = Node()
    node.change_peer(drained="")
    node.others.reverse()
    node.lose_peer()
    node.save_error = "No space left"
    node.is_called = False
    status = read_status(node)
    kinds = [each["kind"] for each in status["problems"]]
    assert kinds == ["no_inbound", "member_dead", "unsaved", "member_drained"]
    assert status["health"] == {"healthy": 1, "dead": 1, "drained": 1}
    page = read_page(ClusterFeed(node, "").stream())
    assert page["headline"] == "No member connects to this node."
    assert [each["severity"] for each in page["problems"]] == ["error", "error", "warning"]


def test_an_open_page_learns_of_a_problem_that_leaves_no_history(monkeypatch):
    monkeypatch.setattr("gossip.features.web.cluster_feed._POLL_S", 0.001)
    node = Node()
    batches = ClusterFeed(node, "").stream()
    assert not read_page(batches)["is_ill"]
    node.save_error = "No space left"
    assert read_page(batches)["is_ill"]


def test_a_problem_keeps_its_start_time_until_it_ends(monkeypatch):
    clock = SimpleNamespace(now=1000.0, time=lambda: clock.now, monotonic=lambda: clock.now)
    monkeypatch.setattr(problem_tracker, "time", clock)
    node = Node()
    node.receive(ResourceExhaustionBegan("disk"), TlsRefused(STRANGER.host, "tls_other_secret", ""))
    node.own_problems()
    clock.now += 100
    assert [each.since for each in node.own_problems()] == [1000, 1000]
    clock.now += 100  # the refusal was not repeated
    node.receive(ResourceExhaustionEnded("disk"))
    assert not node.own_problems()
    node.receive(ResourceExhaustionBegan("disk"))
    assert [each.since for each in node.own_problems()] == [1200]


def test_a_check_that_fails_on_a_drained_host_is_only_a_warning():
    node = Node()
    node.own_fields = {"failing": HTTP_503, "drained": "new disk", "unhealthy_since": 1000}
    severities = {each["kind"]: each["severity"] for each in read_status(node)["problems"]}
    assert severities == {"check_failing": "warning", "drained": "warning"}


@pytest.mark.parametrize(
    "admitted", [ev.MemberAdded(STRANGER, 0, 1, "join"), ev.MemberRejoined(STRANGER, 0, 9.0)]
)
def test_a_refusal_ends_when_a_node_on_that_host_becomes_a_member(admitted):
    node = Node()
    node.receive(*(TlsRefused(host, "tls_other_secret", "") for host in (STRANGER.host, "127.0.0.10")))
    node.receive(admitted)
    assert [each.subject for each in node.own_problems()] == ["127.0.0.10"]


def test_refused_clients_cannot_flood_the_list():
    node = Node()
    node.receive(*(TlsRefused(f"127.0.1.{number}", "tls_other_secret", "") for number in range(200)))
    assert len(node.own_problems()) == 5


def test_a_daemon_reports_a_dead_seed_until_the_seed_starts():
    seed, own = free_addresses(2)
    with running_daemons() as start:
        node = start(own, seed).daemon
        wait_until(lambda: [each.kind for each in node.own_problems()] == ["seed_failing"])
        released = f"the node knows no other member yet; node.join has 1 name: {seed}: refused"
        assert node.readiness.why_not_ready() == released
        start(seed)
        wait_until(lambda: not node.own_problems())


def test_a_later_failure_of_the_same_peer_replaces_a_tls_error():
    node = Node()
    failure = ev.PullFailed(STRANGER, ev.RequestPurpose.JOIN, 1.0, 0, "tls_other_secret", 1, "another secret")
    refused = replace(failure, reason="refused", detail=None)
    node.start_joining(failure, replace(refused, peer=Address.parse(SEED)))
    (problem,) = read_status(node)["problems"]
    assert "another secret" in problem["readyz"] and "same secret" in problem["remedy"]
    node.receive(refused)
    assert "secret" not in str(read_status(node)["problems"])


def test_waiting_discovery_does_not_repeat_the_cause_of_a_failed_join(monkeypatch):
    node = Node()
    wrong_secret(node)
    node.config.live.current = replace(node.config.current, dns=DnsSettings(listen="127.0.0.1:5053"))
    monkeypatch.setattr(node, "find_awaited", lambda: Awaited.FIRST_PEER)
    seed, discovery = node.own_problems()
    assert "secret" in seed.message and "secret" not in discovery.message
    assert not discovery.remedy.startswith("wait")


def test_a_later_tls_error_replaces_that_of_a_refused_reload():
    node = Node()
    node.receive(TlsReloadFailed("no such file"))
    node.config.reload_error = "no such file"
    node.receive(TlsReloadFailed("the key does not match"))
    assert [each.detail for each in node.own_problems()] == ["the key does not match"]


def test_the_metrics_have_the_version_that_status_shows():
    node = Node()
    line = f'gossipd_build_info{{version="{read_status(node)["version"]}"}} 1'
    assert line in fetch(node, "/metrics").body.decode()
