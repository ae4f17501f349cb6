"""The table of endpoints: what to change if a log service cannot take a sink's requests. No I/O.

`_ENDPOINTS` has the well-known URLs that cannot take JSON lines. Several of them answer 2xx and then discard
the events, so only the URL reveals the mistake. A match is never a reason to refuse the URL, because a relay
may accept anything at the same path. `suggest_remedy` has the hints for a collector's refusals.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple
from urllib.parse import urljoin, urlsplit

from msgspec.structs import replace

from gossip.common.config.sink_advice import (
    advise_option,
    change_format,
    change_tls,
    format_option,
    format_url,
)
from gossip.common.config.sinks import Sink, parse_sink, sink_display_name
from gossip.core.redaction import redact_secrets
from gossip.core.settings import LogSettings
from gossip.core.sink_schemes import LOKI_PATH, OTLP_PATH, OTLP_PORT, SinkFormat

_JSON: Final = "application/json"
_JSON_LINES: Final = "application/x-ndjson"
_PROTOBUF: Final = "application/x-protobuf"
_GRPC_PORT: Final = 4317
_USUAL_PATHS: Final = {"loki": LOKI_PATH, "otlp": OTLP_PATH}


class _Endpoint(NamedTuple):
    """An endpoint that cannot take JSON lines, and how the URL that works differs from it.

    path, host: patterns that are searched in the path, and in `HOST:PORT`.
    takes_single_events: whether it stores an event that has a request to itself.
    new_path: replaces what `path` has matched, so the prefix of a reverse proxy stays.
    new_query: parameters for the collector. One that the URL already has keeps its value.
    remedy: a sentence instead, if no URL on this host and port would work.
    """

    service: str
    path: str
    host: str = ""
    takes_single_events: bool = False
    new_format: SinkFormat = "json"
    new_path: str = r"\g<0>"
    new_query: tuple[str, ...] = ()
    new_type: str = ""
    remedy: str = ""


_CLOUDWATCH: Final = r"(^|\.)logs(-fips)?\.[^:]+\.(amazonaws\.com(\.cn)?|api\.aws):"
_HONEYCOMB: Final = r"\.honeycomb\.io:"
_ELASTICSEARCH: Final = "Elasticsearch or OpenSearch"
_USE_A_COLLECTOR: Final = "ship through a collector such as Vector or Logstash"
_LOGSCALE_LINES: Final = "/api/v1/ingest/hec/raw"
# The first match counts.
_ENDPOINTS: Final = (
    _Endpoint(
        "Graylog",
        r"/gelf$",
        remedy="create a Raw HTTP input with bulk receiving, and use the path /raw on its port",
    ),
    _Endpoint("CloudWatch", r"/ingest/json$", _CLOUDWATCH, takes_single_events=True, new_path="/ingest/bulk"),
    _Endpoint("CloudWatch", r"/services/collector/event$", _CLOUDWATCH, new_path="/ingest/bulk"),
    _Endpoint(
        "Splunk",
        r"/services/collector(/event)?(/1\.0)?$",
        new_path="/services/collector/raw",
        new_query=("sourcetype=_json",),
    ),
    _Endpoint(
        "VictoriaLogs",
        r"/insert/elasticsearch/_bulk$",
        new_path="/insert/jsonline",
        new_query=("_stream_fields=node", "_time_field=ts", "_msg_field=event"),
    ),
    _Endpoint("OpenObserve", r"(/api/[^/]+)/_bulk$", new_path=r"\1/gossipd/_multi"),
    _Endpoint("OpenObserve", r"(/api/[^/]+/[^/]+)/_json$", takes_single_events=True, new_path=r"\1/_multi"),
    _Endpoint(_ELASTICSEARCH, r"(?<!/cribl)/_bulk$", remedy=_USE_A_COLLECTOR),
    _Endpoint(_ELASTICSEARCH, r"/_doc$", takes_single_events=True, remedy=_USE_A_COLLECTOR),
    _Endpoint(
        "Datadog",
        r"^/(api/v2/logs$|v1/input\b)",
        r"^http-intake\.logs\.",
        takes_single_events=True,
        new_type="text/plain",
    ),
    _Endpoint(
        "New Relic",
        r"^/log/v1$",
        r"^(gov-)?log-api\.",
        takes_single_events=True,
        remedy="use your region's OTLP endpoint, such as otlp+https://otlp.nr-data.net?header=api-key:KEY "
        "followed by the sink's other options except type, each after a &",
    ),
    _Endpoint(
        "Loggly",
        r"^/inputs/",
        r"\.loggly\.com:",
        takes_single_events=True,
        new_path="/bulk/",
        new_type="text/plain",
    ),
    _Endpoint(
        "Papertrail",
        r"^/v1/logs$",
        r"\.cloud\.solarwinds\.com:",
        takes_single_events=True,
        new_path="/v1/logs/bulk",
    ),
    _Endpoint(
        "Honeycomb",
        r"^/1/events/.*",
        _HONEYCOMB,
        takes_single_events=True,
        new_format="otlp",
        new_path=OTLP_PATH,
    ),
    _Endpoint("Honeycomb", r"^/1/batch/.*", _HONEYCOMB, new_format="otlp", new_path=OTLP_PATH),
    _Endpoint(
        "Coralogix", r"/logs/v1/(singles|bulk)$", new_format="otlp", new_path=OTLP_PATH, new_type=_PROTOBUF
    ),
    _Endpoint(
        "Seq",
        r"/(ingest/clef|api/events/raw)$",
        new_format="otlp",
        new_path=f"/ingest/otlp{OTLP_PATH}",
        new_type=_PROTOBUF,
    ),
    _Endpoint(
        "LogScale",
        r"/api/v1/ingest/(json|raw)$",
        takes_single_events=True,
        new_path=_LOGSCALE_LINES,
        new_type="text/plain",
    ),
    _Endpoint(
        "LogScale",
        r"/api/v1/ingest/(hec|humio-(un)?structured)$",
        new_path=_LOGSCALE_LINES,
        new_type="text/plain",
    ),
    _Endpoint("Loki", f"{LOKI_PATH}$", new_format="loki"),
    _Endpoint("OTLP", r"^(/v1/logs)?$", f":{OTLP_PORT}$", new_format="otlp", new_path=OTLP_PATH),
    _Endpoint("OTLP", r"/(_?otlp|opentelemetry)/v1/logs$", new_format="otlp"),
    _Endpoint("OTLP", r"^/v1/logs$", rf"^otlp[.-]|{_HONEYCOMB}|\.signoz\.cloud:", new_format="otlp"),
)


def find_unsuitable_endpoints(log: LogSettings) -> Iterator[str]:
    """Yield a warning for each of `log.sinks` that names an endpoint in the table."""
    for sink in map(parse_sink, log.sinks):
        if explanation := explain_unsuitable_endpoint(sink, sends_single_events=log.batch_max_events == 1):
            yield f"log.sinks: {sink_display_name(sink, ())}: {explanation}"


def explain_unsuitable_endpoint(sink: Sink, *, sends_single_events: bool) -> str:
    """Return why the sink's URL cannot take JSON lines, with the remedy; "" for any other sink."""
    if not sink.is_http or sink.format != "json":
        return ""
    path = sink.path.rstrip("/")
    for endpoint in _ENDPOINTS:
        if re.search(endpoint.path, path) and re.search(endpoint.host, f"{sink.host}:{sink.port}"):
            remedy = endpoint.remedy or _advise_endpoint(sink, endpoint)
            if not remedy or (sends_single_events and endpoint.takes_single_events):
                return ""
            return f"this {endpoint.service} endpoint cannot take JSON lines; {remedy}"
    return ""


def _advise_endpoint(sink: Sink, endpoint: _Endpoint) -> str:
    """Return how to get from the sink's URL to the one that works, or "" if they are the same."""
    path = sink.path.rstrip("/")
    new_path = re.sub(endpoint.path, endpoint.new_path, path, count=1)
    if new_path == path and endpoint.new_format == sink.format:
        is_right = sink.option("type") == endpoint.new_type
        return "" if is_right else advise_option(sink, f"type={endpoint.new_type}")
    query = sink.target.removeprefix(sink.path)
    fixed = change_format(replace(sink, target=new_path + query), endpoint.new_format)
    if endpoint.new_type:
        others = (each for each in fixed.options if each[0] != "type")
        fixed = replace(fixed, options=(*others, ("type", endpoint.new_type)))
    given = re.findall(r"[?&]([^=&]+)=", query)
    missing = (each for each in endpoint.new_query if each.partition("=")[0] not in given)
    return f"use {format_url(fixed, '&'.join(missing))}"


def suggest_remedy(sink: Sink, status: int, text: str, *, is_gzipped: bool, sends_single_events: bool) -> str:
    """Return the change that would probably avoid a refusal with this HTTP status and body, or ""."""
    match status:
        case 401 | 403 if "org id" in text.lower():  # Loki
            return f"to name the tenant, {advise_option(sink, 'header=X-Scope-OrgID:TENANT')}"
        case 401 | 403:
            return _suggest_credentials(sink)
        case 404 | 405:
            return suggest_path(sink)
        case 413:
            return "lower log.batch_max_bytes, or raise the collector's limit"
        case 400 if "HTTPS" in text and not sink.is_tls:
            return f"the port expects TLS: use {_format_with_tls(sink)}"
        case 400 if "data channel" in text.lower():  # Splunk, which takes any GUID for a channel
            channel = f"header=X-Splunk-Request-Channel:{sink.digest}-0000-4000-8000-000000000000"
            return f"turn off the token's indexer acknowledgement, or {advise_option(sink, channel)}"
        case 400 if "Incorrect index" in text:  # Splunk
            return "name an index that exists, and that the token may write to"
        case 400 | 406 | 415 | 422:
            unsuitable = explain_unsuitable_endpoint(sink, sends_single_events=sends_single_events)
            return unsuitable or _suggest_format(sink, is_gzipped=is_gzipped)
    return ""


def suggest_path(sink: Sink) -> str:
    usual = _USUAL_PATHS.get(sink.format)
    return "check the path in log.sinks" + (
        f", which usually ends in {usual} for this scheme" if usual else ""
    )


def suggest_otlp(sink: Sink) -> str:
    if sink.port == OTLP_PORT and not sink.path.endswith(OTLP_PATH):
        sink = replace(sink, target=OTLP_PATH + sink.target.removeprefix(sink.path))
    return f"for an OTLP receiver, use {format_url(change_format(sink, 'otlp'))}"


def suggest_protocol(sink: Sink) -> str:
    """Return what to try if a collector accepts connections but sends no HTTP response, or ""."""
    if sink.port == _GRPC_PORT:
        return f"port {_GRPC_PORT} is usually for gRPC: OTLP over HTTP uses port {OTLP_PORT}"
    return "" if sink.is_tls else f"if the port expects TLS, use {_format_with_tls(sink)}"


def suggest_location(sink: Sink, location: str) -> str:
    """Return the sink's URL at the target of a redirect. The collector chose it, so sanitise the result."""
    try:
        url = urlsplit(urljoin(sink.http_url, location))
        moved = parse_sink(url._replace(fragment="").geturl())
    except ValueError:
        moved = None
    if moved is None or moved.kind not in ("http", "https"):
        return "check its address in log.sinks"
    if moved.host != sink.host or (sink.is_tls and not moved.is_tls):  # the credentials must not go there
        return (
            f"check the address and the credentials in log.sinks: {redact_secrets(url.geturl())} "
            "may be a sign-in page, or the collector's new address"
        )
    fixed = change_tls(replace(sink, port=moved.port, target=moved.target), is_tls=moved.is_tls)
    return f"its address in log.sinks should be {format_url(fixed, given=sink)}"


def _format_with_tls(sink: Sink) -> str:
    return format_url(change_tls(sink, is_tls=True))


def _suggest_credentials(sink: Sink) -> str:
    """A sink may have only one source of its Authorization header, so never suggest a second."""
    if sink.user_and_password:
        return "check the credentials: the user and password in the URL"
    if sink.option("authorization"):
        return "check the credentials: the file that the option authorization names"
    if any(each.lower().startswith("authorization:") for each in sink.option_values("header")):
        return "check the credentials: the Authorization header in the URL"
    if sink.option("header"):
        advice = advise_option(sink, "authorization=FILE")
        return f"check the credentials: the key in the option header; if that holds no key, {advice}"
    return (
        f"check the credentials: to send some, {advise_option(sink, 'authorization=FILE')}, "
        f"or {format_option(sink, 'header=NAME:VALUE')} for an API key"
    )


def _suggest_format(sink: Sink, *, is_gzipped: bool) -> str:
    """Return the scheme or the options to try if a collector cannot parse any request."""
    if sink.format != "otlp" and (sink.path.endswith(OTLP_PATH) or sink.port == OTLP_PORT):
        return suggest_otlp(sink)
    if sink.format == "loki":
        return ""
    if sink.format == "otlp":
        if sink.path.endswith(LOKI_PATH):
            return f"for Loki, use {format_url(change_format(sink, 'loki'))}"
        other = _JSON if sink.option("type") == _PROTOBUF else _PROTOBUF
        hint = f"if the receiver expects the other encoding, {advise_option(sink, f'type={other}')}"
    else:
        # The condition matters: with application/json, some collectors keep only a request's first event.
        other = _JSON_LINES if sink.option("type") == _JSON else _JSON
        hint = f"if the collector reads JSON lines under another type, {advise_option(sink, f'type={other}')}"
    if is_gzipped:
        hint += f"; if it cannot decompress, add {format_option(sink, 'gzip=no')} instead"
    return hint
