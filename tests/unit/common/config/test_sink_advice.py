"""Advice about a sink's URL works when it is followed literally, and reveals no secret."""

from __future__ import annotations

import re

import pytest

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.answer_judge import SentRequest, judge_answer
from gossip.server.log.ship.delivery import explain_failure
from gossip.server.log.ship.relp_transport import _protocol_hint
from gossip.server.net.outbound.http_messages import Response
from tests.support.log.collectors import with_sinks

SECRET = "0123abcd4567ef890123abcd4567ef89"
OPTIONS = [
    "",
    "{mark}",
    "{mark}header=Api-Key:{secret}",
    "{mark}level=warning&authorization=/etc/a%26b",
    "{mark}header=Api-Key:{secret}&header=Authorization:{secret}&",
]
JSON_OPTIONS = [*OPTIONS, "#type=application/json&gzip=no", "?key={secret}", "?key={secret}#level=info"]
KEPT_OPTIONS = ("header", "level", "authorization")


def warn(url):
    return [*find_setting_warnings(with_sinks(url))]


def add_options(url, options):
    return url + options.format(mark=parse_sink(url).scheme.options_mark, secret=SECRET)


def follow(url, advice):
    """Do what the advice says, check that the sink keeps its credentials, and return the new URL."""
    assert SECRET not in advice
    if found := re.search(r"add the option (\S+) at the end of the URL", advice):
        new_url = url + found[1]
    else:
        found = re.search(r"(?:use|should be|needs) (\S+://\S+)( with your own value for each …)?$", advice)
        new_url = found[1].replace("…", SECRET) if found[2] else found[1]
    old, new = parse_sink(url), parse_sink(new_url)
    assert {each for each in old.options if each[0] in KEPT_OPTIONS} <= {*new.options}
    assert new.user_and_password == old.user_and_password
    return new_url


def refuse(url, status, body=b"", **headers):
    """Return the reason in `shipping_failed` after this answer."""
    sink = parse_sink(url)
    request = SentRequest(sink, {}, is_gzipped=True, sends_single_events=False)
    return explain_failure(judge_answer(request, Response(status, "", headers, body), 0.0), sink)


@pytest.mark.parametrize("options", JSON_OPTIONS)
@pytest.mark.parametrize(
    ("url", "wanted", "content_type"),
    [
        ("https://http-intake.logs.datadoghq.com/api/v2/logs", "https /api/v2/logs", "text/plain"),
        (f"https://logs-01.loggly.com/inputs/{SECRET}/tag/a", f"https /bulk/{SECRET}/tag/a", "text/plain"),
        ("https://logs.eu-west-1.amazonaws.com/ingest/json", "https /ingest/bulk", None),
        ("https://h/humio/api/v1/ingest/json", "https /humio/api/v1/ingest/hec/raw", "text/plain"),
        ("https://[::1]:8088/services/collector/event/", "https /services/collector/raw", None),
        ("http://h:9428/insert/elasticsearch/_bulk", "http /insert/jsonline", None),
        ("http://h:5080/api/org/ops/_json", "http /api/org/ops/_multi", None),
        ("http://h:5080/api/org/_bulk", "http /api/org/gossipd/_multi", None),
        ("https://logs.collector.eu-01.cloud.solarwinds.com/v1/logs", "https /v1/logs/bulk", None),
        ("https://api.honeycomb.io/1/batch/ops", "otlp+https /v1/logs", ""),
        ("https://ingress.coralogix.com/logs/v1/bulk", "otlp+https /v1/logs", "application/x-protobuf"),
        ("http://h:5341/ingest/clef", "otlp+http /ingest/otlp/v1/logs", "application/x-protobuf"),
        ("http://h:3100/loki/api/v1/push", "loki+http /loki/api/v1/push", ""),
        ("http://h:4318", "otlp+http /v1/logs", ""),
        (f"https://h/{SECRET}/otlp/v1/logs", f"otlp+https /{SECRET}/otlp/v1/logs", ""),
    ],
)
def test_following_a_warning_leads_to_the_endpoint_that_works(url, wanted, content_type, options):
    url = add_options(url, options)
    (warning,) = warn(url)
    new_url = follow(url, warning)
    old, new = parse_sink(url), parse_sink(new_url)
    assert f"{new.kind} {new.path}" == wanted
    assert (new.host, new.port) == (old.host, old.port)
    assert new.option("type") == (old.option("type") if content_type is None else content_type)
    assert ("?key=" in new.target) == ("?key=" in old.target and new.format == "json")
    assert warn(new_url) == []
    assert follow(url, refuse(url, 400)) == new_url


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("", "?sourcetype=_json"),
        ("?index=a", "?index=…&sourcetype=_json"),
        ("?sourcetype=a", "?sourcetype=…"),
    ],
)
def test_the_collectors_parameters_are_merged(query, wanted):
    (warning,) = warn(f"https://h/services/collector{query}")
    assert f"https://h/services/collector/raw{wanted}" in warning.split()


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "status", "body", "option", "value"),
    [
        ("http://h/in", 415, b"", "type", "application/json"),
        ("otlp+http://h", 415, b"", "type", "application/x-protobuf"),
        ("loki+http://h/", 401, b"no org id", "header", "X-Scope-OrgID:TENANT"),
        (
            "https://h/services/collector/raw",
            400,
            b'{"text":"Data channel is missing","code":10}',
            "header",
            r"X-Splunk-Request-Channel:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        ),
    ],
)
def test_following_a_hint_sets_the_option(url, status, body, option, value, options):
    url = add_options(url, options)
    assert re.fullmatch(value, parse_sink(follow(url, refuse(url, status, body))).option(option))


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "answer", "wanted"),
    [
        ("http://h/in", (400, b"sent to HTTPS port"), "https://h:80/in"),
        ("http://h/v1/logs", (200, b"{}"), "otlp+http://h:80/v1/logs"),
        ("http://h:4318/in", (415, b""), "otlp+http://h:4318/v1/logs"),
        ("otlp+https://h/loki/api/v1/push", (400, b""), "loki+https://h:443/loki/api/v1/push"),
    ],
)
def test_following_a_hint_changes_the_scheme(url, answer, wanted, options):
    url = add_options(url, options)
    assert parse_sink(follow(url, refuse(url, *answer))).name == wanted


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "location", "wanted"),
    [
        ("loki+http://h/push", "https://h/push", "loki+https://h:443/push"),
        ("otlp+http://h:1/a/b", "c", "otlp+http://h:1/a/c"),
        (
            f"http://h/in?password={SECRET}",
            f"//g/in/?password={SECRET}",
            f"http://g:80/in/?password={SECRET}",
        ),
    ],
)
def test_following_a_redirect_keeps_the_format(url, location, wanted, options):
    url = add_options(url, options)
    assert parse_sink(follow(url, refuse(url, 301, Location=location))).name == wanted


@pytest.mark.parametrize("location", ["http://[", "file:/etc/passwd", "tcp://h:1"])
def test_a_redirect_to_no_collector_is_not_recommended(location):
    assert refuse("http://h/", 302, Location=location).endswith("; check its address in log.sinks")


def test_following_a_hint_leads_from_relp_to_syslog():
    url = "relp+tls://h:6514?ca=ca.pem&level=info"
    hint = _protocol_hint(parse_sink(url), is_silent=True)
    assert follow(url, hint) == "syslog+tls://h:6514?ca=ca.pem&level=info"


@pytest.mark.parametrize(
    "url", [f"http://me:{SECRET}@h/", "http://h/#authorization=a", f"http://h/#header=authorization:{SECRET}"]
)
def test_no_second_source_of_credentials_is_suggested(url):
    reason = refuse(url, 401)
    assert "check the credentials" in reason and "=" not in reason and SECRET not in reason


@pytest.mark.parametrize("url", ["http://me:fennel@h:4318", "http://h:4318#authorization=Bearer fennel"])
def test_a_password_or_a_pasted_token_is_not_shown(url):
    (warning,) = warn(url)
    assert "fennel" not in warning and warning.endswith("with your own value for each …")


def test_splunks_wrong_index_is_not_blamed_on_the_format():
    assert "type=" not in refuse("https://h/services/collector/raw", 400, b'{"text":"Incorrect index"}')


@pytest.mark.parametrize(
    "url", [f"https://h/#header=Key:{SECRET}#type=text/plain", f"otlp+https://h?header=Key:{SECRET}?gzip=no"]
)
def test_an_option_that_became_part_of_a_key_gets_a_warning(url):
    (warning,) = warn(url)
    wrong, right = re.search(r"(\S+) is part of .* write (\S+) instead", warning).groups()
    assert SECRET not in warning and warn(url.replace(wrong, right)) == []
    assert parse_sink(url.replace(wrong, right)).option("header") == f"Key:{SECRET}"
