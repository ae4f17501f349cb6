"""Word a change to a sink's URL so that it works as it is written, and reveals no secret.

A fragment such as `#type=text/plain` is no such advice: after `#header=KEY:0123` it becomes part of the key.
A new scheme is none either, because schemes differ in their options, and in the mark that precedes them.
"""

import re
from typing import Final
from urllib.parse import quote, unquote

from msgspec.structs import replace

from gossip.common.config.sinks import Sink
from gossip.core.redaction import redact_secrets
from gossip.core.sink_schemes import SCHEMES, SinkFormat, name_scheme

_HIDDEN: Final = "…"
# The segments of collectors' well-known endpoints. Any other segment of a path may be a token.
_ENDPOINT_SEGMENT: Final = re.compile(
    r"v[12]|1\.0|_?(?:bulk|json|multi|otlp)|api|collector|events?|gossipd|hec|ingest|inputs?|insert|jsonline"
    r"|logs?|loki|opentelemetry|push|raw|services|"
)
_TOKEN_MIN_CHARS: Final = 8


def hide_path(sink: Sink, text: str) -> str:
    """Return `text` without the segments of the sink's path, except those of well-known endpoints."""
    segments = {*sink.path.split("/"), *unquote(sink.path).split("/")}
    for segment in sorted(segments, key=len, reverse=True):
        if not _ENDPOINT_SEGMENT.fullmatch(segment):
            pattern = re.escape(segment)
            if len(segment) < _TOKEN_MIN_CHARS:  # outside a path, `in` is an ordinary word
                pattern = rf"(?:(?<=/)(?<!://)|(?<=%2[Ff])){pattern}(?![\w-]|%(?!2[Ff]))"
            text = re.sub(pattern, _HIDDEN, text)
    return text


def format_option(sink: Sink, option: str) -> str:
    """Return `NAME=VALUE` after the mark that it needs at the end of this sink's URL."""
    mark = "&" if sink.options else sink.scheme.options_mark
    return mark + option


def advise_option(sink: Sink, option: str) -> str:
    """Return the advice to append `NAME=VALUE`. That also overrides an earlier value."""
    return f"add the option {format_option(sink, option)} at the end of the URL"


def change_scheme(sink: Sink, kind: str) -> Sink:
    """Return the sink with another scheme, and without the options that this scheme lacks."""
    scheme = SCHEMES[kind]
    allowed = scheme.options if scheme.format == sink.format else scheme.options - {"type"}
    options = tuple((name, value) for name, value in sink.options if name in allowed)
    return replace(sink, kind=kind, options=options)


def change_format(sink: Sink, sink_format: SinkFormat) -> Sink:
    """Return the HTTP sink that posts another format to the same place."""
    return change_scheme(sink, name_scheme(sink_format, "http", is_tls=sink.is_tls))


def change_tls(sink: Sink, *, is_tls: bool) -> Sink:
    """Return the sink with the same format and transport, with or without TLS. There must be one."""
    return change_scheme(sink, name_scheme(sink.format, sink.scheme.transport, is_tls=is_tls))


def format_url(sink: Sink, *, given: Sink | None = None) -> str:
    """Return a collector's whole URL, followed by remarks on what had to be left out.

    A word always follows the URL, because a full stop or a semicolon would be copied with it.
    `given` is the configured sink, if a redirect has changed the path. The new segments are then shown.
    """
    host = f"[{sink.host}]" if ":" in sink.host else sink.host
    user = f"{_HIDDEN}@" if sink.user_and_password else ""
    port = "" if sink.port == sink.scheme.default_port else f":{sink.port}"
    target = sink.target if sink.scheme.options_mark == "#" else sink.path
    # Whatever the new scheme, a path may come from an `http` sink, and hold its token.
    location = redact_secrets(f"http://{host}{port}{hide_path(given or sink, target)}").removeprefix(
        "http://"
    )
    url = f"{sink.kind}://{user}{location}"
    if sink.options:
        url += sink.scheme.options_mark + "&".join(_format_given_option(*each) for each in sink.options)
    advice = f"{url} with your own value for each {_HIDDEN}" if _HIDDEN in url else f"{url} instead"
    if target != sink.target:
        advice += (
            f"; the query cannot be kept, so append {format_option(sink, 'header=NAME:VALUE')} for a key"
        )
    return advice


def _format_given_option(name: str, value: str) -> str:
    if name == "header":
        return f"header={value.partition(':')[0]}:{_HIDDEN}"
    is_pasted_token = name == "authorization" and " " in value  # `Bearer TOKEN` in place of a file
    if is_pasted_token or redact_secrets(value) != value:
        return f"{name}={_HIDDEN}"
    return f"{name}={quote(value, '/:@+', errors='surrogateescape')}"
