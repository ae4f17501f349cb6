"""Before a start, `doctor` connects to each log collector, and sends nothing."""

import socket
import ssl
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.core.settings import LogSettings
from gossip.core.sink_schemes import COLLECTOR_SCHEMES
from gossip.ops.doctor.collectors import check_collectors
from gossip.ops.doctor.findings import Finding
from tests.support.log.tcp_collector import Collector, server_context
from tests.support.processes import HOST, free_ports, settings

OVER_TCP = [name for name, scheme in COLLECTOR_SCHEMES.items() if scheme.transport in ("tcp", "http")]


def check(url: str) -> Finding:
    (finding,) = check_collectors(LogSettings(sinks=("stdout", url)))
    return finding


def test_a_collector_that_is_down_changes_no_exit_status(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    port, closed = free_ports(2)
    options = settings(log__sinks=f"http://me:hunter2@{HOST}:{closed}/", log__spool_dir=tmp_path / "spool")
    assert main(["doctor", "--listen", f"{HOST}:{port}", *options]) == 0
    report = capsys.readouterr().out
    assert f"cannot connect to http://{HOST}:{closed}/" in report
    assert "cannot reach a log collector" in report.splitlines()[-1]
    assert "hunter2" not in report and not (tmp_path / "spool").exists()


@pytest.mark.parametrize("name", OVER_TCP)
def test_each_scheme_connects_and_sends_nothing(tmp_path: Path, name: str) -> None:
    scheme = COLLECTOR_SCHEMES[name]
    context = server_context(tmp_path)
    collector = Collector(ssl_context=context) if scheme.is_tls else Collector()
    url = f"{name}://{HOST}:{collector.server.server_port}"
    if scheme.is_tls:
        assert "ca=FILE" in check(url).message
        url += f"{scheme.options_mark}ca={tmp_path}/ca.pem"
    finding = check(url)
    assert finding.severity == "ok" and "not tested" in finding.message
    if scheme.is_tls:
        context.verify_mode = ssl.CERT_REQUIRED
        assert "certificate" in check(url).message
    collector.server.stop()
    assert collector.lines == []
    assert check(url).message.startswith("cannot connect")


def test_udp_is_reported_as_untested() -> None:
    finding = check(f"syslog+udp://{HOST}:{free_ports(1)[0]}")
    assert finding.severity == "note" and "not tested" in finding.message


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
def test_a_local_syslog_socket(tmp_path: Path, kind: int) -> None:
    url = f"syslog+unix://{tmp_path}/log"
    with socket.socket(socket.AF_UNIX, kind) as daemon:
        daemon.bind(f"{tmp_path}/log")
        if kind == socket.SOCK_STREAM:
            daemon.listen()
        assert check(url).severity == "ok"
    assert check(url).message.startswith("cannot connect")


@pytest.mark.usefixtures("remote_loopback")
def test_a_proxy_that_fails_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    proxy, collector = free_ports(2)
    monkeypatch.setenv("https_proxy", f"{HOST}:{proxy}")
    monkeypatch.setenv("no_proxy", "")
    finding = check(f"https://{HOST}:{collector}/")
    assert finding.severity == "fail" and "no_proxy" in finding.message
