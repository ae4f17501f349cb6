"""Warnings about the endpoints of log services that cannot take JSON lines."""

from __future__ import annotations

import re

import pytest

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.sinks import parse_sink
from tests.support.log.collectors import with_sinks
from tests.support.processes import ROOT

TOKEN = "0123abcd-0123-4567-89ab-0123456789ab"


def warn(url, **log):
    return [*find_setting_warnings(with_sinks(url, **log))]


@pytest.mark.parametrize(
    ("url", "remedy"),
    [
        ("http://graylog:12201/gelf", "/raw"),
        ("https://h/graylog/gelf/?a=1#gzip=no", "/raw"),
        ("https://h:8088/services/collector", "/services/collector/raw"),
        ("https://h:8088/services/collector/event/1.0", "/services/collector/raw"),
        ("http://h:9428/insert/elasticsearch/_bulk", "/insert/jsonline"),
        ("http://h:5080/api/default/ops/_json", "_multi"),
        ("http://h:9200/_bulk", "Vector"),
        ("http://h:9200/logs/_doc", "Vector"),
        ("https://http-intake.logs.datadoghq.eu/api/v2/logs#type=application/json", "type=text/plain"),
        ("https://log-api.eu.newrelic.com/log/v1", "otlp+https://"),
        (f"https://logs-01.loggly.com/inputs/{TOKEN}/tag/http/", "/bulk/"),
        ("https://logs.collector.eu-01.cloud.solarwinds.com/v1/logs", "/v1/logs/bulk"),
        ("https://api.honeycomb.io/1/batch/ops", "otlp+https://"),
        ("https://ingress.eu2.coralogix.com/logs/v1/singles", "otlp+https://"),
        ("http://seq:5341/ingest/clef", "otlp+http://seq:5341/ingest/otlp/v1/logs"),
        ("https://h/api/v1/ingest/humio-structured", "/hec/raw"),
        ("https://h/api/v1/ingest/json#type=application/json", "/hec/raw#type=text/plain"),
        ("https://logs.eu-west-1.amazonaws.com/ingest/json#type=application/json", ".com/ingest/bulk"),
        ("https://logs.cn-north-1.amazonaws.com.cn/services/collector/event", ".cn/ingest/bulk"),
        ("https://vpce-1.logs.us-east-1.vpce.amazonaws.com/ingest/json", ".com/ingest/bulk"),
        ("https://h/loki/api/v1/push", "loki+https://"),
        ("http://h:4318/v1/logs", "otlp+http://"),
        ("http://h:4318", "otlp+http://"),
        ("http://h:9428/insert/opentelemetry/v1/logs", "otlp+http://"),
        ("https://api.honeycomb.io/v1/logs", "otlp+https://"),
        ("https://otlp.nr-data.net/v1/logs", "otlp+https://"),
    ],
)
def test_the_warning_names_the_endpoint_that_works(url, remedy):
    (warning,) = warn(url)
    assert parse_sink(url).host in warning and remedy in warning and TOKEN not in warning


@pytest.mark.parametrize(
    "url",
    [
        "http://gelf:9880/gossipd?next=/gelf",
        "http://h/v1/logs",
        "http://h/api/v2/logs",
        "http://h/inputs/a",
        "http://logs.example.org/ingest/json",
        "http://h:10080/cribl/_bulk",
        "https://h/services/collector/raw/1.0",
        "https://h/api/v1/ingest/hec/raw",
        "https://http-intake.logs.datadoghq.com/api/v2/logs#type=text/plain",
        "https://logs.collector.solarwinds.com/v1/logs",
        "otlp+http://h:4318",
        "loki+http://h/loki/api/v1/push",
    ],
)
def test_an_endpoint_that_may_work_gets_no_warning(url):
    assert warn(url) == []


@pytest.mark.parametrize(
    ("url", "takes_single_events"),
    [
        ("http://h:9200/logs/_doc#type=application/json", True),
        ("http://h:5080/api/default/ops/_json", True),
        ("https://http-intake.logs.datadoghq.eu/api/v2/logs#type=application/json", True),
        ("https://log-api.newrelic.com/log/v1", True),
        (f"https://logs-01.loggly.com/inputs/{TOKEN}", True),
        ("https://logs.collector.eu-01.cloud.solarwinds.com/v1/logs", True),
        ("https://api.honeycomb.io/1/events/ops", True),
        ("https://logs.eu-west-1.amazonaws.com/ingest/json#type=application/json", True),
        ("https://h/api/v1/ingest/json", True),
        ("https://h/api/v1/ingest/raw", True),
        ("http://h:9200/_bulk", False),
        ("http://h:12201/gelf", False),
        ("https://h:8088/services/collector", False),
        ("https://api.honeycomb.io/1/batch/ops", False),
        ("https://h/loki/api/v1/push", False),
        ("http://h:4318", False),
    ],
)
def test_single_events_end_the_warning_unless_their_format_is_wrong(url, takes_single_events):
    assert warn(url, batch_max_events=2)
    assert (warn(url, batch_max_events=1) == []) == takes_single_events


def test_the_manual_recommends_only_urls_without_a_warning():
    rows = re.findall(r"(?m)^\|[^|]+\| `([\w+]+://[^`]+)`", (ROOT / "docs" / "LOGGING.md").read_text("utf-8"))
    assert len(rows) > 10
    assert [warning for url in rows for warning in warn(url.replace("PORT", "1"))] == []


def test_the_error_for_a_space_names_its_escape():
    with pytest.raises(ValueError, match="%20"):
        parse_sink("http://h:8123/?query=INSERT INTO logs FORMAT JSONEachRow")
