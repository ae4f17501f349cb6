"""TCP sinks lose no event: through a real HAProxy, and to a real syslog-ng."""

import json
import os
import signal
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.outside.programs import CACHE_DIR, debian, debian_unpacked
from tests.support.log.collectors import (
    Rsyslogd,
    ShippingLog,
    ShippingLogFactory,
    event_numbers,
    sample_events,
    shipping_logs,
)
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports, is_listening
from tests.support.tls import named_ca

HAPROXY = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 50s
    timeout server 50s
    {option}
listen logs
    bind {host}:{port}
    server collector {host}:{collector_port} {check}
"""
SYSLOG_NG = """
@version: current
options {{ log-msg-size(1048576); keep-hostname(yes); use-dns(no); }};
source lines {{ network(ip({host}) port({lines_port}) flags(syslog-protocol)); }};
source counted {{ syslog(ip({host}) port({counted_port})); }};
source local {{ unix-dgram("{socket}"); }};
destination events {{ file("{out}" template("$PROGRAM $LEVEL $MESSAGE\\n")); }};
log {{ source(lines); source(counted); source(local); destination(events); flags(flow-control); }};
"""


@pytest.fixture
def ship() -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def run_until_cleanup(
    cleanup: ExitStack, *command: str | Path, **environment: str
) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(command, env=os.environ | environment)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def numbers_in(path: Path) -> list[int]:
    """Return the numbers of the events in a collector's file. A killed collector may leave a partial line."""
    lines = path.read_bytes().split(b"\n")[:-1] if path.exists() else []
    return event_numbers([line[line.rindex(b'{"ts"') :] for line in lines])


def wait_until_confirmed(log: ShippingLog, count: int) -> None:
    wait_until(lambda: log.router.shipper_views()[0].sent == count, "all confirmed", 120)


@pytest.mark.parametrize(
    ("option", "check"),
    [
        ("", ""),
        ("", "check inter 200ms"),
        ("option abortonclose", ""),
        ("retries 8", ""),
    ],
    ids=["defaults", "health checks", "abortonclose", "retries for longer than confirm_s"],
)
def test_no_event_is_lost_behind_haproxy_while_the_collector_restarts(
    option: str, check: str, ship: ShippingLogFactory, cleanup: ExitStack, tmp_path: Path
) -> None:
    collector = Rsyslogd(tmp_path)
    cleanup.callback(collector.stop)
    collector.start()
    (port,) = free_ports(1)
    config = tmp_path / "haproxy.cfg"
    config.write_text(
        HAPROXY.format(option=option, check=check, host=HOST, port=port, collector_port=collector.port)
    )
    run_until_cleanup(cleanup, debian("haproxy"), "-db", "-f", config)
    log = ship(tmp_path / "spool", f"syslog+tcp://{HOST}:{port}")
    log.emit_numbered(100)
    wait_until(lambda: len(set(numbers_in(collector.out))) == 100, "the first events")

    collector.stop(signal.SIGKILL)
    retries = log.router.shipper_views()[0].retries
    wait_until(
        lambda: log.emit_numbered(1) or log.router.shipper_views()[0].retries >= retries + 2, "two failures"
    )
    assert log.reports[-1][0] == "shipping_failed"
    collector.start()
    log.emit_numbered(100)
    wait_until_confirmed(log, log.emitted)
    assert set(numbers_in(collector.out)) == set(range(log.emitted))
    assert log.reports[-1][0] == "shipping_resumed"


class SyslogNg:
    """A real syslog-ng that writes the program, the level and the text of each message to `out`."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self._home = CACHE_DIR / "syslog-ng"
        self._program = debian_unpacked("syslog-ng-core", "syslog-ng", "usr/sbin/syslog-ng")
        self._directory = directory
        self._cleanup = cleanup
        self.out = directory / "events"
        lines_port, counted_port = free_ports(2)
        socket = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "log")
        self.urls = {
            "newline": f"syslog+tcp://{HOST}:{lines_port}",
            "octet-counting": f"syslog+tcp://{HOST}:{counted_port}?confirm_s=1&framing=octet-counting",
            "unix": f"syslog+unix://{socket}",
        }
        places = {"lines_port": lines_port, "counted_port": counted_port, "socket": socket, "out": self.out}
        (directory / "syslog-ng.conf").write_text(SYSLOG_NG.format(host=HOST, **places))

    def start(self) -> subprocess.Popen[bytes]:
        libraries = {str(path.parent) for path in self._home.rglob("lib*.so*")}
        modules = next(self._home.rglob("libafsocket.so")).parent
        files = {"cfgfile": "syslog-ng.conf", "persist-file": "persist", "pidfile": "pid", "control": "ctl"}
        options = [f"--{name}={self._directory / file}" for name, file in files.items()]
        return run_until_cleanup(
            self._cleanup,
            *(self._program, "--foreground", "--no-caps", f"--module-path={modules}", *options),
            LD_LIBRARY_PATH=":".join(libraries),
        )


@pytest.mark.parametrize("transport", ["newline", "octet-counting", "unix"])
def test_syslog_ng_gets_each_event_as_a_message_of_its_own(
    transport: str, ship: ShippingLogFactory, cleanup: ExitStack, tmp_path: Path
) -> None:
    collector = SyslogNg(tmp_path, cleanup)
    collector.start()
    events = [event for event in sample_events() if len(json.dumps(event)) < 60_000]
    log = ship(tmp_path / "spool", collector.urls[transport])
    for event in events:
        log.router.write(json.dumps(event).encode() + b"\n")
    wait_until_confirmed(log, len(events))
    wait_until(
        lambda: collector.out.exists() and collector.out.read_text().count("\n") >= len(events), "all written"
    )
    messages = [line.split(" ", 2) for line in collector.out.read_text().splitlines()]
    assert [json.loads(text) for *_, text in messages] == events
    assert {(program, level) for program, level, _ in messages} == {
        ("gossipd", level) for level in ("debug", "info", "warning", "err")
    }


def test_no_event_is_lost_while_syslog_ng_is_killed_and_restarted(
    ship: ShippingLogFactory, cleanup: ExitStack, tmp_path: Path
) -> None:
    collector = SyslogNg(tmp_path, cleanup)
    first = collector.start()
    log = ship(tmp_path / "spool", collector.urls["newline"])
    wait_until(lambda: log.emit_numbered(10) or numbers_in(collector.out), "the first events")
    log.emit_numbered(2000)
    first.kill()
    first.wait()
    log.emit_numbered(2000)
    collector.start()
    wait_until_confirmed(log, log.emitted)
    assert set(numbers_in(collector.out)) == set(range(log.emitted))


def test_ten_nodes_fit_into_the_ten_connections_of_syslog_ng(
    ship: ShippingLogFactory, cleanup: ExitStack, tmp_path: Path
) -> None:
    collector = SyslogNg(tmp_path, cleanup)
    collector.start()
    logs = [ship(tmp_path / str(number), collector.urls["octet-counting"]) for number in range(10)]

    def have_all_confirmed_twice() -> bool:
        for log, counts in zip(logs, confirmed, strict=True):
            log.emit_numbered(1)
            counts.add(log.router.shipper_views()[0].sent)
        return min(map(len, confirmed)) > 2

    confirmed: list[set[int]] = [set() for _ in logs]
    wait_until(have_all_confirmed_twice, "confirmations while all nodes keep logging")
    for log in logs:
        wait_until_confirmed(log, log.emitted)
    emitted = sum(log.emitted for log in logs)
    assert emitted <= len(numbers_in(collector.out)) < 1.2 * emitted


@pytest.mark.parametrize("option", ["confirm=sent", "confirm_s=0", "confirm_s=0.2", "confirm_s=0.2&app=prod"])
def test_the_tls_input_of_the_rsyslog_sample_takes_events_only_with_a_trusted_certificate(
    option: str, ship: ShippingLogFactory, cleanup: ExitStack, tmp_path: Path
) -> None:
    modules = f"usr/lib/{sysconfig.get_config_var('MULTIARCH')}/rsyslog"
    driver = debian_unpacked("rsyslog-gnutls", "rsyslog-gnutls", f"{modules}/lmnsd_gtls.so")
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    own = named_ca("Ours").issue_cert(HOST)
    own.cert_chain_pems[0].write_to_path(tmp_path / "collector.pem")
    own.private_key_pem.write_to_path(tmp_path / "collector.key")
    collector = Rsyslogd(tmp_path, f"/{modules}/:{driver.parent}/")
    cleanup.callback(collector.stop)
    collector.start()
    certificate = tmp_path / "node.pem"
    named_ca("Theirs").issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(certificate)
    wait_until(lambda: is_listening(collector.tls_port), "rsyslogd")

    url = f"syslog+tls://{HOST}:{collector.tls_port}?ca={tmp_path}/ca.pem&cert={certificate}&{option}"
    log = ship(tmp_path / "spool", url)
    log.emit_numbered(5)
    wait_until(lambda: log.reports or log.router.shipper_views()[0].sent, "the outcome")
    assert log.router.shipper_views()[0].sent == 0
    assert "certificate" in str(log.reports[0][1]["reason"])
    own.private_key_and_cert_chain_pem.write_to_path(certificate)
    wait_until_confirmed(log, 5)
    wait_until(lambda: set(numbers_in(collector.out)) == set(range(5)), "all written")
