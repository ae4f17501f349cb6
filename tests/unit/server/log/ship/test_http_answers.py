"""A 2xx answer to an HTTP sink is a delivery only if its body does not refuse the events."""

import gzip
import json
import re
from contextlib import closing, suppress
from socket import SHUT_WR

import pytest

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.formats import encode_batch
from gossip.server.log.ship.rejection_counts import count_rejected
from gossip.server.net.outbound.http_messages import Response
from gossip.server.net.outbound.response_body import Body, decode_body, reports_error
from tests.support.log.collectors import event_numbers, sample_events, send_all, shipping_logs
from tests.support.log.tcp_collector import Collector, view
from tests.support.log.web_collector import Reply, web_collectors
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT

HTML = {"Content-Type": "text/html"}
LONG_HEAD = b"<html><title>Portal</title><style>%b</style>" % (b".a{margin:0}\n" * 78_000)


@pytest.fixture
def connect(tmp_path, monkeypatch):
    """Start a collector with a reply, and a log that ships to it."""
    monkeypatch.setenv("no_proxy", "*")
    with web_collectors() as serve, shipping_logs() as ship:

        def start(reply, url="http://{}/in", **log):
            collector = serve(reply)
            return collector, ship(tmp_path, url.format(collector.address), **log)

        yield start


@pytest.mark.parametrize("scheme", ["http", "loki+http", "otlp+http"])
@pytest.mark.parametrize(
    "reply",
    [
        Reply(200, b"<!DOCTYPE html><title>Sign in</title>", HTML),
        Reply(200, b"\xef\xbb\xbf<?xml version='1.0'?>\n<html><title>Access denied</title>"),
        Reply(200, b"<html><title>Anmeldung</title><form><input name=p type='password'>", HTML),
        Reply(200, b'<body><form><input type="hidden" name="SAMLRequest" value="x">', HTML),
        Reply(202, b'{"ok": false, "error": "invalid token"}'),
        Reply(200, b'<html><meta http-equiv="refresh" content="0; url=/oauth2/start">', HTML),
        Reply(200, b'{"ok": false, "errors": 1, "message": "database unavailable"}'),
        Reply(200, b'{"errors": ["invalid token"]}'),
        Reply(200, LONG_HEAD + b"<input type=password>"),
        Reply(200, b'{"trace": "%b", "ok": false}' % (b"x" * 1_000_000)),
        Reply(200, b"<input type=password>" + LONG_HEAD + b"<button>OK</button>"),
        Reply(200, b"<html>delivery failed" + b"<br>" * 20_000 + b"<title>Portal</title>"),
        Reply(200, b'{"message": "delivery failed", "trace": "%b", "status": "ok"}' % (b"x" * 70_000)),
        Reply(200, b"<html><title>Dashboards</title><div id=app></div>", HTML),
        Reply(200, b"<!-- built today -->\n<!doctype html><div id=app></div>"),
        Reply(200, b"<h1>It works!</h1>", HTML),
        Reply(200, b"Unauthorized"),
        Reply(200, b"error: 0, invalid token"),
    ],
)
def test_events_wait_behind_a_refusal(connect, scheme, reply):
    collector, log = connect(reply, scheme + "://{}/in")
    log.emit_numbered(3)
    wait_until(lambda: view(log).sent or view(log).retries > 8, "several attempts")
    assert (view(log).sent, view(log).refused) == (0, 0)
    assert "the answer is a" in log.reports_named("shipping_failed")[0]["reason"]
    collector.reply = Reply(204)
    wait_until(lambda: view(log).sent == 3, "the backlog")


@pytest.mark.parametrize(
    "answer",
    [
        {"ingested": 0, "failed": 1, "failures": [{"error": "too many fields"}] * 5000},
        {"failed": 1, "failures": [{"error": "longer than the client reads"}] * 50_000},
        {"results": ["stored"] * 50_000, "rejected": 1},
        {"code": 200, "status": [{"name": "ops", "successful": 0, "failed": 1}]},
        {"num_docs_for_processing": 1, "num_rejected_docs": 1},
        {"successful_rows": 0, "quarantined_rows": 1},
        {"partialSuccess": {"rejectedLogRecords": 1}},
        {"FailedRecordCount": 1},
        {"status": "ok", "errors": 1},
        {"accepted": 4, "errors": [{"line": 3}]},
        {"failed": [{"line": 1}]},
        {"failed": "1"},
        {"errors": True, "items": [{"index": {"status": 400, "error": {"type": "parse_exception"}}}]},
        {"took": 3, "errors": True, "items": [{"index": {"status": 201}}] * 5000},
    ],
    ids=lambda answer: "-".join(answer),
)
def test_a_batch_with_failed_events_is_kept_and_not_repeated(connect, answer, tmp_path):
    collector, log = connect(Reply(200, json.dumps(answer).encode()))
    log.emit_numbered(1)
    wait_until(lambda: log.reports or view(log).sent, "the outcome")
    (report,) = log.reports_named("batch_partly_refused")
    assert report["count"] == 1 and next(iter(answer)) in report["reason"]
    collector.reply = Reply(204)
    log.emit_numbered(1)
    wait_until(lambda: view(log).sent == 1, "the next event")
    assert event_numbers([each.body for each in collector.requests]) == [0, 1]
    (refused,) = tmp_path.glob("*.refused.jsonl")
    assert event_numbers(refused.read_bytes().splitlines()) == [0]


def test_a_late_success_word_does_not_deliver_an_alert_either():
    page = b"<input type=password>" + LONG_HEAD + b"<button>OK</button>"
    assert reports_error(decode_body(Response(200, "OK", HTML, page)))


def test_a_bulk_answer_counts_only_its_failed_items():
    def count(**answer):
        return count_rejected(Body(json.dumps(answer), answer))

    stored, failed = {"index": {"status": 201}}, {"create": {"status": 400, "error": {"type": "x"}}}
    assert count(errors=True, items=[stored, failed, stored, failed]) == 2
    assert count(errors=False, items=[stored, stored]) == 0
    assert count(errors=True, message="bad token") == 0  # the events wait
    busy = {"index": {"status": 429, "error": {"type": "x"}}}
    assert count(errors=True, items=[busy, busy]) == 0  # likewise
    assert count(errors=True, items=[busy, stored]) == 1


@pytest.mark.parametrize(
    "reply",
    [
        Reply(200, b'{"ingested": 3, "failed": 0, "failures": []}'),
        Reply(200, b'{"text": "Success", "code": 0}'),
        Reply(200, b'{"errors": false, "error": null}'),
        Reply(200, b'{"error": "<nil>"}'),
        Reply(200, b'{"errors": [null, null]}'),
        Reply(201, b'{"result": "created", "_shards": {"successful": 1, "failed": 1}}'),
        Reply(200, b'{"accepted": 3, "dropped_total": 17}'),
        Reply(200, b"failed=0 stored=3"),
        Reply(200, b"ok", HTML),
        Reply(200, b"<result>ok</result>"),
        Reply(207, b'{"accepted": 3}'),
        Reply(200, b"stored: " + b"an event; " * 10_000 + b"delivery failed"),
        Reply(200, b'{"error": {"code": "", "message": ""}}'),
        Reply(200, b'{"accepted": 5, "errors": {"count": 0}}'),
        Reply(200, b'{"accepted": 5, "dropped": 2, "error": "gzip is deprecated"}'),
        Reply(200, b'{"code": 1000, "message": "stored 5 events"}'),
        Reply(200, b'{"error": "no"}'),
        Reply(200, b'{"error": {"code": 200, "message": "an attribute was shortened"}}'),
    ],
)
def test_an_ordinary_answer_is_a_delivery(connect, reply):
    _, log = connect(reply)
    log.emit_numbered(3)
    wait_until(lambda: view(log).sent == 3 or log.reports, "the outcome")
    assert log.reports == []


OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n" % 2_000_000
SIZED = OK + b"Content-Length: 2000000\r\n\r\n"


@pytest.mark.parametrize("scheme", ["http", "loki+http", "otlp+http"])
@pytest.mark.parametrize(
    ("answer", "stalls", "reason"),
    [
        pytest.param(SIZED, True, "not accepted within", id="no body yet"),
        pytest.param(SIZED + b'{"ok": tr', False, "incomplete", id="short"),
        pytest.param(CHUNKED + b"x" * 200_000, False, "incomplete", id="long"),
        pytest.param(CHUNKED + b"x" * 1_200_000, False, "", id="chunks above the limit"),
        pytest.param(SIZED + b"x" * 1_200_000, False, "", id="length above the limit"),
        pytest.param(OK + b"\r\nok", False, "", id="ended by the close"),
        pytest.param(OK + b"\r\n<html>", False, "web page", id="page ended by the close"),
        pytest.param(OK + b"\r\n", True, "", id="no length and no body"),
        pytest.param(CHUNKED + b"<html>" + b"x" * 1_200_000, False, "web page", id="page above the limit"),
        pytest.param(b"HTTP/1.1 260 status\r\n\r\ningestion blocked", False, "260 status", id="blocked Loki"),
        pytest.param(b"HTTP/1.1 429 Busy\r\n\r\nrate limit", False, "429 Busy: rate limit$", id="no advice"),
    ],
)
def test_only_a_complete_answer_of_success_is_a_delivery(
    scheme, answer, stalls, reason, tmp_path, monkeypatch
):
    monkeypatch.setenv("no_proxy", "*")

    def reply(sock):
        sock.recv(65_536)
        with suppress(ConnectionError):
            sock.sendall(answer)
            if not stalls:
                sock.shutdown(SHUT_WR)
            while sock.recv(65_536):
                pass

    collector = Collector()
    collector.handle = reply
    with shipping_logs() as ship, closing(collector.server):
        url = f"{scheme}://{HOST}:{collector.server.server_port}/"
        log = ship(tmp_path, url, ship_timeout_s=2.5 if stalls and reason else 60.0)
        log.emit_numbered(1)
        wait_until(lambda: view(log).sent or log.reports, "the outcome")
        assert (view(log).sent, view(log).refused) == (0 if reason else 1, 0)
        assert not reason or re.search(reason, log.reports_named("shipping_failed")[0]["reason"])


@pytest.mark.parametrize("form", [b"%b", b"[%b]", b'{"data": %b}'])
def test_an_echo_of_an_event_is_no_verdict(connect, form):
    _, log = connect(lambda request: Reply(200, form % request.body))
    event = {**sample_events()[0], "failures": 1, "status": "failed", "reason": "delivery failed"}
    send_all(log, [event])
    assert log.reports == []


@pytest.mark.parametrize(
    ("collector_name", "path", "reply"),
    [
        ("Splunk", "/services/collector/raw", Reply(200, b'{"text":"Success","code":0}')),
        ("Graylog", "/raw", Reply(202)),
        ("Axiom", "/v1/ingest/DATASET", Reply(200, b'{"ingested":3,"failed":0,"failures":[],"walLength":3}')),
        ("Vector", "/gossipd", Reply(200)),
        ("Logstash", "/", Reply(200, b"ok")),
    ],
)
def test_the_manuals_url_delivers_to_a_stand_in(connect, collector_name, path, reply, tmp_path):
    """Each stand-in has the path and the answer that its maker documents."""
    page = (ROOT / "docs" / "LOGGING.md").read_text("utf-8")
    (rest,) = re.findall(rf"(?m)^\| \[?{collector_name}[^|]* \| `https?://HOST[:\w]*(/[^`]*)`", page)
    (tmp_path / "token").write_text("Bearer t")

    def answer(request):
        if "authorization=" in rest and request.headers.get("authorization") != "Bearer t":
            return Reply(401)
        return reply if request.path == path else Reply(404)

    collector, log = connect(answer, "http://{}" + rest.replace("FILE", f"{tmp_path}/token"))
    log.emit_numbered(3)
    wait_until(lambda: view(log).sent == 3 or log.reports, "the outcome")
    assert log.reports == []
    assert event_numbers(b"".join(each.body for each in collector.requests).splitlines()) == [0, 1, 2]


def test_the_manuals_url_for_better_stack_gives_each_event_its_own_time():
    """Its endpoint for JSON lines dates a backlog by its arrival, because events have no field `dt`."""
    page = (ROOT / "docs" / "LOGGING.md").read_text("utf-8")
    (url,) = re.findall(r"(?m)^\| Better Stack \| `([^`]*)`", page)
    line = b'{"ts":"2026-01-01T00:00:00.000000Z","level":"info","event":"x"}\n'
    (payload,) = encode_batch(parse_sink(url), "host", [line])
    assert b'"timeUnixNano":"1767225600000000000"' in gzip.decompress(payload)


def test_a_token_is_removed_from_the_answer(connect):
    reply = Reply(200, rb'{"error": "unknown key fennel\/anise"}')
    _, log = connect(reply, "http://{}/in#header=Authorization:Bearer fennel/anise")
    log.emit_numbered(1)
    wait_until(lambda: log.reports, "the failure")
    assert "unknown key …" in log.reports_named("shipping_failed")[0]["reason"]


def test_a_400_for_json_lines_points_to_the_manuals_urls(connect):
    _, log = connect(Reply(400, b"No data"), "http://{}/services/collector?sourcetype=_json")
    log.emit_numbered(1)
    wait_until(lambda: log.reports, "the failure")
    reason = log.reports_named("shipping_failed")[0]["reason"]
    assert "LOGGING.md" in reason
