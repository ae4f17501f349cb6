"""`doctor` names what keeps a host out of service, or an alert from being delivered."""

import json
import os
import socket

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import load_settings
from gossip.ops.doctor.checks_and_alerts import check_alerts
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, HeadlessNode, Node, Spawn, free_ports, settings


@pytest.fixture(autouse=True)
def restores_the_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(".")  # doctor changes to the node's directory


def test_doctor_names_the_check_the_drain_and_the_receiver(
    spawn: Spawn, capsys: pytest.CaptureFixture[str]
) -> None:
    port, closed = free_ports(2)
    own = settings(checks__shop=f"tcp://{HOST}:{closed}", health__startup_s=0, notify__urls="exec:false")
    node: Node = spawn(Node, port, *own)
    node.wait_event("people_not_told")
    node.ask("drain new disk")
    assert main(["doctor", node.address, "--json"]) == 1
    found = {each["about"]: each for each in json.loads(capsys.readouterr().out)["findings"]}
    assert found["health"]["found"].startswith("Health check shop has not passed since the start: refuses c")
    assert "drained (new disk)" in found["drain"]["found"] and "undrain" in found["drain"]["do"]
    assert found["notify"]["found"] == "The latest alert to exec:false was not delivered: exit status 1"
    node.ask("reload")
    assert json.loads(node.ask("status --json")[0])["failing_receivers"] == {}


def test_a_receiver_is_tried_without_sending_it_anything() -> None:
    (port,) = free_ports(1)
    own = load_settings(sets=[f"notify.urls=http://{HOST}:{port}/hook"])
    (finding,) = check_alerts(own, {}, has_checks=False, has_peers=False, others_notify=False)
    assert finding.severity == "fail" and finding.message.endswith("(connect): refuses connections")
    with socket.create_server((HOST, port)) as receiver:
        assert not list(check_alerts(own, {}, has_checks=False, has_peers=False, others_notify=False))
        with receiver.accept()[0] as connection:
            assert connection.recv(1) == b""


def test_the_receivers_of_a_planned_node_are_tried(capsys: pytest.CaptureFixture[str]) -> None:
    port, closed = free_ports(2)
    own = settings(notify__urls=f"http://{HOST}:{closed}/hook")
    assert main(["doctor", "--listen", f"{HOST}:{port}", *own]) == 1
    assert f"cannot connect to http://{HOST}:{closed}/" in capsys.readouterr().out


def test_passing_checks_without_any_sender_of_alerts_get_a_note(
    spawn: Spawn, capsys: pytest.CaptureFixture[str]
) -> None:
    node: Node = spawn(Node, *free_ports(1), *settings(checks__web="{run='exec:true', affects=['htpp']}"))
    node.ask("checks")
    assert main(["doctor", node.address]) == 0
    report = capsys.readouterr().out
    assert "1 check passes" in report and "no member has notify.urls" in report
    assert 'checks.web.affects: "htpp" is not in [tags]' in report


def test_doctor_names_the_servers_that_the_balancer_cannot_reach(spawn, capsys):
    first, open_port, closed, *ports = free_ports(6)
    shop = settings(services__shop="{port_tag='http', fallback_check='tcp://{address}'}")
    lb = spawn(Node, first, *shop, *LONG_TIMEOUTS)

    def add_server(name, port, http):
        spawn(HeadlessNode, port, f"--name={name}", *settings(node__join=lb.address, tags__http=http))
        wait_until(lambda: name in "".join(lb.ask("services")))

    def run_doctor():
        assert main(["doctor", lb.address, "--json"]) == 0
        findings = json.loads(capsys.readouterr().out)["findings"]
        *failures, untested = [each for each in findings if each["about"] == "fallback"]
        assert "was not tested again" in untested["found"]
        return [(each["verdict"], each["found"]) for each in failures]

    ports.sort()
    with socket.create_server((HOST, open_port)):
        add_server("web-1", ports[0], open_port)
        assert run_doctor() == []
        add_server("web-2", ports[1], closed)
        add_server("web-3", ports[2], closed)
        servers = f"web-2 ({HOST}:{closed}), web-3 ({HOST}:{closed})"
        found = f"the fallback check of service shop fails on {servers}: refuses connections"
        assert run_doctor() == [("note", found)]
        with socket.create_server((HOST, closed)):
            assert run_doctor() == []


@pytest.mark.usefixtures("remote_loopback")
def test_receivers_are_tried_through_the_proxy_of_the_running_node(
    spawn: Spawn, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    port, proxy, receiver = free_ports(3)
    monkeypatch.setattr("os.environ", os.environ.copy())  # doctor changes it
    prefix = ("env", "no_proxy=", "NO_PROXY=", f"https_proxy={HOST}:{proxy}")
    node: Node = spawn(Node, port, *settings(notify__urls=f"https://{HOST}:{receiver}/"), prefix=prefix)
    node.ask("members")
    assert main(["doctor", node.address]) == 1
    assert f"proxy {HOST}:{proxy}: refuses connections" in capsys.readouterr().out
