"""Checks of this machine's services: what they find, and who hears of it."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import gevent
import pytest

from gossip.config.checks import CheckSpec, parse_check
from gossip.config.loader import load_settings
from gossip.core import events as ev
from gossip.core.settings import HealthSettings
from gossip.core.wire.health_tags import FailingCheck, HealthFailure
from gossip.core.wire.record import MAX_TAGS_BYTES, parse_record
from gossip.health import checks
from gossip.health.checks import HealthChecker
from tests.support.alerts.scripted_http import OK, REQUESTS, StartServer, scripted_servers
from tests.support.config_helpers import error_of
from tests.support.core.harness import A, NodeHarness, events_of_type
from tests.support.peers import until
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
def test_a_check_is_a_web_address_a_port_or_a_program(text: str, check: CheckSpec) -> None:
    assert parse_check(text) == check


@pytest.mark.parametrize(
    "text",
    ["127.0.0.1:80", "http://", "http://a b/", "tcp://host", "tcp://host:x", "exec:", "ftp://a", "exec:'a"],
)
def test_anything_else_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"expected |no closing"):
        parse_check(text)
    assert "checks.web" in error_of(sets=[f"checks.web={text}"])


def test_checks_are_settings_with_names_of_ones_own() -> None:
    sets = ["checks.web=http://127.0.0.1/", "checks.db=tcp://127.0.0.1:5432", "checks.db="]
    assert load_settings(sets=sets).checks == {"web": "http://127.0.0.1/"}


class Page(BaseHTTPRequestHandler):
    status = 200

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


class Told:
    """What the node hears of its checks."""

    def __init__(self, **checks: str) -> None:
        self.now: dict[str, str | None] = {}
        self.lacking: list[str] = []
        crashes: list[gevent.Greenlet] = []
        self.checks = HealthChecker(self.now.__setitem__, self.lacking.append, crashes.append, 1024)
        self.checks.configure(checks, OFTEN)

    def wait(self, name: str, why: str | None) -> None:
        until(lambda: name in self.now and self.now[name] == why, f"{name}: {why}, not {self.now}")


def test_a_first_failure_is_looked_at_soon_however_rare_the_check_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "_RETRY_MAX_S", 0.02)
    told = Told()
    told.checks.configure({"db": "exec:false"}, HealthSettings(every_s=3600.0))
    told.wait("db", "exit status 1")
    told.checks.close()


def test_a_service_fails_and_is_well_again(
    page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    monkeypatch.setenv("DB_PASSWORD", "s3cret")
    full = tmp_path / "full"
    disk = f"exec:sh -c 'test ! -e {full} || {{ echo 97 % full; exit 1; }}'"
    told = Told(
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
    told.wait("web", None)
    told.wait("db", "refuses connections")
    told.wait("disk", None)
    told.wait("login", "… is wrong at http://…@db/")
    told.wait("mysql", "No server")
    told.wait("redis", "Warning: Insecure.")
    told.wait("load", "WARNING: load 9")
    told.wait("none", "/no/such/program: No such file or directory")
    until(lambda: (told.now.get("plain") or "").startswith("TLS: "), "a server that speaks no TLS")
    monkeypatch.setattr(Page, "status", 503)
    full.touch()
    told.wait("web", "HTTP 503")
    told.wait("disk", "97 % full")
    monkeypatch.setattr(Page, "status", 302)
    told.wait("web", None)
    told.checks.configure({}, OFTEN)
    assert set(told.now.values()) == {None}  # nothing that is no longer checked fails
    told.checks.close()


@pytest.mark.parametrize(
    ("program", "why"),
    [
        ("printf '\\033[1;31mCRITICAL\\033[0m: disk full\\r\\nmore\\n'; exit 2", "CRITICAL: disk full"),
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
def test_people_read_the_line_that_says_why(
    page: str, monkeypatch: pytest.MonkeyPatch, program: str, why: str
) -> None:
    if shutil.which(program.split()[0]) is None:
        pytest.skip(f"needs {program.split()[0]}")
    monkeypatch.setattr(Page, "status", 503)
    (port,) = free_ports(1)
    program, why = (text.replace("{port}", str(port)).replace("{page}", page) for text in (program, why))
    told = Told()
    timeout_s = 1.0 if "1 s" in why else DEADLINE_S
    told.checks.configure(
        {"web": f"exec:sh -c {shlex.quote(program)}"}, HealthSettings(every_s=0.02, timeout_s=timeout_s)
    )
    until(lambda: "web" in told.now, "a failure")
    told.checks.close()
    assert (told.now["web"] or "").startswith(why)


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
        ("", "closes the connection without an answer"),
        ("220 mail\n", "answers no HTTP"),
        ("HTTP/1.1 200 OK\n" + "A: b\n" * 200, "answers no HTTP"),
    ],
)
def test_only_the_status_of_an_answer_counts(answering: StartServer, answer: str, why: str | None) -> None:
    told = Told()
    told.checks.configure({"web": f"{answering(answer)}/ä?€"}, OFTEN)
    told.wait("web", why)
    told.checks.close()
    assert REQUESTS[0][:2] == ("GET", "/%C3%A4?%E2%82%AC")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_service_that_hangs_fails(scheme: str, closes_its_sockets: None) -> None:
    from gevent import socket

    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        told = Told()
        url = f"{scheme}://127.0.0.1:{silent.getsockname()[1]}/"
        told.checks.configure({"web": url}, HealthSettings(every_s=0.02, timeout_s=0.1))
        told.wait("web", "no answer within 0.1 s")
        told.checks.close()


# What others hear.


def test_all_members_hear_that_a_machine_should_not_be_used_and_why() -> None:
    world = NodeHarness(tags={"role": "web"})
    world.admit(A)
    (told,) = events_of_type(
        world.node.set_health_check_result("web", "HTTP 503", world.now), ev.MemberUnhealthy
    )
    assert told.why == "web fails: HTTP 503"
    word = parse_record(world.node.local_record.line)
    since = int(world.now.wall)
    assert word is not None
    assert word.health_failure == HealthFailure(
        since, "web fails: HTTP 503", (FailingCheck("web", since, "HTTP 503"),)
    )
    assert word.tags == {"role": "web"}
    own = world.node.views.members(world.now)[0]
    assert (own.ill, own.usable) == ("web fails: HTTP 503", False)
    world.mono += 60
    assert (
        events_of_type(world.node.set_health_check_result("web", "HTTP 503", world.now), ev.MemberUnhealthy)
        == []
    )
    (well,) = events_of_type(world.node.set_health_check_result("web", None, world.now), ev.MemberHealthy)
    assert well.after_s == 60
    assert world.node.views.members(world.now)[0].usable


def test_a_drained_machine_stays_so_across_a_restart() -> None:
    world = NodeHarness()
    world.node.drain("new disk", world.now)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    assert (
        world.node.local_record.health_failure is not None
        and world.node.local_record.health_failure.why == "drained: new disk"
    )
    world.node.drain(None, world.now)
    assert world.node.local_record.health_failure is None


def test_a_member_is_left_out_while_it_says_so_unless_the_settings_keep_it() -> None:
    for keep_ill in (False, True):
        world = NodeHarness(health={"keep_ill": keep_ill})
        other = NodeHarness(own=A)
        other.node.drain("", other.now)
        told = world.connect_and_reply(A, other.node.local_record)
        assert [event.why for event in events_of_type(told, ev.MemberUnhealthy)] == ["drained"]
        assert world.node.views.members(world.now)[1].usable is keep_ill


def test_that_a_machine_fails_fits_beside_any_tags() -> None:
    world = NodeHarness(tags={"a": "x" * (MAX_TAGS_BYTES - 40)})
    world.node.set_health_check_result("web", "a long story " * 10, world.now)
    ill = world.node.local_record.health_failure
    assert ill is not None and "web fails: a long".startswith(ill.why)
    assert parse_record(world.node.local_record.line).health_failure == ill  # type: ignore[union-attr]


def test_what_fails_on_another_machine_is_checked_at_once(tmp_path: Path) -> None:
    told = Told()
    told.checks.configure(
        {"web": f"exec:test ! -e {tmp_path}/ill"}, HealthSettings(every_s=600.0, timeout_s=5.0)
    )
    told.wait("web", None)
    (tmp_path / "ill").touch()
    told.checks.expedite({"db": "HTTP 503", "web": ""})
    told.wait("web", "exit status 1")
    told.checks.close()
