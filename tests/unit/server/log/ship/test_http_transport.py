"""HTTP sinks: credentials, redirects, the proxy, and the options that a refusal names."""

from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from gevent import ssl

from gossip.common.config.loader import ConfigError, load_settings
from gossip.common.config.sinks import parse_sink, sink_display_name
from gossip.core.redaction import format_setting, redact_secrets
from gossip.server.log.ship import http_hints
from gossip.server.log.ship.delivery import explain_failure
from gossip.server.log.ship.formats import encode_batch
from gossip.server.log.ship.transports import create_transport
from tests.support.alerts.scripted_http import REQUESTS, scripted_servers
from tests.support.log.web_collector import Reply, StartCollector, web_collectors
from tests.support.peers import ON_LOOPBACK
from tests.support.processes import HOST, free_ports
from tests.support.tls import named_ca

pytestmark = ON_LOOPBACK


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[StartCollector]:
    monkeypatch.setenv("no_proxy", "*")
    with web_collectors() as start:
        yield start


def deliver(url: str) -> str:
    """Deliver one event, and return the reason that `shipping_failed` would give, or ""."""
    sink = parse_sink(url)
    with closing(create_transport(sink)) as transport:
        try:
            transport.deliver(encode_batch(sink, "h", [b"{}\n"]))
        except OSError as error:
            return explain_failure(error, sink)
    return ""


def basic(credentials: str) -> str:
    return f"Basic {b64encode(credentials.encode()).decode()}"


@pytest.mark.parametrize("url", ["http://{}/#", "loki+http://{}/?", "otlp+http://{}?"])
def test_a_key_arrives_as_typed(url: str, serve: StartCollector) -> None:
    collector = serve()
    assert deliver(url.format(collector.address) + "header=X-Api-Key:a+b/c;d:e%zz==&header=Two:x%20y") == ""
    headers = collector.requests[0].headers
    assert (headers["x-api-key"], headers["two"]) == ("a+b/c;d:e%zz==", "x y")


@pytest.mark.parametrize(
    ("text", "sent"),
    [
        ("123:pass+word\n", basic("123:pass+word")),
        ("me@example.org:with space:ü", basic("me@example.org:with space:ü")),
        (":token", basic(":token")),
        ("Basic me:pass", basic("me:pass")),
        ("Basic bWU6cGFzcw==", "Basic bWU6cGFzcw=="),
        ("Bearer id:key", "Bearer id:key"),
        ("Authorization: Token abc", "Token abc"),
        ("bare-key", "bare-key"),
    ],
)
def test_the_authorization_file(text: str, sent: str, serve: StartCollector, tmp_path: Path) -> None:
    collector = serve()
    (tmp_path / "a+b").write_text(text, "utf-8")
    assert deliver(f"http://{collector.address}/#authorization={tmp_path}/a+b") == ""
    assert collector.requests[0].headers["authorization"] == sent


@pytest.mark.parametrize("scheme", ["http", "loki+http", "otlp+http"])
def test_a_password_in_the_url_is_sent_and_never_shown(scheme: str, serve: StartCollector) -> None:
    collector = serve(lambda request: Reply(401, f"open@sesame {request.headers['authorization']}".encode()))
    url = f"{scheme}://you:open%40sesame@{collector.address}/in"
    assert deliver(url).startswith("401 Unauthorized: … Basic …; check the credentials")
    assert collector.requests[0].headers["authorization"] == basic("you:open@sesame")
    sink = parse_sink(url)
    assert "sesame" not in f"{sink_display_name(sink, [])} {sink.key} {redact_secrets(url)}"


def load_sink(directory, url):
    (directory / "node.toml").write_text(f'[log]\nspool_dir = "spool"\nsinks = ["{url}"]\n')
    return load_settings(str(directory / "node.toml")).log.sinks[0]


@pytest.mark.parametrize("url", ["http://{}/#", "loki+http://{}/?", "otlp+http://{}?"])
@pytest.mark.parametrize(
    "header", ["Authorization:Bearer ", "authorization: Bearer ", "Authorization:Bearer%20"]
)
@pytest.mark.parametrize("token", ["fennel", "a&b#c'fennel%41", "/a+fennel=="])
def test_a_bearer_token_from_a_variable(url, header, token, serve, tmp_path, monkeypatch):
    monkeypatch.setenv("T", token)
    other = serve()
    collector = serve(lambda request: Reply(401, request.headers["authorization"].encode()))
    sink = load_sink(tmp_path, f"{url.format(collector.address)}header={header}${{T}}&level=info")
    assert "fennel" not in deliver(sink) + format_setting(sink)
    assert collector.requests[0].headers["authorization"] == f"Bearer {token}"
    collector.reply = Reply(307, b"", {"Location": f"http://{other.address}/"})
    assert deliver(sink) == ""
    assert "authorization" not in other.requests[0].headers


@pytest.mark.parametrize("start", ["http://h/#ca=file&", "loki+http://h/?authorization=file&", "tcp://h:1?"])
def test_an_error_hides_a_bearer_token(start, tmp_path):
    with pytest.raises(ConfigError) as caught:
        load_sink(tmp_path, f"{start}header=Authorization:Bearer fennel")
    assert "fennel" not in str(caught.value)


def test_a_token_in_place_of_the_authorization_file_is_hidden(tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", "coriander")
    sink = load_sink(tmp_path, f"http://{HOST}:1/#authorization=Bearer ${{TOKEN}}")
    assert deliver(sink).startswith("Bearer …: cannot be read")


def test_redaction_keeps_the_options_of_an_otlp_sink() -> None:
    url = "otlp+https://h/abcd1234abcd1234abcd/v1/logs?gzip=no&header=Api:secret"
    assert redact_secrets(url) == "otlp+https://h/…/v1/logs?gzip=no&header=Api:…"


@pytest.mark.parametrize("status", [307, 308])
def test_a_redirect_is_followed_without_taking_credentials_elsewhere(
    status: int, serve: StartCollector
) -> None:
    other = serve()
    moves = {"/a": "/b", "/b": f"http://localhost:{other.port}/c"}
    first = serve(lambda request: Reply(status, b"", {"Location": moves[request.path]}))
    url = f"http://me:pass@{first.address}/a#header=X-Api-Key:k"
    assert deliver(url) == ""
    assert all({"authorization", "x-api-key"} <= each.headers.keys() for each in first.requests)
    (moved,) = other.requests
    assert moved.body == b"{}\n" and not {"authorization", "x-api-key"} & moved.headers.keys()
    other.reply = Reply(401)
    assert f"credentials are not redirected to localhost:{other.port}" in deliver(url)


@pytest.mark.parametrize("scheme", ["https", "loki+https", "otlp+https"])
@pytest.mark.usefixtures("remote_loopback")
def test_https_sinks_use_the_proxy(scheme: str, monkeypatch: pytest.MonkeyPatch) -> None:
    address = f"{HOST}:{free_ports(1)[0]}"
    with scripted_servers() as start:
        monkeypatch.setenv("https_proxy", start("HTTP/1.1 403 Forbidden\n\n"))
        monkeypatch.setenv("no_proxy", "")
        assert "refused the connection: HTTP 403 Forbidden" in deliver(f"{scheme}://{address}/in")
    assert [("CONNECT", address, "")] == REQUESTS


@pytest.mark.parametrize(
    ("url", "reply", "advice"),
    [
        ("http://{}/", Reply(403), "authorization=FILE"),
        ("loki+http://{}/", Reply(401, b"no org id"), "header=X-Scope-OrgID:TENANT"),
        ("loki+http://{}/", Reply(404), "ends in /loki/api/v1/push"),
        ("otlp+http://{}/otlp", Reply(405), "ends in /v1/logs"),
        ("http://{}/", Reply(400, b"invalid character"), "gzip=no"),
        ("http://{}/", Reply(400, b"plain HTTP request was sent to HTTPS port"), "use https://"),
        ("http://{}/", Reply(413), "log.batch_max_bytes"),
        ("http://{}/loki/api/v1/push", Reply(400), "use loki+http://"),
        ("http://{}/v1/logs", Reply(415), "use otlp+http://"),
        ("otlp+http://{}", Reply(415), "type=application/x-protobuf"),
        (
            "otlp+http://{}",
            Reply(200, b"<html>", {"Content-Type": "text/html"}),
            "a web page; check the path",
        ),
        (
            "loki+http://{}/",
            Reply(200, b"<html>", {"Content-Type": "text/html"}),
            "a web page; check the path",
        ),
        ("http://{}/in#type=application/json", Reply(200, b'{"partialSuccess":{}}'), "use otlp+http://"),
        ("http://{}/v1/logs#type=application/json", Reply(200, b"{}"), "use otlp+http://"),
        ("loki+http://{}/otlp/v1/logs", Reply(204), "use otlp+http://"),
    ],
)
def test_a_failure_names_what_would_help(url: str, reply: Reply, advice: str, serve: StartCollector) -> None:
    assert advice in deliver(url.format(serve(reply).address))


def test_a_collector_of_json_lines_may_have_the_path_of_otlp(serve: StartCollector) -> None:
    assert deliver(f"http://{serve().address}/v1/logs") == ""


def test_a_tls_failure_names_the_option(serve: StartCollector, tmp_path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").issue_cert(HOST).configure_cert(context)
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    url = f"otlp+https://{serve(ssl_context=context).address}"
    assert "add the option ?ca=FILE" in deliver(url)
    assert deliver(f"{url}?ca={tmp_path}/ca.pem") == ""


@pytest.mark.parametrize(
    ("name", "year", "advice"),
    [
        ("logs.example", 2999, "a name that the collector's certificate lists"),
        (HOST, 2020, "check the dates"),
    ],
)
def test_a_certificate_of_a_trusted_ca_is_not_blamed_on_the_ca(
    name: str, year: int, advice: str, serve: StartCollector, tmp_path: Path
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").issue_cert(name, not_after=datetime(year, 1, 1, tzinfo=UTC)).configure_cert(context)
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    assert advice in deliver(f"otlp+https://{serve(ssl_context=context).address}?ca={tmp_path}/ca.pem")


def test_a_port_of_another_protocol_gets_a_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    with scripted_servers() as start:
        url = "otlp+" + start("\0\0\0\4\0\0\0\0\0")  # HTTP/2's first frame
        assert "not HTTP; if the port expects TLS, use otlp+https://" in deliver(url)
        monkeypatch.setattr(http_hints, "_GRPC_PORT", parse_sink(url).port)
        assert deliver(url).endswith("OTLP over HTTP uses port 4318")


def test_a_long_partial_success_is_not_taken_for_a_full_one(serve: StartCollector) -> None:
    body = b'{"partialSuccess":{"rejectedLogRecords":"1","errorMessage":"%b"}}' % (b"too old; " * 10_000)
    sink = parse_sink(f"otlp+http://{serve(Reply(200, body)).address}")
    with closing(create_transport(sink)) as transport:
        assert transport.deliver(encode_batch(sink, "h", [b"{}\n"])).rejected == 1


@pytest.mark.parametrize("password", ["it's-secret", 'it"s-secret'])
def test_a_password_with_a_quote_is_redacted(password: str) -> None:
    url = f"https://me:{password}@logs/in"
    assert parse_sink(url).user_and_password == f"me:{password}".encode()
    assert redact_secrets(url) == "https://…@logs/in"


def test_a_token_in_the_path_is_removed_from_the_answer(serve: StartCollector) -> None:
    token = "0123456789abcdef0123456789abcdef"
    collector = serve(Reply(404, f'{{"path":"/in/{token}"}}'.encode()))
    assert '{"path":"/…/…"}' in deliver(f"http://{collector.address}/in/{token}")
