"""Health checks: their definitions, their results, and how the results spread to other members."""

import shlex
import shutil
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from gossip.common.config.checks import CheckSpec, parse_check
from gossip.common.config.loader import load_settings
from gossip.core import events as ev
from gossip.core.settings import HealthSettings
from gossip.core.wire.health_tags import FailingCheck, HealthFailure
from gossip.core.wire.record import MAX_TAGS_BYTES, parse_record
from gossip.features.checks import checker as checks
from gossip.features.checks.checker import HealthChecker
from tests.support.alerts.scripted_http import OK, REQUESTS, StartServer, scripted_servers
from tests.support.config_helpers import error_of
from tests.support.core.harness import A, NodeHarness, events_of_type
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, free_ports

OFTEN = HealthSettings(every_s=0.02, timeout_s=5.0)


@pytest.mark.parametrize(
    ("text", "check"),
    [
        ("http://127.0.0.1:8080/health?full=1", CheckSpec("http", "http://127.0.0.1:8080/health?full=1")),
        ("https://web.example.org", CheckSpec("https", "https://web.example.org")),
        ("tcp://127.0.0.1:5432", CheckSpec("tcp", "127.0.0.1:5432")),
        ("tcp://[::1]:5432", CheckSpec("tcp", "[::1]:5432")),
        ("exec:/bin/disk-ok 'a b'", CheckSpec("exec", program=("/bin/disk-ok", "a b"))),
    ],
)
def test_a_check_is_a_url_a_tcp_port_or_a_program(text: str, check: CheckSpec) -> None:
    assert parse_check(text) == check


@pytest.mark.parametrize(
    "text",
    ["127.0.0.1:80", "http://", "http://a b/", "tcp://host", "tcp://host:x", "exec:", "ftp://a", "exec:'a"],
)
def test_an_invalid_check_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"expected |no closing"):
        parse_check(text)
    assert "checks.web" in error_of(sets=[f"checks.web={text}"])


@pytest.mark.skipif(sys.platform != "linux", reason="other systems complete the handshake")
def test_a_tcp_check_takes_no_place_in_a_backlog_but_fails_while_that_is_full() -> None:
    backlog = 5  # on a busy host, a delayed ACK may leave before its reset now and then
    with ExitStack() as stack:
        frozen = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=backlog))
        address = frozen.getsockname()
        check = parse_check(f"tcp://127.0.0.1:{address[1]}")
        assert [checks.run_check(check, DEADLINE_S) for _ in range(backlog + 3)] == [None] * (backlog + 3)
        for _ in range(backlog + 1):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(address)
        assert checks.run_check(check, 0.1) == "no answer within 0.1 s"


def test_checks_are_settings_with_user_defined_names() -> None:
    sets = ["checks.web=http://127.0.0.1/", "checks.db=tcp://127.0.0.1:5432", "checks.db="]
    assert load_settings(sets=sets).checks == {"web": "http://127.0.0.1/"}


class Page(BaseHTTPRequestHandler):
    status = 200

    def handle(self) -> None:
        with suppress(ConnectionError):  # a TLS client hangs up in the middle of the error page
            super().handle()

    def do_GET(self) -> None:
        self.send_response(self.status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def page() -> Iterator[str]:
    server = HTTPServer(("127.0.0.1", 0), Page)
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}/"
    server.shutdown()
    server.server_close()


class ResultRecorder:
    """Record the results that a HealthChecker reports."""

    def __init__(self, **checks: str) -> None:
        self.now: dict[str, str | None] = {}
        self.lacking: list[str] = []
        self.checks = HealthChecker(self.now.__setitem__, self.lacking.append)
        self.checks.configure(checks, OFTEN)

    def wait(self, name: str, why: str | None) -> None:
        wait_until(lambda: name in self.now and self.now[name] == why, f"{name}: {why}, not {self.now}")


def test_a_first_failure_is_retried_soon_whatever_the_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "_RETRY_MAX_S", 0.02)
    results = ResultRecorder()
    results.checks.configure({"db": "exec:false"}, HealthSettings(every_s=3600.0))
    results.wait("db", "exit status 1")
    results.checks.close()


def test_a_service_fails_and_recovers(page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)
    monkeypatch.setenv("DB_PASSWORD", "s3cret")
    full = tmp_path / "full"
    disk = f"exec:sh -c 'test ! -e {full} || {{ echo 97 % full; exit 1; }}'"
    results = ResultRecorder(
        web=page,
        db=f"tcp://127.0.0.1:{port}",
        disk=disk,
        none="exec:/no/such/program",
        mysql="exec:sh -c 'echo \"mysql: [Warning] Insecure.\"; echo No server; exit 1'",
        redis="exec:sh -c 'echo \"Warning: Insecure.\"; exit 1'",
        load="exec:sh -c 'echo \"WARNING: load 9\"; echo more; exit 1'",
        login="exec:sh -c 'echo $DB_PASSWORD is wrong at http://app:$DB_PASSWORD@db/; exit 1'",
        plain=page.replace("http", "https"),
    )
    results.wait("web", None)
    results.wait("db", "refuses connections")
    results.wait("disk", None)
    results.wait("login", "… is wrong at http://…@db/")
    results.wait("mysql", "No server")
    results.wait("redis", "Warning: Insecure.")
    results.wait("load", "WARNING: load 9")
    results.wait("none", "/no/such/program: No such file or directory")
    wait_until(lambda: (results.now.get("plain") or "").startswith("TLS: "), "a server that speaks no TLS")
    monkeypatch.setattr(Page, "status", 503)
    full.touch()
    results.wait("web", "HTTP 503")
    results.wait("disk", "97 % full")
    monkeypatch.setattr(Page, "status", 302)
    results.wait("web", None)
    results.checks.configure({}, OFTEN)
    assert set(results.now.values()) == {None}  # nothing that is no longer checked fails
    results.checks.close()


@pytest.mark.parametrize(
    ("program", "why"),
    [
        ("printf '\\033[1;31mCRITICAL\\033[0m: disk full\\r\\nmore\\n'; exit 2", "CRITICAL: disk full"),
        (
            "echo 'DISK CRITICAL - /var 3% free| /var=16106B;1331;1497;0;1664'; exit 2",
            "DISK CRITICAL - /var 3% free",
        ),
        ("echo 'HTTP CRITICAL: 503 |time=0.1s;;;0;10 size=312B;;;0;'; exit 2", "HTTP CRITICAL: 503"),
        ("echo 'level=error | code=500'; exit 2", "level=error | code=500"),
        ("echo 'FAIL | rc=2; /mnt is not mounted'; exit 2", "FAIL | rc=2; /mnt is not mounted"),
        ("echo 'FAIL | lag=93s exceeds 30s; db-2'; exit 2", "FAIL | lag=93s exceeds 30s; db-2"),
        ("echo 'health | db=UP;cache=DOWN'; exit 2", "health | db=UP;cache=DOWN"),
        ("curl -f http://127.0.0.1:{port}/", "curl: (7) Failed to connect to 127.0.0.1 port"),
        ("sh -xc 'ls /no/such'", "ls: cannot access '/no/such': No such file"),
        ("curl -f {page}", "curl: (22) The requested URL returned error: 503"),
        (
            "wget -O /dev/null http://127.0.0.1:{port}/",
            "Connecting to 127.0.0.1:{port}... failed: Connection refused.",
        ),
        ("python3 -c 'open(\"/no/such/file\")'", "FileNotFoundError: [Errno 2] No such file or directory"),
        ("echo Looking at the queue; sleep 60", "took longer than 1 s"),
    ],
)
def test_the_failure_reason_is_the_relevant_line_of_output(
    page: str, monkeypatch: pytest.MonkeyPatch, program: str, why: str
) -> None:
    if shutil.which(program.split()[0]) is None:
        pytest.skip(f"needs {program.split()[0]}")
    monkeypatch.setattr(Page, "status", 503)
    (port,) = free_ports(1)
    program, why = (text.replace("{port}", str(port)).replace("{page}", page) for text in (program, why))
    results = ResultRecorder()
    timeout_s = 1.0 if "1 s" in why else DEADLINE_S
    results.checks.configure(
        {"web": f"exec:sh -c {shlex.quote(program)}"}, HealthSettings(every_s=0.02, timeout_s=timeout_s)
    )
    wait_until(lambda: "web" in results.now, "a failure")
    results.checks.close()
    assert (results.now["web"] or "").startswith(why)


@pytest.fixture
def answering() -> Iterator[StartServer]:
    with scripted_servers() as start:
        yield start


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (f"HTTP/1.1 103 x\nLink: </a>\n\n{OK}", None),
        ("HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\nno number", None),
        ("HTTP/1.1 200 OK\nContent-Encoding: gzip\nContent-Length: 9999999\n\nx", None),
        ("HTTP/1.1 308 x\nLocation: http://a..b/\n\n", None),
        ("", "closed the connection without a response"),
        ("220 mail\n", "sent a response that is not HTTP"),
        ("HTTP/1.1 200 OK\n" + "A: b\n" * 200, "sent a response that is not HTTP"),
    ],
)
def test_only_the_http_status_counts(answering: StartServer, answer: str, why: str | None) -> None:
    results = ResultRecorder()
    results.checks.configure({"web": f"{answering(answer)}/ä?€"}, OFTEN)
    results.wait("web", why)
    results.checks.close()
    assert REQUESTS[0][:2] == ("GET", "/%C3%A4?%E2%82%AC")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_service_that_hangs_fails(scheme: str, closes_its_sockets: None) -> None:
    from gevent import socket

    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        results = ResultRecorder()
        url = f"{scheme}://127.0.0.1:{silent.getsockname()[1]}/"
        results.checks.configure({"web": url}, HealthSettings(every_s=0.02, timeout_s=0.1))
        results.wait("web", "no answer within 0.1 s")
        results.checks.close()


# Propagation to other members.


def test_all_members_learn_that_a_host_is_unhealthy_and_why() -> None:
    world = NodeHarness(tags={"role": "web"})
    world.admit(A)
    (results,) = events_of_type(
        world.node.set_health_check_result("web", "HTTP 503", world.now), ev.MemberUnhealthy
    )
    assert results.why == "web fails: HTTP 503"
    word = parse_record(world.node.local_record.line)
    since = int(world.now.wall)
    assert word is not None
    assert word.health_failure == HealthFailure(
        since, "web fails: HTTP 503", (FailingCheck("web", since, "HTTP 503"),)
    )
    assert word.tags == {"role": "web"}
    own = world.node.views.members(world.now)[0]
    assert (own.unhealthy_reason, own.usable) == ("web fails: HTTP 503", False)
    world.mono += 60
    assert (
        events_of_type(world.node.set_health_check_result("web", "HTTP 503", world.now), ev.MemberUnhealthy)
        == []
    )
    (well,) = events_of_type(world.node.set_health_check_result("web", None, world.now), ev.MemberHealthy)
    assert well.after_s == 60
    assert world.node.views.members(world.now)[0].usable


def test_a_drained_host_stays_drained_across_a_restart() -> None:
    world = NodeHarness()
    world.node.drain("new disk", world.now)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    assert (
        world.node.local_record.health_failure is not None
        and world.node.local_record.health_failure.why == "drained: new disk"
    )
    world.node.drain(None, world.now)
    assert world.node.local_record.health_failure is None


def test_an_unhealthy_member_is_left_out_unless_the_settings_keep_it() -> None:
    for keep_ill in (False, True):
        world = NodeHarness(health={"keep_ill": keep_ill})
        other = NodeHarness(own=A)
        other.node.drain("", other.now)
        results = world.connect_and_reply(A, other.node.local_record)
        assert [event.why for event in events_of_type(results, ev.MemberUnhealthy)] == ["drained"]
        assert world.node.views.members(world.now)[1].usable is keep_ill


def test_a_health_failure_fits_into_a_record_with_any_tags() -> None:
    world = NodeHarness(tags={"a": "x" * (MAX_TAGS_BYTES - 40)})
    world.node.set_health_check_result("web", "a long story " * 10, world.now)
    ill = world.node.local_record.health_failure
    assert ill is not None and ill.why.startswith("web fails: a long")
    assert parse_record(world.node.local_record.line).health_failure == ill


def test_a_check_that_fails_on_another_host_is_expedited(tmp_path: Path) -> None:
    results = ResultRecorder()
    results.checks.configure(
        {"web": f"exec:test ! -e {tmp_path}/ill"}, HealthSettings(every_s=600.0, timeout_s=5.0)
    )
    results.wait("web", None)
    (tmp_path / "ill").touch()
    results.checks.expedite({"db": "HTTP 503", "web": ""})
    results.wait("web", "exit status 1")
    results.checks.close()
