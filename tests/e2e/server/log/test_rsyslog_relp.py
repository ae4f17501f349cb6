"""A real rsyslogd with the shipped configuration acknowledges events over RELP, with and without TLS."""

import json
import signal
from contextlib import closing
from unittest.mock import Mock

import pytest

from gossip.common.config.sinks import parse_sink
from gossip.core.settings import LogSettings
from gossip.ops.doctor.collectors import check_collectors
from gossip.server.log.ship import relp_transport, tcp
from gossip.server.log.ship.delivery import explain_failure
from gossip.server.log.ship.transports import create_transport
from tests.support.log.collectors import Rsyslogd, event_numbers, sample_events, send_all, shipping_logs
from tests.support.log.tcp_collector import view
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports, is_listening
from tests.support.tls import named_ca

NODE_NAME = "web-1.nodes.example.org"
SCHEMES = ["relp", "relp+tls"]


@pytest.fixture
def rsyslogd(tmp_path):
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    own = named_ca("Ours").issue_cert(HOST)
    own.cert_chain_pems[0].write_to_path(tmp_path / "collector.pem")
    own.private_key_pem.write_to_path(tmp_path / "collector.key")
    write_node_certificate(tmp_path, "Ours", NODE_NAME)
    collector = Rsyslogd(tmp_path, relp="relp+tls")
    collector.start()
    try:
        wait_until(lambda: all(map(is_listening, (collector.port, collector.relp_tls_port))), "rsyslogd")
        yield collector
    finally:
        collector.stop()


@pytest.fixture
def urls(rsyslogd, tmp_path):
    return {
        "relp": f"relp://{HOST}:{rsyslogd.relp_port}",
        "relp+tls": f"relp+tls://{HOST}:{rsyslogd.relp_tls_port}?ca={tmp_path}/ca.pem&cert={tmp_path}/node.pem",
    }


@pytest.fixture
def ship():
    with shipping_logs() as start:
        yield start


def write_node_certificate(directory, issuer, name):
    named_ca(issuer).issue_cert(name).private_key_and_cert_chain_pem.write_to_path(directory / "node.pem")


def explain_first_attempt(url, timeout_s=60.0):
    with closing(create_transport(parse_sink(url))) as transport, pytest.raises(OSError) as caught:
        transport.deliver([b"<30>1 - h gossipd - - - {}"], timeout_s)
    return explain_failure(caught.value, parse_sink(url))


@pytest.mark.parametrize("scheme", SCHEMES)
def test_each_event_arrives_once_and_intact_however_long(scheme, rsyslogd, urls, ship, tmp_path):
    events = sample_events()
    send_all(ship(tmp_path / "spool", urls[scheme]), events)
    assert [json.loads(line) for line in rsyslogd.lines()] == events


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_hang_a_kill_and_a_restart_lose_nothing(scheme, rsyslogd, urls, ship, tmp_path):
    log = ship(tmp_path / "spool", urls[scheme], batch_max_events=3000)
    log.emit_numbered(5000)
    wait_until(lambda: view(log).sent == 5000, "the first events")
    rsyslogd.send_signal(signal.SIGSTOP)
    log.emit_numbered(100)
    wait_until(lambda: view(log).lag_events == 100, "a backlog")
    rsyslogd.stop(signal.SIGKILL)
    wait_until(lambda: log.reports_named("shipping_failed"), "the failure")
    assert view(log).sent == 5000
    rsyslogd.start()
    wait_until(lambda: view(log).sent == 5100, "the backlog")
    rsyslogd.stop(signal.SIGTERM)
    log.emit_numbered(100)
    rsyslogd.start()
    wait_until(lambda: view(log).sent == 5200, "the last events")
    assert event_numbers(rsyslogd.lines()) == [*range(5200)]
    assert view(log).refused == 0


def test_an_event_beyond_the_collectors_limit_is_kept_and_blocks_nothing(rsyslogd, urls, ship, tmp_path):
    log = ship(tmp_path / "spool", urls["relp"])
    log.emit_numbered(2)
    log.emit_numbered(1, text="x" * 1_100_000)
    log.emit_numbered(5)
    wait_until(lambda: log.reports_named("event_refused") and not view(log).lag_events, "the rest")
    assert set(event_numbers(rsyslogd.lines())) == {*range(8)} - {2}
    (refused,) = (tmp_path / "spool").glob("*.refused.jsonl")
    assert event_numbers(refused.read_bytes().splitlines()) == [2]


@pytest.mark.parametrize("scheme", SCHEMES)
def test_sessions_are_renewed_without_a_warning_on_either_side(
    scheme, rsyslogd, urls, ship, tmp_path, monkeypatch
):
    monkeypatch.setattr(relp_transport, "_SESSION_AGE_MAX_S", 0.0)
    connect = Mock(wraps=tcp.connect)
    monkeypatch.setattr(tcp, "connect", connect)
    log = ship(tmp_path / "spool", urls[scheme], batch_max_events=1)
    log.emit_numbered(1)
    wait_until(lambda: view(log).sent, "the first event")
    earlier = rsyslogd.errors.read_text()  # about the connections that waited for its start
    log.emit_numbered(19)
    wait_until(lambda: view(log).sent == 20, "all events")
    assert event_numbers(rsyslogd.lines()) == [*range(20)]
    assert connect.call_count == 20  # a session for each batch
    assert log.reports == []
    assert rsyslogd.errors.read_text() == earlier


@pytest.mark.parametrize(("issuer", "name"), [("Theirs", NODE_NAME), ("Ours", "web-1.example.org")])
def test_the_sample_verifies_the_ca_and_the_name(issuer, name, rsyslogd, urls, ship, tmp_path):
    write_node_certificate(tmp_path, issuer, name)
    log = ship(tmp_path / "spool", urls["relp+tls"])
    log.emit_numbered(5)
    wait_until(lambda: log.reports or view(log).sent, "the outcome")
    assert view(log).sent == rsyslogd.size() == 0
    assert "certificate" in log.reports_named("shipping_failed")[0]["reason"]
    write_node_certificate(tmp_path, "Ours", NODE_NAME)
    wait_until(lambda: view(log).sent == 5, "the backlog")
    assert event_numbers(rsyslogd.lines()) == [*range(5)]


def test_each_wrong_url_gets_its_remedy(rsyslogd, tmp_path):
    with_tls = f"{HOST}:{rsyslogd.relp_tls_port}"
    assert "cert=FILE" in explain_first_attempt(f"relp+tls://{with_tls}?ca={tmp_path}/ca.pem")
    assert "ca=FILE" in explain_first_attempt(f"relp+tls://{with_tls}")
    assert "use relp+tls://" in explain_first_attempt(f"relp://{with_tls}")
    assert "does not use TLS" in explain_first_attempt(f"relp+tls://{HOST}:{rsyslogd.relp_port}")
    assert "needs syslog+tcp://" in explain_first_attempt(f"relp://{HOST}:{rsyslogd.port}", 1.0)
    assert rsyslogd.size() == 0


@pytest.mark.parametrize("scheme", [*SCHEMES, "syslog+tcp", "syslog+udp"])
def test_each_port_stores_the_events_of_any_app(scheme, rsyslogd, urls, ship, tmp_path):
    urls["syslog+tcp"] = f"syslog+tcp://{HOST}:{rsyslogd.port}?confirm_s=0"
    urls["syslog+udp"] = f"syslog+udp://{HOST}:{rsyslogd.port}"
    mark = "&" if "?" in urls[scheme] else "?"
    options = ["", *(f"{mark}app={app}" for app in ("gossipd-prod", "-", "/a[1]:", "x" * 48))]
    for count, option in enumerate(options, 1):
        ship(tmp_path / f"spool-{count}", urls[scheme] + option).emit_numbered(1, text=option)
        wait_until(lambda count=count: rsyslogd.size() and len(rsyslogd.lines()) == count, "the event")
    assert [json.loads(line)["previous"] for line in rsyslogd.lines()] == options


def test_the_sample_neither_captures_nor_loses_other_messages(tmp_path, ship):
    host_socket, host_log = tmp_path / "log", tmp_path / "syslog"
    others = ["from another program", "{main} started", '{"ts":"2026-12-17","level":"info","msg":"sold"}']
    host_rules = f"""
        module(load="imuxsock" SysSock.Name="{host_socket}")
        action(type="omfile" file="{host_log}")
    """
    rsyslogd = Rsyslogd(tmp_path, relp="relp", appended=host_rules)
    rsyslogd.start()
    try:
        wait_until(lambda: host_socket.exists() and is_listening(rsyslogd.relp_port), "rsyslogd")
        url = f"relp://{HOST}:{rsyslogd.relp_port}?app=prod"
        send_all(ship(tmp_path / "spool", url), sample_events()[:1])
        with closing(create_transport(parse_sink(url))) as transport:
            transport.deliver([f"<30>1 - h shop - - - {each}".encode() for each in others], 60.0)
        with closing(create_transport(parse_sink(f"syslog+unix://{host_socket}"))) as transport:
            transport.deliver([b'<30>app: {"from": "the host"}'], 60.0)
        wait_until(lambda: host_log.exists() and "the host" in host_log.read_text(), "the host's message")
    finally:
        rsyslogd.stop()
    assert [json.loads(line) for line in rsyslogd.lines()] == sample_events()[:1]
    stored = rsyslogd.out.with_name("other.log").read_text().splitlines()
    assert [line.partition(" shop ")[2] for line in stored] == others
    assert '"ts"' not in host_log.read_text() and "another program" not in host_log.read_text()


def test_anonymous_tls_gets_its_remedy(tmp_path):
    (port,) = free_ports(1)
    anonymous = f'input(type="imrelp" address="{HOST}" port="{port}" ruleset="gossipd" tls="on")'
    rsyslogd = Rsyslogd(tmp_path, relp="relp", appended=anonymous)
    rsyslogd.start()
    try:
        wait_until(lambda: is_listening(port), "rsyslogd")
        assert "anonymous TLS, give it a certificate" in explain_first_attempt(f"relp+tls://{HOST}:{port}")
    finally:
        rsyslogd.stop()


@pytest.mark.parametrize("scheme", SCHEMES)
def test_doctor_opens_a_session_and_sends_no_event(scheme, rsyslogd, urls):
    (finding,) = check_collectors(LogSettings(sinks=(urls[scheme],)))
    assert finding.severity == "ok" and finding.message.endswith("not tested: whether it stores events")
    assert rsyslogd.size() == 0
