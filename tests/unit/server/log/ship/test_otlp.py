"""OTLP/HTTP, checked against the official definitions in `opentelemetry-proto`."""

import gzip
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import json_format
from hypothesis import given
from hypothesis import strategies as st
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceResponse,
)
from opentelemetry.proto.logs.v1.logs_pb2 import SeverityNumber

from gossip import __version__
from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship import otlp
from gossip.server.log.ship.event_header import parse_timestamp_ns
from gossip.server.log.ship.formats import encode_batch
from tests.support.log.collectors import (
    ShippingLogFactory,
    as_lines,
    event_numbers,
    sample_events,
    shipping_logs,
)
from tests.support.log.otlp import attributes, decode, records
from tests.support.log.web_collector import Reply, Request, StartCollector, web_collectors
from tests.support.polling import wait_until
from tests.support.processes import ROOT

each_encoding = pytest.mark.parametrize("encoding", [otlp.JSON, otlp.PROTOBUF])


@pytest.fixture
def ship() -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


@pytest.fixture
def serve() -> Iterator[StartCollector]:
    with web_collectors() as start:
        yield start


def encode(lines: list[bytes], encoding: str, options: str = "") -> Any:
    sink = parse_sink(f"otlp+http://h?type={encoding}{options}")
    return decode(otlp.encode_request(sink, "web-1", lines), encoding)


def partial_success(request: Request, rejected: int, message: str) -> Reply:
    reply = ExportLogsServiceResponse(
        partial_success={"rejected_log_records": rejected, "error_message": message}
    )
    encoding = request.headers["content-type"]
    body = json_format.MessageToJson(reply).encode() if encoding == otlp.JSON else reply.SerializeToString()
    return Reply(200, body, {"Content-Type": encoding})


@each_encoding
def test_every_event_becomes_a_log_record(encoding: str) -> None:
    events = [event for event in sample_events() if len(str(event)) < 10_000][::3]
    lines = as_lines(events)
    for event, line, record in zip(events, lines, records(encode(lines, encoding)), strict=True):
        assert record.time_unix_nano == record.observed_time_unix_nano == parse_timestamp_ns(event.pop("ts"))
        assert (record.event_name, record.severity_text) == (event["event"], event.pop("level"))
        assert record.body.string_value == line.decode().rstrip("\n")
        if "status" in event:
            event |= {"level": record.severity_text, "msg": f"{event['event']}: {event['status']}"}
        assert attributes(record.attributes) == {
            name: each for name, each in event.items() if each is not None
        }


@each_encoding
def test_levels_become_severities(encoding: str) -> None:
    lines = as_lines({"level": level} for level in ("debug", "info", "warning", "error"))
    names = [SeverityNumber.Name(record.severity_number) for record in records(encode(lines, encoding))]
    assert names == [f"SEVERITY_NUMBER_{name}" for name in ("DEBUG", "INFO", "WARN", "ERROR")]


@each_encoding
def test_each_node_is_a_resource(encoding: str) -> None:
    lines = as_lines({"node": node} for node in ("a:1", "b:1", "a:1"))
    first, second = encode(lines, encoding, "&resource=env:prod&resource=service.name:edge").resource_logs
    assert attributes(first.resource.attributes) == {
        "service.name": "edge",
        "service.version": __version__,
        "service.instance.id": "a:1",
        "host.name": "web-1",
        "env": "prod",
    }
    assert [len(each.scope_logs[0].log_records) for each in (first, second)] == [2, 1]


@each_encoding
def test_unusual_values_and_damaged_lines_are_valid_records(encoding: str) -> None:
    values = {
        "negative": -1,
        "huge": 2**63,
        "mixed": [None, 0.0, False, {"a": []}],
        "ts": "1969-01-01T00:00:00Z",
    }
    lines = [*as_lines([values, {"surrogate": "\udcff"}]), b"\xff\0\n", b"[]\n"]
    first, *others = records(encode(lines, encoding))
    assert attributes(first.attributes) == {"negative": -1, "huge": str(2**63), "mixed": values["mixed"]}
    assert first.time_unix_nano == 0
    assert len(others) == 3 and all(record.body.string_value for record in others)


@given(body=st.binary(max_size=20))
def test_any_reply_can_be_parsed(body: bytes) -> None:
    rejected, message = otlp.parse_partial_success(b"\n%c%b" % (len(body), body))
    assert rejected >= 0 and isinstance(message, str) and isinstance(otlp.parse_status_message(body), str)


@pytest.mark.parametrize("reply", [None, b"", {}, [], {"partialSuccess": None}, {"partialSuccess": {}}])
def test_a_reply_without_rejections_is_a_success(reply: object) -> None:
    assert otlp.parse_partial_success(reply) == (0, "")


@each_encoding
def test_a_partly_refused_batch_is_counted_saved_and_not_resent(
    encoding: str, ship: ShippingLogFactory, serve: StartCollector, tmp_path: Path
) -> None:
    collector = serve(lambda request: partial_success(request, 2, "too old"))
    log = ship(
        tmp_path, f"otlp+http://{collector.address}?type={encoding}", batch_max_events=5, batch_wait_s=60
    )
    log.emit_numbered(5)
    wait_until(lambda: log.router.shipper_views()[0].sent == 3, "the rest counted")
    (request,) = collector.requests
    assert request.path == "/v1/logs" and len(records(decode(request.body, encoding))) == 5
    (report,) = log.reports_named("batch_partly_refused")
    assert (report["count"], report["reason"], log.router.shipper_views()[0].refused) == (2, "too old", 2)
    assert event_numbers(Path(str(report["path"])).read_bytes().splitlines()) == list(range(5))


def test_the_refusal_of_a_report_causes_no_further_report(
    ship: ShippingLogFactory, serve: StartCollector, tmp_path: Path
) -> None:
    collector = serve(lambda request: partial_success(request, 1, "no"))
    log = ship(tmp_path, f"otlp+http://{collector.address}")
    log.router.write(json.dumps({"event": "batch_partly_refused"}).encode() + b"\n")
    wait_until(lambda: log.router.shipper_views()[0].refused == 1, "the refusal")
    assert log.reports == []


def test_a_warning_is_logged_once(ship: ShippingLogFactory, serve: StartCollector, tmp_path: Path) -> None:
    collector = serve(lambda request: partial_success(request, 0, "nearly over quota"))
    log = ship(tmp_path, f"otlp+http://{collector.address}", batch_max_events=1)
    log.emit_numbered(3)
    wait_until(lambda: log.router.shipper_views()[0].sent == 3, "all sent")
    assert [(name, fields["reason"]) for name, fields in log.reports] == [
        ("collector_warned", "nearly over quota")
    ]


def test_an_error_in_protocol_buffers_is_readable(
    ship: ShippingLogFactory, serve: StartCollector, tmp_path: Path
) -> None:
    collector = serve(Reply(503, b"\x08\x0e\x12\x04busy", {"Content-Type": otlp.PROTOBUF}))
    log = ship(tmp_path, f"otlp+http://{collector.address}?type={otlp.PROTOBUF}")
    log.emit_numbered(1)
    wait_until(lambda: log.reports, "the failure")
    assert log.reports_named("shipping_failed")[0]["reason"] == "503 Service Unavailable: busy"


def read_manual_sink(service: str) -> Any:
    (url,) = re.findall(rf"(?m)^\| {service} \| `([^`]*)`", (ROOT / "docs" / "LOGGING.md").read_text("utf-8"))
    return parse_sink(url.replace("FILE", "/token"))


def test_the_manuals_url_for_datadog_keeps_each_level_and_time() -> None:
    """Datadog prefers the last `status` or `level` to the severity, and parses a message that is JSON."""
    events = [event for event in sample_events() if len(str(event)) < 10_000]
    assert any("status" in event for event in events)
    (payload,) = encode_batch(read_manual_sink("Datadog"), "web-1", as_lines(events))
    for event, record in zip(events, records(decode(gzip.decompress(payload), otlp.PROTOBUF)), strict=True):
        fields = attributes(record.attributes)
        levels = [record.severity_text, *(fields[key] for key in fields if key in ("status", "level"))]
        if "msg" not in fields:
            body = json.loads(record.body.string_value)
            levels.append(body.get("status", body["level"]))
        assert (levels[-1], record.time_unix_nano) == (event["level"], parse_timestamp_ns(event["ts"]))


def test_the_manuals_url_for_openobserve_dates_a_backlog_by_its_events() -> None:
    sink = read_manual_sink("OpenObserve")
    assert sink.option("type") == otlp.PROTOBUF  # it reports discarded events only in that encoding
    (payload,) = encode_batch(sink, "web-1", as_lines([{"ts": "2026-01-01T00:00:00.000000Z"}]))
    (record,) = records(decode(gzip.decompress(payload), otlp.PROTOBUF))
    assert (sink.path, record.time_unix_nano) == ("/api/ORG/v1/logs", 1_767_225_600 * 10**9)


@pytest.mark.parametrize("service", ["Loggly", "Papertrail", "Seq"])
def test_the_manual_sends_no_gzip_to_services_that_do_not_document_it(service: str) -> None:
    (payload,) = encode_batch(read_manual_sink(service), "web-1", as_lines([{"event": "node_stopped"}]))
    assert b'"node_stopped"' in payload
