"""`gossipd doctor`: its findings and remedies for running and planned nodes."""

import json
import socket
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from gossip.cli.main import main
from gossip.common.config import secret_file
from gossip.common.config.loader import load_settings
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.ops.doctor import command as doctor
from gossip.ops.doctor.command import (
    Finding,
    PeerReport,
    RunningNodeStatus,
    _check_clock,
    _check_reachability,
    _check_secrets,
    _check_seeds,
    examine,
)
from gossip.ops.doctor.fallback_checks import try_fallback_checks
from gossip.server.net.tls.events import TlsCertificate
from gossip.server.problems.own_problems import (
    describe_hidden_source,
    describe_invalid_certificate,
    describe_skewed_clock,
)
from gossip.server.problems.remedies import quote_command
from tests.support.peers import FakePeer, free_addresses
from tests.support.processes import HOST, HeadlessNode, Spawn, free_ports, settings
from tests.support.tls import TlsParty, running_tls_listener, write_tls_files

type Capture = pytest.CaptureFixture[str]
FAR = "node.listen=192.0.2.1:5001"  # reserved for documentation; only the `address` check fails


def found(*sets: str) -> dict[str, Finding]:
    """Examine a node; return its findings by topic."""
    settings = load_settings(sets=[f"node.listen={free_addresses(1)[0]}", *sets])
    findings = list(examine(settings, None))
    assert all(finding.remedy or finding.severity != "fail" for finding in findings)
    return {finding.topic: finding for finding in findings}


def fake_peer(text: str) -> FakePeer:
    """Return a peer whose entry is N seconds ahead, for `text` = "N" or "N LINES"; LINES are sent first."""
    ahead_s, _, first = text.partition(" ")

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        conn.sendall(f"{first}{peer.address},{int(time.time()) + int(ahead_s)},3\n".encode())

    return FakePeer(behave)


def test_a_default_node_is_healthy(capsys: Capture) -> None:
    assert main(["doctor", "--listen", str(free_addresses(1)[0])]) == 0
    notes = "address, seeds, clock, disk"
    report = capsys.readouterr().out
    assert "fix:" not in report
    assert report.endswith(f"\nno problems found, but see the notes on {notes}\n")


def test_the_summary_is_all_clear_only_without_notes_or_problems() -> None:
    healthy, note, bad = (
        Finding("ok", "a", "x"),
        Finding("note", "b", "y", "z"),
        Finding("fail", "c", "y", "z"),
    )
    last = {
        number: [*doctor._format_report("n", None, found)][-1]
        for number, found in enumerate(([healthy], [healthy, note, note], [healthy, note, bad]))
    }
    assert last == {
        0: "all checks passed",
        1: "no problems found, but see the notes on b",
        2: "1 problem to fix",
    }


def test_a_settings_error_is_the_only_finding() -> None:
    assert found("control.socket=/missing/x").keys() == {"settings"}


def test_a_port_in_use_is_reported() -> None:
    with fake_peer("0") as peer:
        finding = found(f"node.listen={peer.address}")["address"]
    assert (finding.severity, finding.message) == ("fail", f"{peer.address}: the port is in use")


def test_an_advertised_address_has_to_lead_to_the_node() -> None:
    listen, other = free_addresses(2, "127.0.0.2")
    assert found(f"node.listen={listen}", f"node.advertise={other}")["address"].severity == "note"


def test_seeds_have_to_answer() -> None:
    gone = free_addresses(1, "127.0.0.2")[0]  # another IP, as the node itself takes any free port
    finding = found(f"node.join={gone}")["seeds"]
    assert (finding.severity, finding.message) == ("fail", f"no answer: {gone} (refused)")
    with fake_peer("0") as peer:
        assert found(f"node.join={gone},{peer.address}")["seeds"].severity == "note"
        assert found(f"node.join={peer.address}")["seeds"].severity == "ok"


def test_clocks_and_clusters_are_compared_with_the_seeds() -> None:
    with fake_peer("90") as ahead, fake_peer("0 #cluster shop\n") as shop:
        finding = found(f"node.join={ahead.address}")["clock"]
        assert finding.severity == "fail" and finding.message.startswith(f"the clock of {ahead.address} is ")
        both = found(f"node.join={ahead.address},{shop.address}", "node.cluster=shop")
        assert both["clock"].severity == "note"
        assert both["cluster"].message == f"{ahead.address} is in cluster (none), but this node is in shop"
        assert found(f"node.join={shop.address}", "node.cluster=shop")["cluster"].severity == "ok"


@pytest.mark.parametrize(("ahead_s", "how"), [(-400 * 86_400, "behind"), (400 * 86_400 + 9, "ahead of")])
def test_native_peers_report_their_time(ahead_s: int, how: str) -> None:
    def behave(conn: socket.socket, peer: FakePeer) -> None:
        sign = f"#alive {peer.address} {int(1000 * (time.time() + ahead_s))} - {'A' * 86}"
        conn.sendall(f"#word {peer.address} \n{sign}\n{peer.address},1630281124,3\n".encode())

    with FakePeer(behave) as peer:
        finding = found(f"node.join={peer.address}")["clock"]
    assert finding[:3] == ("fail", "clock", f"the clock of {peer.address} is 400d00h {how} this host's")
    assert finding.remedy.startswith("set both clocks with NTP")


def test_without_peers_the_clock_is_compared_with_the_installation_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (finding,) = _check_clock([])
    assert finding.severity == "note" and "no peer is available for comparison" in finding.message
    monkeypatch.setattr(doctor, "time", lambda: 0.0)
    (finding,) = _check_clock([])
    assert finding.severity == "fail" and "behind the time when gossipd was installed" in finding.message
    (finding,) = _check_clock([PeerReport("n1", ahead_s=1.8e9)])
    assert finding.remedy.startswith("set this clock with NTP")


def test_an_open_cluster_with_service_discovery_must_be_restricted() -> None:
    assert "allow" not in found("http.listen=:5101")
    assert found(FAR)["allow"].severity == "note"
    followed = found(FAR, "http.listen=:5101", "dns.listen=:5353")["allow"]
    assert followed.severity == "fail" and followed.message.endswith("through http.listen and dns.listen")
    assert found(FAR, "http.listen=:5101", "gossip.allow=192.0.2.0/24")["allow"].severity == "ok"


def test_an_expiring_certificate_is_reported(tmp_path: Path) -> None:
    good = write_tls_files(tmp_path / "good")
    files = [f"tls.{name}={getattr(good, name)}" for name in ("mode", "cert", "key", "ca")]
    assert found(*files)["tls"].message.endswith("is valid until 3000-01-01T00:00:00Z")


def test_the_spool_needs_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sets = ["log.sinks=tcp://127.0.0.1:9", f"log.spool_dir={tmp_path}", f"node.data_dir={tmp_path}"]
    assert found(*sets)["disk"].severity == "ok"
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=200 * 2**20))
    finding = found(*sets)["disk"]
    assert finding.severity == "fail" and finding.message.startswith("the spool has 200 MiB free")


def test_quarantined_files_are_reported(tmp_path: Path) -> None:
    (tmp_path / "127.0.0.1_5001.damaged-1").write_bytes(b"")
    (tmp_path / "events-0.damaged-2").mkdir()
    listen = f"node.listen={free_addresses(1)[0]}"
    node = load_settings(sets=[listen, "log.sinks=tcp://127.0.0.1:9", f"log.spool_dir={tmp_path}"])
    named = [finding.message for finding in examine(node, None) if finding.severity == "fail"]
    for path in tmp_path.iterdir():
        assert f"{path} was unreadable and has been quarantined" in named


def test_an_adversary_is_reported() -> None:
    assert (
        found("adversary.on=true")["adversary"].message == "Adversarial gossip is on, with the attack garbage"
    )


@pytest.mark.parametrize(
    ("reason", "do"),
    [("tls_other_secret", "copy the cluster's secret"), ("timeout", "check this host's network")],
)
def test_a_running_node_without_replies_is_reported(reason: str, do: str) -> None:
    """Even in the first seconds, while it still considers its peers alive: they may have another secret."""
    node = load_settings(sets=[f"node.join={HOST}:5002"])
    silent = [PeerReport(f"{HOST}:{port}", reason, reason=reason) for port in (5002, 5003)]
    running = RunningNodeStatus(1, [Address(HOST, 5002), Address(HOST, 5003)])
    (address,), (seeds,) = (
        _check_reachability(Address(HOST, 5001), silent, running),
        _check_seeds(node, Address(HOST, 5001), silent, running),
    )
    assert (address.severity, seeds.severity) == ("fail", "fail") and address.remedy.startswith(do)
    one_answers = [*silent, PeerReport(f"{HOST}:5004", lists_us=True)]
    (seeds,) = _check_seeds(node, Address(HOST, 5001), one_answers, running)
    assert seeds.severity == "note"


def test_a_user_who_cannot_read_the_secret_learns_that_no_peer_was_contacted(tmp_path: Path) -> None:
    """Such as a member of the service's group."""
    node = load_settings(sets=[FAR, f"tls.secret={tmp_path}/missing"])
    for members, lost, verdict in (([Address(HOST, 5002)], 0, "note"), ([], 2, "fail")):
        findings = examine(node, RunningNodeStatus(1, members, lost, is_other_user=True))
        reported = {each.topic: each for each in findings}
        assert (
            reported["settings"].remedy.startswith("run doctor as root")
            and reported["address"].severity == verdict
        )
        assert "seeds" not in reported


@pytest.mark.parametrize(
    ("listing", "lost", "verdict", "found"),
    [
        ([], 0, "note", "no peer is available to confirm that 127.0.0.1:5001 is reachable"),
        ([], 3, "fail", "no other member responds; 3 did before"),
        ([True, True], 1, "ok", "127.0.0.1:5001 is known to 2 of 2 peers checked"),
        ([True, False, True], 0, "note", "127.0.0.1:5001 is unknown to 1 of 3 peers checked: n1"),
        ([True, False, False], 0, "fail", "127.0.0.1:5001 is unknown to 2 of 3 peers checked: n1, n2"),
    ],
)
def test_members_show_whether_a_node_is_reachable(
    listing: list[bool], lost: int, verdict: str, found: str
) -> None:
    asked = [PeerReport(f"n{number}", lists_us=lists_us) for number, lists_us in enumerate(listing)]
    (finding,) = _check_reachability(
        Address(HOST, 5001), [*asked, PeerReport("gone", "refused")], RunningNodeStatus(1, [], lost)
    )
    assert finding[:3] == (verdict, "address", found)


def test_a_known_but_never_contacted_node_may_share_its_address() -> None:
    (finding,) = _check_reachability(
        Address(HOST, 5001), [PeerReport("n1", lists_us=True)], RunningNodeStatus(1, [], is_contacted=False)
    )
    assert (finding.severity, finding.topic) == ("fail", "address")
    assert "firewall" in finding.remedy and "another node may have that address" in finding.remedy


def test_a_node_rejected_for_clock_skew_is_reported() -> None:
    running = RunningNodeStatus(1, [], problems=[describe_skewed_clock(Address(HOST, 5001), 3600.0)])
    (finding,) = (each for each in examine(load_settings(), running) if each.topic == "clock")
    assert finding.severity == "fail" and "is 1h00m ahead" in finding.message


def test_passing_checks_are_confirmed():
    running = RunningNodeStatus(1, [], checks=["web"])
    assert Finding("ok", "health", "1 check passes") in examine(load_settings(), running)


@pytest.mark.parametrize(
    ("url", "healthy", "untested"),
    [
        ("http://{address}/up", 100, []),
        ("http://{address}/up", 101, ["on more than 100"]),
        ("http://{address}/up", 0, ["no instance is healthy"]),
        ("tcp://{address}", 1, ["again where it has passed"]),
    ],
)
def test_what_a_fallback_test_leaves_out_is_named(url, healthy, untested):
    def request(do, **_):
        services = [{"name": "shop", "healthy": healthy}, {"name": "plain", "healthy": 0}]
        return {"ok": True, "lines": [json.dumps(services)] if do == "run" else []}

    rows = [{"setting": "services.shop", "value": ["port_tag=[http]", f"fallback_check={url}"]}]
    findings = try_fallback_checks(SimpleNamespace(request=request), rows)
    for finding, text in zip(findings, untested, strict=True):
        assert "service shop was not tested" in finding.message and text in finding.message


def test_a_check_whose_failure_is_still_excused_is_not_said_to_pass():
    results = {"web": None, "nginx": "no follow has reported"}
    running = RunningNodeStatus(1, [], checks=[*results], check_results=results, problems=[])
    (finding,) = (each for each in examine(load_settings(), running) if each.topic == "health")
    assert finding.severity == "note"
    assert "nginx" in finding.message and finding.message.endswith("no follow has reported")


def test_a_dead_member_that_refuses_connections_shows_that_the_network_works() -> None:
    own, dead = free_addresses(2)
    running = RunningNodeStatus(1, [], 1, dead={dead: "timeout"})
    findings = examine(load_settings(sets=[f"node.listen={own}"]), running)
    (finding,) = (each for each in findings if each.topic == "address")
    assert finding.remedy.startswith(f"start gossipd at {dead}; the network works")
    # If the doctor cannot contact peers, it relies on what the node saw.
    assert [*_check_reachability(own, [], running._replace(dead={dead: "refused"}))] == [finding]


def test_a_node_that_can_connect_but_is_unknown_suspects_a_firewall_or_a_proxy() -> None:
    own, asked = Address(HOST, 5001), [PeerReport("n1")]
    (finding,) = _check_reachability(own, asked, RunningNodeStatus(1, []))
    assert "firewall" in finding.remedy and "gossip.trust_advertised" in finding.remedy
    proxied = RunningNodeStatus(1, [], problems=[describe_hidden_source(Address(HOST, 5002), "127.0.0.6")])
    (finding,) = _check_reachability(own, asked, proxied)
    assert "firewall" not in finding.remedy and "gossip.trust_advertised" in finding.remedy


def test_the_warnings_of_check_config_are_notes() -> None:
    finding = found("checks.web={run='exec:true', affects=['htpp']}")["settings"]
    assert finding.severity == "note" and "is not in [tags]" in finding.message


def test_a_running_node_is_judged_by_its_members(
    spawn: Spawn, capsys: Capture, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    monkeypatch.chdir(".")  # restored afterwards: doctor changes to the node's directory
    first, second, lost, nowhere = free_ports(4)
    relative_hook = settings(hooks__run='["member-failed=./here"]')
    prepare = ["sh", "-c", 'echo "#!/bin/sh" >here; chmod +x here; exec "$@"', "sh"]
    receiver = socket.create_server((HOST, 0))
    request.addfinalizer(receiver.close)
    hooks = f"http://{HOST}:{receiver.getsockname()[1]}/hooks"
    receivers = settings(notify__urls=f'["{hooks}/one", "{hooks}/other"]')
    seed = spawn(HeadlessNode, first, "--name", "web", *relative_hook, *receivers, prefix=prepare)
    seed.wait_event("control_opened")
    hook = settings(hooks__run='["member-join=/no/such/program"]')
    member = spawn(HeadlessNode, second, "--join", seed.address, "--name", "web", *hook)
    unreachable = spawn(HeadlessNode, lost, "--join", seed.address, "--advertise", f"{HOST}:{nowhere}")
    for node in seed, member, unreachable:
        node.wait_event("member_added")

    def examined(port: int) -> tuple[int, dict[str, str]]:
        where = [f"{HOST}:{port}"] if port == first else ["--socket", f"{HOST}:{port}"]
        status = main(["doctor", *where, "--json"])
        report = json.loads(capsys.readouterr().out)
        assert (report["node"], report["runs"]) == (f"{HOST}:{port}", True)
        return status, {
            each["about"]: each["found"]
            for each in report["findings"]
            if each["verdict"] == "mend" or each["about"] == "notify"
        }

    shared = f"2 members are named web: {seed.address}, {member.address}"
    alone = "no other member has notify.urls: no alert will be sent if this host fails"
    assert examined(first) == (1, {"names": shared, "notify": alone})
    status, wrong = examined(second)
    assert status == 1 and wrong["settings"].endswith(
        'found no program "/no/such/program" that this user may run'
    )
    assert main(["call", "--socket", member.address, "adversary", "on"]) == 0
    capsys.readouterr()
    assert examined(second)[1]["adversary"] == "Adversarial gossip is on, with the attack garbage"
    status, wrong = examined(nowhere)
    assert status == 1 and wrong["address"].startswith(f"{HOST}:{nowhere} is unknown to ")


def test_a_different_source_ip_needs_trust_advertised() -> None:
    asked = [PeerReport("four", has_no_source_ip=True)]
    (finding,) = _check_reachability(Address("::1", 5001), asked, RunningNodeStatus(1, [], 0))
    assert (finding.severity, "gossip.trust_advertised" in finding.remedy) == ("fail", True)


def test_an_unfinished_rotation_and_an_unloaded_secret_are_reported(tmp_path: Path) -> None:
    old, new = (secret_file.generate_secret(number) for number in (1, 2))
    file = tmp_path / "secret"
    file.write_text(secret_file.format_secrets([old, new]))
    assert found(f"tls.secret={file}")["secret"].message.startswith(
        "key rotation is unfinished: this node accepts 1 ("
    )
    certificate = TlsCertificate("require", "CN=a", "", (), "", ("CN=gossipd secret 2 (00000000)",))
    (finding,) = _check_secrets([certificate], RunningNodeStatus(1, [], secrets=["1 (11111111)"]))
    assert finding.message == "this node uses 1 (11111111), but its file has 2 (00000000)"
    assert not [*_check_secrets([certificate], RunningNodeStatus(1, [], secrets=["2 (00000000)"]))]
    half = TlsCertificate("require", "CN=a", "", (), "", ("CN=gossipd secret 1 (11111111)", *certificate.ca))
    (finding,) = _check_secrets(
        [half], RunningNodeStatus(1, [], secrets=["1 (11111111)"])
    )  # copied, and not reloaded
    assert finding.message.endswith("uses 1 (11111111), but its file has 1 (11111111) and 2 (00000000)")
    assert not [
        *_check_secrets([half], RunningNodeStatus(1, [], secrets=["2 (00000000)"]))
    ]  # a pass drops the old secret


def test_a_rejected_certificate_is_reported_even_if_its_files_are_now_valid(tmp_path: Path) -> None:
    files = write_tls_files(tmp_path, HOST)
    node = load_settings(
        sets=[f"tls.{name}={getattr(files, name)}" for name in ("mode", "cert", "key", "ca")]
    )
    problem = describe_invalid_certificate(Address(HOST, 5001), "it expired")
    running = RunningNodeStatus(1, [], certificate_rejection="it expired", problems=[problem])
    reported = [each for each in examine(node, running) if each.topic == "tls"]
    assert reported[0].severity == "fail" and reported[0].message.endswith("certificate: it expired")
    assert reported[0].remedy.startswith(f"run {quote_command('reload')} if")


def test_a_secret_mismatch_is_reported_with_its_remedy(tmp_path: Path) -> None:
    ours, other = tmp_path / "ours", tmp_path / "other"
    for file in (ours, other):
        file.write_text(secret_file.format_secrets([secret_file.generate_secret()]))
    with running_tls_listener(
        TlsParty(TlsSettings(secret=(str(other),), mode="require")), lambda *_: b""
    ) as address:
        findings = found(f"tls.secret={ours}", f"node.join={address}")
    assert findings["tls"].message.startswith("secured with the secret 1 (")
    assert (
        "(tls_other_secret: another secret: that node does not sign with secret 1 ("
        in findings["seeds"].message
    )
    assert findings["seeds"].remedy.startswith("copy the cluster's secret to this host")


def test_a_node_that_cannot_report_is_quoted(spawn: Spawn, monkeypatch, capsys: Capture) -> None:
    node = spawn(HeadlessNode, *free_ports(1))
    node.wait_event("control_opened")
    why = "can't load part of the program; if its files were replaced, restart this node"
    monkeypatch.setattr(doctor.ControlClient, "request", lambda *_, **__: {"ok": False, "lines": [why]})
    with pytest.raises(SystemExit) as ended:
        main(["doctor", node.address])
    assert ended.value.code == 2 and why in capsys.readouterr().err
