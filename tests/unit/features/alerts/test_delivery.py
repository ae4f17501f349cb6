"""Delivery of alerts to webhooks, ntfy and programs, and the redaction of their secrets."""

import json
import socket
import time
from collections.abc import Iterator
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from gevent import get_hub

from gossip.cli.main import main
from gossip.common.config.loader import load_settings
from gossip.common.config.receivers import ReceiverSpec, parse_receiver
from gossip.core.redaction import format_setting
from gossip.features.alerts.delivery import MaybeDelivered, NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from gossip.server.net.outbound import dial
from tests.support.alerts.scripted_http import OK, REQUESTS, StartServer, scripted_servers
from tests.support.config_helpers import error_of
from tests.support.processes import free_ports

TEXT = AlertMessage("web-1 is dead.", {"event": "lost", "alive": 2})
KEY = "T0/B0/abcdEFGHijklMNOPqrstUVWX"
URL = f"https://hooks.slack.com/services/{KEY}"


@pytest.mark.parametrize(
    ("text", "recipient"),
    [
        (URL, ReceiverSpec("json", "https://hooks.slack.com/…", URL)),
        ("https://ntfy.sh/topic", ReceiverSpec("ntfy", "https://ntfy.sh/…", "https://ntfy.sh/topic")),
        ("https://ntfy.h/t", ReceiverSpec("ntfy", "https://ntfy.h/…", "https://ntfy.h/t")),
        ("ntfy+http://h:80/t", ReceiverSpec("ntfy", "ntfy+http://h:80/…", "http://h:80/t")),
        (
            "https://discord.com/api/webhooks/1/x",
            ReceiverSpec("json", "https://discord.com/…", "https://discord.com/api/webhooks/1/x/slack"),
        ),
        (
            "https://canary.discord.com/api/webhooks/1/x?thread_id=2",
            ReceiverSpec(
                "json",
                "https://canary.discord.com/…",
                "https://canary.discord.com/api/webhooks/1/x/slack?thread_id=2",
            ),
        ),
        (
            "exec:/bin/sms --to 'a b'",
            ReceiverSpec("exec", "exec:/bin/sms", program=("/bin/sms", "--to", "a b")),
        ),
    ],
)
def test_a_receiver_is_a_url_or_a_program(text: str, recipient: ReceiverSpec) -> None:
    assert parse_receiver(text) == recipient


@pytest.mark.parametrize(
    "text",
    [
        f"ftp://h/{KEY}",
        f"h.example/{KEY}",
        f"http://h:x/{KEY}",
        "https://ntfy.sh/",
        "exec:",
        "exec:'a",
        f"x+{URL}",
        f"http:/h/{KEY}",
        f"http:\\\\h\\{KEY}",
        f"https://me:pa/{KEY}@h/",
        f"https://h/services {KEY}",
        f"“https://h/{KEY}”",
        "https://hooks.slack.com/services/…",
    ],
)
def test_an_invalid_receiver_is_refused_without_showing_its_secret(text: str) -> None:
    for error in (
        error_of(sets=[f"notify.urls={text}"]),
        error_of(sets=[f'notify.urls=["{text}", "{URL}"]']),
    ):
        assert "notify.urls" in error and ("expected" in error or "quotation" in error)
        assert not any(part in error for part in KEY.split("/")[2:])


def test_one_string_may_list_several_receivers() -> None:
    text = f" {URL}, ntfy+https://h/t;exec:cat "
    assert load_settings(sets=[f"notify.urls={text}"]).notify.urls == (URL, "ntfy+https://h/t", "exec:cat")
    program = "exec:curl -d @- https://h/a, https://h/b"
    assert load_settings(sets=[f'notify.urls=["{program}"]']).notify.urls == (program,)


def test_a_receiver_url_is_displayed_as_its_host_only() -> None:
    urls = load_settings(sets=[f"notify.urls={URL}"]).notify.urls
    assert urls == (URL,) and format_setting(urls) == "https://hooks.slack.com/…"


@pytest.mark.parametrize("url", [URL, URL.removeprefix("https://")])
def test_a_redacted_command_is_still_a_valid_receiver(url: str) -> None:
    """`doctor` reads a running node's settings in redacted form."""
    (command,) = load_settings(sets=[f"notify.urls=exec:sh -c 'curl -d @- {url}'"]).notify.urls
    assert parse_receiver(format_setting(command)).program == ("sh", "…")


class Chat(BaseHTTPRequestHandler):
    """A webhook that records requests, and rejects them as `refuses` specifies."""

    got: list[tuple[str, Any, dict[str, str]]]
    refuses = 0

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.refuses == -1:
            return  # close without an answer
        is_json = self.headers["Content-Type"] == "application/json"
        data = json.loads(body) if is_json else body
        is_refused = self.refuses and (self.refuses != 400 or len(data) > 1)
        if not is_refused:
            self.got.append((self.path, data, dict(self.headers)))
        self.send_response(self.refuses if is_refused else 200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr(Chat, "got", [], raising=False)
    server = HTTPServer(("127.0.0.1", 0), Chat)
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://me:pass@127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


def post(url: str) -> list[str]:
    """Send a message; return what was said of the state of the call."""
    said: list[str] = []

    def compose() -> AlertMessage:
        said.append("sending")
        return TEXT

    send_alert(parse_receiver(url), compose)
    return said


def test_webhooks_and_ntfy_get_a_format_that_they_accept(chat: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert post(f"{chat}/hook?a=b") == ["sending"]
    post(f"ntfy+{chat}/topic")
    monkeypatch.setattr(Chat, "refuses", 400)
    post(f"{chat}/strict")
    (path, data, headers), (_, plain, ntfy), (_, strict, _) = Chat.got
    assert (path, data) == ("/hook?a=b", {"text": TEXT.text, "event": "lost", "alive": 2})
    assert headers["Authorization"] == "Basic bWU6cGFzcw=="
    assert (plain, ntfy["Priority"]) == (TEXT.text, "urgent")
    assert strict == {"text": TEXT.text}


@pytest.mark.parametrize(
    ("query", "header"),
    [("priority=low", None), ("tags=a&p=2", None), ("title=p", "urgent"), ("prio=", "urgent")],
)
def test_a_priority_in_the_ntfy_url_replaces_the_header(chat: str, query: str, header: str | None) -> None:
    post(f"ntfy+{chat}/topic?{query}")
    ((path, _, headers),) = Chat.got
    assert (path, headers.get("Priority")) == (f"/topic?{query}", header)


def test_the_sender_learns_whether_the_alert_was_delivered(
    chat: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Chat, "refuses", 503)
    with pytest.raises(NotDelivered, match="HTTP 503"):
        post(f"{chat}/x")
    monkeypatch.setattr(Chat, "refuses", -1)
    with pytest.raises(MaybeDelivered):
        post(f"{chat}/x")
    nobody = f"http://127.0.0.1:{free_ports(1)[0]}/x"
    with pytest.raises(NotDelivered, match="refuses connections"):
        post(nobody)


@pytest.fixture
def answering() -> Iterator[StartServer]:
    with scripted_servers() as start:
        yield start


@pytest.mark.parametrize("status", [301, 307, 308])
def test_a_redirect_is_followed(answering: StartServer, status: int) -> None:
    post(f"{answering(f'HTTP/1.1 {status} x{chr(10)}Location: /new?a=b{chr(10) * 2}', OK)}/old")
    assert REQUESTS == [("POST", "/old", "Basic bWU6cGFzcw=="), ("POST", "/new?a=b", "Basic bWU6cGFzcw==")]


def test_a_redirect_to_another_host_drops_the_password(answering: StartServer) -> None:
    new = answering(OK).replace("me:pass@127.0.0.1", "localhost")
    post(answering(f"HTTP/1.1 308 x\nLocation: {new}/\n\n"))
    assert REQUESTS[1:] == [("POST", "/", "")]


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        ("HTTP/1.1 302 x\nLocation: /login\n\n", "HTTP 302"),
        ("HTTP/1.1 301 x\n\n" * 8, "HTTP 301"),
        ("HTTP/1.1 301 x\nLocation: http://a..b/\n\n", "unusable URL"),
        ("HTTP/1.1 301 x\nLocation: ftp://h/\n\n", "unusable URL"),
        pytest.param(f"HTTP/1.1 301 x\nLocation: /{'a' * 9000}\n\n", "more than 8,192", id="long location"),
        ("HTTP/1.1 429 x\nRetry-After: 200\n\n", "rate limited for 200 s"),
    ],
)
def test_an_unusable_redirect_is_a_failure(answering: StartServer, answer: str, why: str) -> None:
    with pytest.raises(NotDelivered, match=why):
        post(answering(answer))


@pytest.mark.parametrize(
    ("answer", "why"),
    [("", "without a response"), ("220 mail\n", "not HTTP"), ("HTTP/1.1 103 x\n\n" * 30, "not HTTP")],
)
def test_an_invalid_response_means_maybe_delivered(answering: StartServer, answer: str, why: str) -> None:
    with pytest.raises(MaybeDelivered, match=why):
        post(answering(answer))


def test_an_unresponsive_address_is_skipped(answering: StartServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """This is common with IPv6 addresses, which are tried first."""
    url = answering(OK)
    look_up = dial.lookup_addresses
    monkeypatch.setattr(
        dial, "lookup_addresses", lambda _, port: look_up("127.0.0.2", port) + look_up("127.0.0.1", port)
    )
    place = "127.0.0.2", int(url.rpartition(":")[2])
    with socket.create_server(place, backlog=0), socket.create_connection(place):  # the backlog is full
        post(url)
    assert len(REQUESTS) == 1


def test_interim_responses_are_skipped(answering: StartServer) -> None:
    post(answering(f"HTTP/1.1 100 x\n\nHTTP/1.1 103 x\nLink: </a>\n\n{OK}"))


@pytest.mark.parametrize(
    ("headers", "body"),
    [
        ("Retry-After: 0.3", ""),
        ("", '{"ok":false,"parameters":{"retry_after": 0.3}}'),
        (f"Retry-After: {formatdate(0, usegmt=True)}", ""),
    ],
)
def test_http_429_is_retried_after_the_delay(answering: StartServer, headers: str, body: str) -> None:
    began = time.monotonic()
    post(answering(f"HTTP/1.1 429 x\nContent-Length: {len(body)}\n{headers or 'A: b'}\n\n{body}", OK))
    assert len(REQUESTS) == 2
    assert time.monotonic() > began + (0.1 if "GMT" in headers else 0.3)


def test_a_program_reads_the_text(tmp_path: Path) -> None:
    post(f"exec:sh -c 'cat > {tmp_path}/text; printenv GOSSIPD_JSON > {tmp_path}/json'")
    assert (tmp_path / "text").read_text() == f"{TEXT.text}\n"
    assert json.loads((tmp_path / "json").read_text())["alive"] == 2


@pytest.mark.parametrize(
    "script",
    [
        'test "$(wc -c)" = 2000',
        "exec 0<&-; true",
        "head -c 10000000 /dev/zero",
        "sleep 3 & cat",
        'test "${#GOSSIPD_JSON}" -gt 20000',
    ],
)
def test_a_program_may_ignore_its_input_write_a_lot_or_leave_a_child(script: str) -> None:
    """It reads the whole text to its end or not at all, writes much, or leaves a child behind."""
    machines = [{"name": "\U0001f600" * 64, "why": "ü" * 64}] * 100
    message = AlertMessage("x" * 1999, {"event": "lost", "machines": machines})
    began = time.monotonic()
    send_alert(parse_receiver(f"exec:sh -c '{script}'"), lambda: message)
    assert time.monotonic() < began + 10


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("exit 3", "exit status 3"),
        ("echo first; echo broken >&2; exit 3", "exit status 3: broken"),
        ('head -c 100000 /dev/zero; echo; printf "\\033[2J no\\n"; exit 1', "exit status 1: \\x1b[2J no"),
        (f"echo {URL}/$(head -c 4090 /dev/zero | tr \\\\0 x) no; exit 1", "exit status 1: no"),
        (f"echo no answer from {URL} >&2; exit 1", "exit status 1: no answer from https://hooks.slack.com/…"),
    ],
)
def test_a_failing_program_reports_its_reason(script: str, why: str) -> None:
    get_hub().loop.install_sigchld()  # as after an earlier subprocess: gevent then reaps every child
    with pytest.raises(NotDelivered) as caught:
        post(f"exec:sh -c '{script}'")
    assert str(caught.value) == why


@pytest.mark.parametrize(
    ("word", "right"),
    [
        ("exec:cat", "notify.urls=exec:cat"),
        ("exec:cat -n", "'notify.urls=exec:cat -n'"),
        (URL, "'notify.urls=https://hooks.slack.com/…'"),
    ],
)
def test_a_bare_receiver_argument_gets_a_usage_hint(
    word: str, right: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["notify", "--test", word])
    assert ended.value.code == 2
    assert f"use --set {right}; see" in capsys.readouterr().err


def test_the_cause_at_the_end_of_a_programs_long_line_survives() -> None:
    with pytest.raises(NotDelivered, match=r"0: no credit$"):
        send_alert(parse_receiver("exec:sh -c 'printf \"%03000d: no credit\" 0; exit 1'"), lambda: TEXT)
