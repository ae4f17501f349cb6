"""A failed delivery names its stage and the receiver's explanation, and never the webhook's key."""

import socket
from urllib.parse import quote

import pytest
from gevent.server import StreamServer

from gossip.common.config.loader import load_settings
from gossip.common.config.receivers import parse_receiver
from gossip.features.alerts import delivery
from gossip.features.alerts.delivery import NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from gossip.features.alerts.responses import describe_response
from gossip.ops import notify as notify_command
from gossip.ops.settings_sources import SettingsSources
from gossip.server.net.outbound import dial
from gossip.server.net.outbound.http_messages import Response
from gossip.server.net.outbound.response_body import decode_body, reports_error
from tests.support.alerts.scripted_http import scripted_servers
from tests.support.processes import free_ports

KEY = "abcdEFGHijklMNOPqrstUVWX"


def send_test_alert(sets: list[str]) -> int:
    return notify_command.main(["--test"], lambda _: (load_settings(sets=sets), SettingsSources(["a.toml"])))


def describe(answer, url):
    return describe_response(answer, decode_body(answer), url)


def response(body: str, status: int = 200) -> Response:
    return Response(status, "", {"Content-Type": "text/html"}, body.encode())


def failure_of(url: str) -> str:
    with pytest.raises(NotDelivered) as caught:
        send_alert(parse_receiver(url), lambda: AlertMessage("web-1 is down.", {}))
    return str(caught.value)


@pytest.mark.parametrize(
    "body",
    [
        '{"ok":false,"error":"not_authed"}',
        '{"code":19002,"msg":"params error"}',
        '{"errcode":310000,"errmsg":"keywords not in content"}',
        '{"success":false}',
        '{"status":"error"}',
        '{"status":false,"reason":"invalid token"}',
        '{"statusCode":500,"body":"no such channel"}',
        '{"errorMessage":"Task timed out after 3.00 seconds"}',
        '{"errors":["no such room"]}',
        "Webhook message delivery failed with error: 413",
        "invalid_token",
        *('{"ok":"false"}', '{"success":0}', '{"Success":false}', '{"Error":"bad key"}', '{"code":401}'),
        *('{"errno":1024}', '[{"error":{"type":1}}]', '"error: bad key"'),
        *("channel_not_found", "chat not found", "Unauthorized", "Summary or Text is required."),
        "<?xml version='1.0'?>\n<error>bad token</error>",
        "<!DOCTYPE html><html><head><title>Sign in - Example SSO</title></head></html>",
    ],
)
def test_an_explicit_error_in_the_body_is_a_refusal(body: str) -> None:
    assert reports_error(decode_body(response(body)))


@pytest.mark.parametrize(
    "body",
    [
        *("", "ok", "1", "[]", "<html>error</html>", '{"id":"x","message":"Error: web-1 is down"}'),
        *('{"ok":true}', '{"errcode":0}', '{"code":200,"msg":"done"}', '{"code":1,"msg":"success"}'),
        *('{"error":null,"errors":[]}', '{"error":"0"}', '{"error":"none"}', '{"errno":0}', '"ok"'),
        *('[{"ok":true},{"ok":false}]', "<html><title>Thanks</title>Sign in</html>", "<errors/>"),
        *('{"Error":{"Code":0,"Message":"OK"}}', '{"Code":1,"Message":"Message received"}'),
        *('{"id":7,"code":"512"}', "<error>0</error>", "<html><title>Error report received</title></html>"),
        pytest.param("[" * 60_000, id="deep nesting"),
    ],
)
def test_any_other_body_is_no_refusal(body: str) -> None:
    assert not reports_error(decode_body(response(body)))


@pytest.mark.parametrize(
    "body",
    [
        '{"jsonrpc":"2.0","error":{"code":200,"message":"Odoo Server Error"}}',
        '[{"Error":{"Code":200}}]',
        '{"error":{"code":null,"message":""}}',
        '{"errors":[{}]}',
        '{"error":"no"}',
        '{"error":"<nil>"}',
        "<error>no</error>",
        "error: 0",
        '"failed=0 stored=0"',
    ],
)
def test_the_leniency_for_log_collectors_does_not_apply_to_alerts(body: str) -> None:
    assert not reports_error(decode_body(response(body)), is_lenient=True)
    with scripted_servers() as start:
        url = start(f"HTTP/1.1 200 OK\nContent-Length: {len(body)}\n\n{body}")
        assert failure_of(url).startswith("the receiver refused the alert: HTTP 200")


def test_a_long_sign_in_page_is_no_delivery() -> None:
    page = f"<html><title>Portal</title><style>{'.a{margin:0}' * 20_000}</style><input type=password>"
    with scripted_servers() as start:
        url = start(f"HTTP/1.1 200 OK\nContent-Length: {len(page)}\n\n{page}")
        assert failure_of(url) == "the receiver refused the alert: HTTP 200: web page: Portal"


@pytest.mark.parametrize(
    ("url", "echo"),
    [
        (f"/hooks/{KEY}", KEY),
        (f"/hooks/{KEY}", KEY.upper()),
        (f"/hooks/{KEY}", KEY[:10]),
        (f"/bot12345:{KEY}/send", quote(f"/bot12345:{KEY}", safe="")),
        ("/send?key=ab%2Bcdef12%2Fghij34", "cdef12"),
        ("/mytopic", "mytopic"),
        ("/x", "hunter2"),
        ("/x", "bWU6aHVudGVyMg"),
    ],
)
def test_an_echoed_key_is_removed(url: str, echo: str) -> None:
    text = describe(response(f"chat not found for {echo}", 404), f"http://me:hunter2@h/chat{url}")
    assert text.startswith("HTTP 404: chat not found for ") and text.endswith(("…", "…/…"))
    assert echo[-6:] not in text


def test_an_explanation_is_one_short_printable_line() -> None:
    text = describe(response("no\n\x1b[2J" + "x" * 9000, 500), "http://h/")
    assert text.isprintable() and len(text) < 250
    assert describe(response("<html>Bad Gateway</html>", 502), "http://h/") == "HTTP 502"


def test_the_explanation_is_found_in_a_page_or_a_long_object() -> None:
    page = response("<html><head><title>Blocked &amp; logged</title></head><body>…</body></html>", 403)
    assert describe(page, "http://h/") == "HTTP 403: web page: Blocked & logged"
    long = response(f'{{"request":"{"x" * 300}","description":"chat not found"}}', 400)
    assert describe(long, "http://h/").startswith('HTTP 400: {"description": "chat not found"')


@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        *((body, "delivered") for body in ("", "ok", "1", '{"id":"x"}')),
        (
            "<html><title>Chat</title></html>",
            "sent, but the response is no confirmation: HTTP 200: web page: Chat",
        ),
        ("It works!", "sent, but the response is no confirmation: HTTP 200: It works!"),
    ],
)
def test_a_test_alert_shows_a_response_that_is_unlike_a_webhooks(
    body: str, outcome: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with scripted_servers() as start:
        url = start(f"HTTP/1.1 200 OK\nContent-Length: {len(body)}\n\n{body}")
        assert send_test_alert([f"notify.urls={url}"]) == 0
    assert capsys.readouterr().out.endswith(f": {outcome}\nsettings from a.toml\n")


@pytest.mark.parametrize("scheme", ["", "ntfy+"])
def test_a_queued_test_alert_is_only_accepted(scheme: str, capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_servers() as start:
        url = scheme + start("HTTP/1.1 202 Accepted\nContent-Length: 0\n\n")
        assert send_test_alert([f"notify.urls={url}/x"]) == 0
    assert capsys.readouterr().out.endswith(
        ": accepted (HTTP 202); check that the alert arrives\nsettings from a.toml\n"
    )


def test_the_explanation_for_the_first_format_is_kept() -> None:
    answers = [f"HTTP/1.1 400 x\nContent-Length: {len(body)}\n\n{body}" for body in ("no chat", "no text")]
    with scripted_servers() as start:
        assert failure_of(start(*answers)) == (
            "the receiver refused the alert: HTTP 400: no chat; in another format: HTTP 400: no text"
        )


def test_a_failure_names_its_stage(monkeypatch: pytest.MonkeyPatch) -> None:
    closed = f"127.0.0.1:{free_ports(1)[0]}"
    monkeypatch.setenv("no_proxy", "*")
    assert failure_of(f"http://{closed}/") == "the connection failed: refuses connections"
    plain = StreamServer(("127.0.0.1", 0), lambda sock, _: sock.sendall(b"220 mail\r\n"))
    plain.start()
    assert failure_of(f"https://127.0.0.1:{plain.server_port}/").startswith("the TLS handshake failed: ")
    plain.stop()
    monkeypatch.setattr(delivery, "DELIVERY_TIMEOUT_S", 1.0)
    with socket.create_server(("127.0.0.1", 0)) as mute:
        url = f"https://127.0.0.1:{mute.getsockname()[1]}/"
        assert failure_of(url) == "the TLS handshake failed: no answer within 1 s"

    def find_nothing(host: str, port: int) -> None:
        raise socket.gaierror

    monkeypatch.setattr(dial, "lookup_addresses", find_nothing)
    assert failure_of("https://chat.example/") == "the name lookup failed: hostname not found"
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("https_proxy", f"http://{closed}")
    assert failure_of("https://chat.example/").startswith(f"the proxy failed: proxy {closed}: ")
