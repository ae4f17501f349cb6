"""Judge the body of a 2xx response: whether an alert's receiver or a log collector has refused after all.

Several services refuse with status 200 and an error in the body, and a single sign-on proxy answers with its
sign-in page. A response that is wrongly taken for an error makes every node repeat an alert, or stalls its
log. So only explicit errors count.

Logs get more leniency than alerts. A collector that is misjudged receives the same batch forever and nothing
else, whereas an alert is better repeated than lost.
"""

import json
import re
from collections.abc import Mapping
from html import unescape
from typing import Any, Final, NamedTuple

from gossip.server.net.outbound.http_messages import START_BYTES, Response

_FAILURE_STATUS: Final = re.compile(r"error|fail(ed|ure)?|invalid.*|false", re.IGNORECASE)
_HTTP_ERROR: Final = re.compile(r"[45]\d\d")
_SUCCESS_MESSAGE: Final = re.compile(r"\b(ok|success\w*|accepted|queued|sent)\W*$|成功", re.IGNORECASE)
_NO_ERROR: Final = re.compile(r"0|false|none|null|no error|ok|success", re.IGNORECASE)
_PROBABLY_NO_ERROR: Final = re.compile(r"no|<nil>", re.IGNORECASE)
_REFUSALS: Final = "unauthori[sz]ed|forbidden|(access|permission) denied|not found"
_FAILURE_WORD: Final = re.compile(rf"(error|failed|invalid|{_REFUSALS})(?=\b|_)", re.IGNORECASE)
_ZERO_COUNT: Final = re.compile(r"\w* ?[:=] ?0($|[,;]? \w+ ?[:=] ?\d)")  # as in "failed=0 stored=5"
_FAILURE_PHRASE: Final = re.compile(
    r"^\w+[ _]not[ _]found\b"
    r"|delivery failed|returned HTTP error|Text is required",  # Microsoft Teams connectors
    re.IGNORECASE,
)
_FAILURE_XML: Final = re.compile(r"(<\?xml[^>]*> ?)?<error(response)?( |>((?P<text>.*?)</)?)", re.IGNORECASE)
# Single sign-on proxies and web filters answer in the receiver's place. "Error" is too common in titles.
_FAILURE_PAGE: Final = re.compile(rf"\b({_REFUSALS}|blocked|(log|sign)[ -]?(in|on))\b", re.IGNORECASE)
# The title of a sign-in page may be just a product's name, or in another language.
_SIGN_IN_ELEMENT: Final = re.compile(
    r"""<input\b[^<>]*\b(type=["']?password|name=["']?SAMLRequest)"""
    r"""|<meta http-equiv=["']?refresh[^<>]*/(log-?in|sign[_-]?in|oauth2?|sso)\b""",
    re.IGNORECASE,
)
_MARKUP: Final = re.compile(r"<(script|style)\b.*?(</\1>|$)|<[^<>]*>", re.IGNORECASE)
_SUCCESS_WORD: Final = re.compile(
    r"\b(ok|success\w*|accepted|queued|received|saved|sent|stored|thanks?)\b", re.IGNORECASE
)
_PAGE: Final = re.compile(r"\ufeff?(<\?xml[^<>]*> ?)?<(!|html|head)", re.IGNORECASE)
_TITLE: Final = re.compile(r"<title[^<>]*>([^<]+)<", re.IGNORECASE)


class Body(NamedTuple):
    """A response's body, decoded whatever its type. Slack labels its plain explanations as HTML."""

    line: str  # the text, with single spaces for all whitespace
    json: object  # None if it is not JSON
    start: Body | None = None  # the first START_BYTES of a longer body


def decode_body(response: Response) -> Body:
    """Decode the body for all rules at once. It may have up to 1 MiB, so pass the result on."""
    line = " ".join(response.body.decode("utf-8", "replace").split())
    start = None
    if len(response.body) > START_BYTES:
        start = decode_body(response._replace(body=response.body[:START_BYTES]))
    try:
        return Body(line, json.loads(response.body), start)
    except ValueError, RecursionError:
        return Body(line, None, start)


def reports_error(body: Body, *, is_lenient: bool = False) -> bool:
    """Return whether the body says that the request was refused, whatever the HTTP status.

    With `is_lenient`, which is for log collectors, these are no errors: an unknown `code`, a count of 0
    failures, and an error field that is filled with placeholders or has the code 200.
    """
    if body.start and reports_error(body.start, is_lenient=is_lenient):
        return True  # a cookie banner's "OK", far below a sign-in form, is no sign of success
    match body.json:
        case dict(fields):
            return _has_error_field(fields, is_lenient)
        case list(results):  # one for each message or recipient
            return bool(results) and all(
                isinstance(each, dict) and _has_error_field(each, is_lenient) for each in results
            )
        case str(text):
            return _is_error_text(text, is_lenient)
    if is_refusing_page(body.line):
        return True
    if describe_page(body.line):
        return False
    if _is_error_text(body.line, is_lenient):
        return True
    element = _FAILURE_XML.match(body.line)
    return element is not None and (element["text"] is None or _is_error(element["text"], is_lenient))


def is_refusing_page(body: str) -> bool:
    """Return whether a `Body.line` is a web page that asks to sign in, or denies access."""
    if _FAILURE_PAGE.search(describe_page(body)):
        return True
    if not body.startswith(("<", "\ufeff<")) or not _SIGN_IN_ELEMENT.search(body):
        return False
    return not _SUCCESS_WORD.search(_MARKUP.sub(" ", body))  # every page of a site may have a login box


def _has_error_field(reply: Mapping[str, Any], is_lenient: bool) -> bool:
    """Return whether a JSON object reports an error."""
    fields = {name.lower(): value for name, value in reply.items()}
    for name in ("ok", "success"):  # Slack's Web API, Telegram, Rocket.Chat
        if (verdict := str(fields.get(name)).lower()) in ("true", "false", "0"):
            return verdict != "true"
    errors = (fields.get(name) for name in ("error", "errors", "errormessage"))  # the last is AWS Lambda's
    if any(_is_error(each, is_lenient) for each in errors):
        return True
    statuses = [fields.get(name) for name in ("status", "statuscode", "status_code")]
    if isinstance(fields.get("code"), int):  # a string may be the message's identifier
        statuses.append(fields["code"])
    if any(_HTTP_ERROR.fullmatch(str(status)) for status in statuses):
        return True
    if any(_FAILURE_STATUS.fullmatch(str(fields.get(name))) for name in ("status", "result")):
        return True
    codes = (fields.get(name) for name in ("errcode", "error_code", "errno"))  # DingTalk, WeCom
    if any(map(_is_error_code, codes)):
        return True
    if is_lenient:
        return False
    # Lark. Other services use `code` for success too, so the message must agree.
    message = reply.get("msg") or reply.get("message")
    return _is_error_code(reply.get("code")) and bool(message) and not _SUCCESS_MESSAGE.search(str(message))


def _is_error(value: object, is_lenient: bool) -> bool:
    """Return whether a field such as `error` holds an error. Some services send the field on success too."""
    if isinstance(value, dict) and value.get("code", value.get("Code")) == 0:
        return False
    if is_lenient and _is_placeholder(value):
        return False
    return bool(value) and not _NO_ERROR.fullmatch(str(value))


def _is_placeholder(value: object) -> bool:
    """Return whether an error field probably stands for no error. Odoo's real errors have the code 200."""
    if isinstance(value, dict):  # Go encodes an absent error as an object with empty fields
        return value.get("code", value.get("Code")) == 200 or not any(value.values())
    if isinstance(value, list):  # a result for each item
        return not any(value)
    return _PROBABLY_NO_ERROR.fullmatch(str(value)) is not None


def _is_error_text(text: str, is_lenient: bool) -> bool:
    if _FAILURE_PHRASE.search(text[:START_BYTES]):  # further on, it is more likely part of an echo
        return True
    word = _FAILURE_WORD.match(text)
    return word is not None and not (is_lenient and _ZERO_COUNT.match(text, word.end()))


def is_doubtful(body: Body) -> bool:
    """Return whether a body without an error is unlike a webhook's, so that a person should read it."""
    return bool(body.line) and body.json is None and not _SUCCESS_MESSAGE.search(body.line)


def describe_page(body: str) -> str:
    """Return "web page: " and the title if `body` is a page with a title, and otherwise ""."""
    title = _TITLE.search(body) if _PAGE.match(body) else None
    return f"web page: {unescape(title[1]).strip()}" if title else ""


def _is_error_code(code: object) -> bool:
    """Return whether `code` is a number other than 0 or a successful HTTP status."""
    return re.fullmatch(r"(?!0+$|2\d\d$)-?\d+", str(code)) is not None
