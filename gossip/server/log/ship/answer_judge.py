"""The judge of collectors' answers: what an HTTP response means for a batch. No I/O.

Only a complete answer with a standard status of success acknowledges a batch, and only if its body is neither
a web page nor an error. The hints come from `gossip/server/log/ship/http_hints.py`.
"""

import errno
import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from gossip.common.config.sink_advice import hide_path
from gossip.common.config.sinks import Sink
from gossip.core.redaction import redact_secrets
from gossip.core.sink_schemes import OTLP_PATH, OTLP_PORT
from gossip.core.text import printable
from gossip.server.log.ship import http_hints, otlp
from gossip.server.log.ship.delivery import DeliveryError, Receipt
from gossip.server.log.ship.rejection_counts import count_rejected, is_echo, reports_storage
from gossip.server.net.outbound.http_messages import Response, parse_retry_after
from gossip.server.net.outbound.response_body import Body, decode_body, describe_page, reports_error

_QUOTE_MAX_CHARS: Final = 200
_LOCATION_HINT_MAX_CHARS: Final = 1000
_RETRY_AFTER_MAX_S: Final = 3600.0
_PAGE_START: Final = re.compile(
    r"(<\?xml[^<>]*> ?)?(<!--.*?--> ?)?<(!doctype html|html|head|body|meta|title|script)\b", re.IGNORECASE
)
_SECRETS: Final = re.compile(r"[^\s=&]{8,}")


class SentRequest(NamedTuple):
    """What the judge must know about a request. `credentials` are the headers that may hold a key."""

    sink: Sink
    credentials: Mapping[str, str]
    is_gzipped: bool


def judge_answer(request: SentRequest, response: Response, now: float) -> Receipt | OSError:
    """Return the receipt for a batch, or the error to raise if the batch must be sent again.

    The error is a DeliveryError if an event may have caused it. `now` is the Unix time.
    """
    body = decode_body(response)
    if not _is_success(response.status, body):
        return _explain_refusal(request, response, body, now)
    if response.is_body_broken:
        return DeliveryError("the answer is incomplete: its body is cut off or broken")
    sink = request.sink
    if sink.format == "otlp":
        is_protobuf = sink.option("type") == otlp.PROTOBUF and not response.body.startswith(b"{")
        rejected, message = otlp.parse_partial_success(response.body if is_protobuf else body.json)
        if rejected or message:
            return Receipt(rejected, _sanitize(request, message))
    if body.start and isinstance(verdict := _judge_body(request, response, body.start), OSError):
        return verdict
    return _judge_body(request, response, body)


def _is_success(status: int, body: Body) -> bool:
    """Return whether a status means that the collector has processed the batch.

    An unusual 2xx status needs a body that counts the events. Loki discards a batch with its own status 260.
    """
    if 206 <= status < 300:
        return bool(count_rejected(body)) or reports_storage(body.json)
    return 200 <= status < 206


def _is_web_page(response: Response, body: Body) -> bool:
    """Return whether the body is HTML. The type alone does not tell: PHP labels even "ok" as HTML."""
    text = body.line.lstrip("\ufeff ")
    return _PAGE_START.match(text) is not None or (response.is_html and text.startswith("<"))


def _judge_body(request: SentRequest, response: Response, body: Body) -> Receipt | OSError:
    """Return the verdict on the body of a 2xx response, or on its start."""
    sink = request.sink
    if _is_web_page(response, body):
        page = _sanitize(request, describe_page(body.line)) or "web page"
        hint = f"{http_hints.suggest_path(sink)}, and whether a proxy asks for credentials"
        return OSError(errno.EPROTO, f"the answer is a {page}; {hint}")
    if rejected := count_rejected(body):
        return Receipt(rejected, _sanitize(request, body.line))
    if sink.format != "otlp" and _is_otlp_receiver(sink, response, body):
        return OSError(errno.EPROTO, f"the collector ignores this format; {http_hints.suggest_otlp(sink)}")
    # A wrong guess would stall the sink, so any sign of storage outweighs an error.
    if reports_storage(body.json) or not reports_error(body, is_lenient=True) or is_echo(body):
        return Receipt()
    error = _sanitize(request, body.line)
    return DeliveryError(f"{response.status}, but the answer is an error: {error}", status=response.status)


def retry_after_s(response: Response, now: float) -> float:
    """Return the delay that a response asks for, at most an hour; 0 if it asks for none."""
    return min(parse_retry_after(response, now) or 0.0, _RETRY_AFTER_MAX_S)


def _explain_refusal(request: SentRequest, response: Response, body: Body, now: float) -> DeliveryError:
    """Return the error for a response whose status is no success."""
    text = "" if response.is_html else body.line  # an error page adds nothing to the status
    if otlp.PROTOBUF in response.headers.get("Content-Type", ""):
        text = otlp.parse_status_message(response.body)
    status = f"{response.status} {_sanitize(request, response.reason)}"
    return DeliveryError(
        ": ".join(filter(None, (status, _sanitize(request, text)))),
        status=response.status,
        hint=_find_hint(request, response, body),
        retry_after_s=retry_after_s(response, now),
    )


def _find_hint(request: SentRequest, response: Response, body: Body) -> str:
    if 300 <= response.status < 400 and (location := response.headers.get("Location")):
        hint = http_hints.suggest_location(request.sink, location)
        # The URL must stay usable, so keep what the sink's name shows anyway, such as a parameter's name.
        return _sanitize(request, hint, _LOCATION_HINT_MAX_CHARS, public=redact_secrets(request.sink.name))
    if response.status in (401, 403) and response.redirected_to:
        host = _sanitize(request, response.redirected_to)
        return f"credentials are not redirected to {host}: put that host in log.sinks"
    return http_hints.suggest_remedy(request.sink, response.status, body.line, is_gzipped=request.is_gzipped)


def _is_otlp_receiver(sink: Sink, response: Response, body: Body) -> bool:
    """Return whether a 2xx response comes from an OTLP receiver, which drops all JSON that is not OTLP."""
    is_empty_reply = body.line == "{}" and not response.is_html
    if sink.path == OTLP_PATH and (sink.port == OTLP_PORT or is_empty_reply):
        return True
    return (
        sink.path.endswith((f"otlp{OTLP_PATH}", f"opentelemetry{OTLP_PATH}"))
        or '"partialSuccess"' in body.line
    )


def _sanitize(request: SentRequest, text: str, max_chars: int = _QUOTE_MAX_CHARS, public: str = "") -> str:
    """Make a collector's text short and printable. Some collectors echo the credential they reject."""
    sink = request.sink
    secrets = _SECRETS.findall(" ".join((sink.target.partition("?")[2], *request.credentials.values())))
    scheme, _, encoded = request.credentials.get("Authorization", "").partition(" ")
    secrets += encoded.split()  # a token may be shorter than `_SECRETS` expects
    if scheme == "Basic":
        with suppress(ValueError):
            secrets += _SECRETS.findall(b64decode(encoded).decode().partition(":")[2])
    for secret in secrets:
        if secret not in public:
            text = text.replace(secret, "…").replace(secret.replace("/", "\\/"), "…")  # as PHP writes JSON
    return printable(hide_path(sink, text)[:max_chars])  # an error page may quote the path
