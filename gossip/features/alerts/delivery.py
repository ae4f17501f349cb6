"""Deliver an alert to one receiver: a webhook, ntfy, Microsoft Teams or a program.

Webhooks disagree about the JSON that they accept, so the formats in `_FORMATS` are tried in order until one
is not rejected as a bad request. Redirects are followed, and HTTP 429 is retried after the requested delay.
A failure names the stage at which it happened, and quotes the receiver's explanation (see `responses`).
"""

import json
import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import parse_qs, urlsplit

import gevent

from gossip.common.config.receivers import ReceiverSpec
from gossip.common.util.child_process import SpawnResourceError, run_program
from gossip.common.util.password_redaction import redact_passwords
from gossip.common.util.stuck_run import STUCK_REASON, find_last_run
from gossip.core.redaction import redact_to_hosts
from gossip.core.text import shorten_middle
from gossip.features.alerts.formatting import AlertMessage
from gossip.features.alerts.responses import describe_response
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import (
    Content,
    RedirectError,
    RequestError,
    Response,
    Stage,
    parse_retry_after,
)
from gossip.server.net.outbound.https import TlsOptions
from gossip.server.net.outbound.response_body import decode_body, is_doubtful, reports_error

DELIVERY_TIMEOUT_S = 25.0  # for a program or a slow receiver
_OUTPUT_BYTES = 4096
_VARIABLE_BYTES = 100_000  # Linux allows 131,071 with the name
_TRUNCATED_HOSTS = 20  # hosts listed if the payload is too large for an environment variable
_REASON_CHARS_MAX = 200  # of a program's last line of output
_NTFY_PRIORITIES = {"lost": "urgent", "again": "high"}
_NTFY_PRIORITY_PARAMETERS = frozenset(("x-priority", "priority", "prio", "p"))
_ACCEPTED = 202
_UNAUTHORIZED = (401, 403)
_NOT_FOUND = (404, 410)
_BAD_REQUEST = (400, 413, 422)
_REDIRECTS = (301, 307, 308)  # 302 and 303 usually lead to a page for humans
_TOO_MANY_REQUESTS = 429
_ATTEMPTS_MAX = 8
_RETRY_BUDGET_S = 20.0
_USUAL_WAIT_S = 5.0  # after HTTP 429 without a delay, as from ntfy
_SHORTEST_WAIT_S = 0.1
_LONGEST_WAIT_S = 300.0
_OLD_DISCORD_API: Final = re.compile(
    r"^(https?://(?:[^/?]*[.@])?discord(?:app)?\.com\.?(?::\d+)?/api)(?:/v[67])?(?=/webhooks/)", re.IGNORECASE
)
_REFUSED: Final = "the receiver refused the alert"
_STAGE_FAILURES: Final = {
    Stage.LOOKUP: "the name lookup failed",
    Stage.CONNECT: "the connection failed",
    Stage.PROXY: "the proxy failed",
    Stage.TLS: "the TLS handshake failed",
    Stage.RECEIVER: "the receiver failed",
}


class NotDelivered(Exception):
    """An alert was not delivered. The message gives the reason and contains no credentials."""

    retry_after_s = 0.0  # how long the receiver will refuse further alerts


class MaybeDelivered(NotDelivered):
    """The request was started but got no valid response, so the alert may have been delivered."""


class Refused(NotDelivered):
    """The receiver has responded with an error, so the network is not to blame."""


class ReceiverNotFound(Refused):
    """The webhook does not exist, so an early retry is useless."""


class Receipt(NamedTuple):
    """What the response of a receiver that accepted an alert says about the delivery."""

    is_queued: bool = False  # the receiver will process the alert later, and may fail then
    odd_response: str = ""  # a quotation of the response, if that is unlike a webhook's


def send_alert(recipient: ReceiverSpec, compose: Callable[[], AlertMessage]) -> Receipt:
    """Send an alert, and return once the receiver has accepted it. Raises NotDelivered.

    `compose` is called after connecting, once per HTTP request, and may raise to cancel the delivery. The
    delivery ends after about `DELIVERY_TIMEOUT_S`. A program gets the text on standard input and the fields
    in `GOSSIPD_JSON`.
    """
    if recipient.kind == "exec":
        _run_receiver_program(recipient.program, compose())
        return Receipt()
    deadline = time.monotonic() + DELIVERY_TIMEOUT_S
    rejections = []
    formats = [partial(_encode_ntfy, recipient)] if recipient.kind == "ntfy" else _FORMATS[recipient.kind]
    for encode in formats:
        try:
            return _post(recipient, lambda encode=encode: encode(compose()), deadline)  # type: ignore[misc]
        except _FormatRejected as error:
            rejections.append(str(error))
    # Any of the formats may be the one that the receiver understood, and so have the useful explanation.
    raise Refused(f"{_REFUSED}: {'; in another format: '.join(dict.fromkeys(rejections))}")


def _run_receiver_program(program: Sequence[str], message: AlertMessage) -> None:
    """Pass an alert to a program, and wait for it to exit. Raises NotDelivered unless it succeeds."""
    last_run = find_last_run(*program)
    if last_run.is_program_stuck or last_run.blocks_next_run:
        # A slow delivery counts as probably sent, so waiting here would keep the peers from sending it.
        raise NotDelivered(STUCK_REASON)
    fields = {"text": message.text, **message.fields}
    payload = json.dumps(fields)
    if len(payload) > _VARIABLE_BYTES:  # names can be long
        payload = json.dumps({**fields, "machines": json.loads(payload)["machines"][:_TRUNCATED_HOSTS]})
    environment = {**os.environ, "GOSSIPD_JSON": payload}
    data = f"{message.text}\n".encode()
    try:
        problem, output = run_program(
            program, environment, data, DELIVERY_TIMEOUT_S, _OUTPUT_BYTES, keep_tail=True
        )
    except SpawnResourceError as error:
        raise NotDelivered(f"out of {error.resource}") from None
    if problem:
        raise NotDelivered(": ".join(filter(None, (problem, _last_line(output, program)))))


def _encode_ntfy(recipient: ReceiverSpec, message: AlertMessage) -> Content:
    """Return the body and headers for ntfy, which displays the body verbatim."""
    headers = {"Content-Type": "text/plain; charset=utf-8"}
    given = [*parse_qs(urlsplit(recipient.url).query), *(name.lower() for name, _ in recipient.headers)]
    if _NTFY_PRIORITY_PARAMETERS.isdisjoint(given):  # this header would override the user's priority
        headers["Priority"] = _NTFY_PRIORITIES.get(str(message.fields.get("event")), "default")
    return Content(message.text.encode(), headers)


def _encode_json(fields: Mapping[str, object]) -> Content:
    return Content(json.dumps(fields).encode(), {"Content-Type": "application/json"})


def _teams_card(message: AlertMessage) -> Mapping[str, object]:
    """Return the alert as an Adaptive Card. Teams accepts other payloads too, but does not display them."""
    block = {"type": "TextBlock", "wrap": True, "text": message.text}
    content = {"type": "AdaptiveCard", "version": "1.2", "body": [block]}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": content}
    return {"text": message.text, "type": "message", "attachments": [attachment]}


# The payload formats for each kind of webhook, in the order to try. The first suits most webhooks, but
# Google Chat rejects unknown fields.
_FORMATS: Final[Mapping[str, Sequence[Callable[[AlertMessage], Content]]]] = {
    "json": [
        lambda message: _encode_json({"text": message.text, **message.fields}),
        lambda message: _encode_json({"text": message.text}),
        lambda message: _encode_json(  # Gotify
            {"message": message.text, "priority": 8 if message.fields.get("event") in _NTFY_PRIORITIES else 5}
        ),
    ],
    "teams": [
        lambda message: _encode_json({**message.fields, **_teams_card(message)}),
        lambda message: _encode_json(_teams_card(message)),
    ],
}


def _last_line(output: bytes, program: Sequence[str]) -> str:
    """Return a program's last line of output, which usually explains a failure, with credentials removed."""
    if len(output) == _OUTPUT_BYTES:  # a truncated URL may hold a secret that redaction would miss
        output = re.sub(rb"^\S*", b"", output)
    lines = output.decode("utf-8", "replace").strip().splitlines()
    if not lines:
        return ""
    line = redact_passwords(lines[-1], program, chars_max=_OUTPUT_BYTES)
    return shorten_middle(redact_to_hosts(line), _REASON_CHARS_MAX)


class _FormatRejected(NotDelivered):
    """The receiver rejected the request as malformed; another format may work."""


def _post(recipient: ReceiverSpec, encode: Callable[[], Content], deadline: float) -> Receipt:
    """POST the content that `encode` returns, following redirects and waiting out short rate limits.

    `deadline` is a monotonic time. Raises _FormatRejected for a bad request, and else NotDelivered.
    """
    headers = dict(recipient.headers)
    wait_left_s = _RETRY_BUDGET_S
    for _ in range(_ATTEMPTS_MAX):
        response = _post_once(recipient, encode, max(1, round(deadline - time.monotonic())))
        after_s = _rate_limit_s(response)
        if response.status != _TOO_MANY_REQUESTS or after_s > wait_left_s:
            break
        wait_left_s -= after_s
        gevent.sleep(after_s)
    is_success = 200 <= response.status < 300
    body = decode_body(response)
    answer = describe_response(response, body, recipient.url, headers.values())
    if headers and response.redirected_to and response.status in _UNAUTHORIZED:
        answer += f"; headers are not redirected to {response.redirected_to}: put that host in notify.urls"
    if is_success and not reports_error(body):
        return Receipt(
            is_queued=response.status == _ACCEPTED, odd_response=answer if is_doubtful(body) else ""
        )
    if response.status in _NOT_FOUND:
        raise ReceiverNotFound(f"{_REFUSED}: {answer}")
    if response.status in _BAD_REQUEST:
        raise _FormatRejected(answer)
    if response.status == _TOO_MANY_REQUESTS:
        error = NotDelivered(f"{_REFUSED}, rate limited for {after_s:.0f} s: {answer}")
        error.retry_after_s = after_s
        raise error
    raise Refused(f"{_REFUSED}: {answer}")


def _pin_discord_version(url: str) -> str:
    """Make a Discord webhook use API version 10. The default version gives Retry-After in milliseconds."""
    return _OLD_DISCORD_API.sub(r"\1/v10", url)


def _post_once(recipient: ReceiverSpec, encode: Callable[[], Content], timeout_s: float) -> Response:
    """Make one POST, following redirects, and return the response.

    Raises NotDelivered if connecting fails, and MaybeDelivered if the exchange fails after that.
    """
    url = _pin_discord_version(recipient.url)
    tls = TlsOptions(ca_file=recipient.ca_file)
    headers = dict(recipient.headers)
    try:
        response = HttpClient(use_proxy=True).request(
            "POST", url, encode, timeout_s=timeout_s, tls=tls, credentials=headers, follow=_REDIRECTS
        )
    except RequestError as error:
        reason = f"{_STAGE_FAILURES[error.stage]}: {error.reason.removeprefix(f'{error.stage}: ')}"
        if error.stage is Stage.RECEIVER and not isinstance(error, RedirectError):
            raise MaybeDelivered(reason) from None
        raise NotDelivered(reason) from None
    except OSError as error:  # no descriptor is left to load the client
        raise NotDelivered(error.strerror) from None
    if response.status == _TOO_MANY_REQUESTS and response.is_body_broken:
        raise MaybeDelivered("the response is not HTTP")
    return response


def _rate_limit_s(response: Response) -> float:
    """Return the seconds to wait if `response` is HTTP 429, limited to a sensible range."""
    after_s = parse_retry_after(response, time.time())
    return min(max(_USUAL_WAIT_S if after_s is None else after_s, _SHORTEST_WAIT_S), _LONGEST_WAIT_S)
