"""Suggest what to change in a sink's URL after a collector has refused a request. No I/O."""

from typing import Final
from urllib.parse import urljoin, urlsplit

from msgspec.structs import replace

from gossip.common.config.sink_advice import (
    advise_option,
    change_format,
    change_tls,
    format_option,
    format_url,
)
from gossip.common.config.sinks import Sink, parse_sink
from gossip.common.util.program import manual_page_reference
from gossip.core.redaction import redact_secrets
from gossip.core.sink_schemes import LOKI_PATH, OTLP_PATH, OTLP_PORT
from gossip.server.log.ship.otlp import JSON, PROTOBUF

_JSON_LINES: Final = "application/x-ndjson"
_GRPC_PORT: Final = 4317
_USUAL_PATHS: Final = {"loki": LOKI_PATH, "otlp": OTLP_PATH}


def suggest_remedy(sink: Sink, status: int, text: str, *, is_gzipped: bool) -> str:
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
            return _suggest_format(sink, is_gzipped=is_gzipped)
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
    if "Authorization" in sink.headers:
        return "check the credentials: the Authorization header in the URL"
    if sink.headers:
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
    if sink.path.endswith(LOKI_PATH):
        return f"for Loki, use {format_url(change_format(sink, 'loki'))}"
    if sink.format == "otlp":
        other = JSON if sink.option("type") == PROTOBUF else PROTOBUF
        hint = f"if the receiver expects the other encoding, {advise_option(sink, f'type={other}')}"
    else:
        # The condition matters: with application/json, some collectors keep only a request's first event.
        other = _JSON_LINES if sink.option("type") == JSON else JSON
        hint = (
            f"look up the collector's URL in {manual_page_reference('LOGGING.md')}; "
            f"if the collector reads JSON lines under another type, {advise_option(sink, f'type={other}')}"
        )
    if is_gzipped:
        hint += f"; if it cannot decompress, add {format_option(sink, 'gzip=no')} instead"
    return hint
