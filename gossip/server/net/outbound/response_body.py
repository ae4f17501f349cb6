"""Judge the body of a 2xx response: whether an alert's receiver or a log collector has refused after all.

Several services refuse with status 200 and an error in the body, and a single sign-on proxy answers with its
sign-in page. A response that is wrongly taken for an error makes every node repeat an alert, or stalls its
log. So only explicit errors count.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from html import unescape
from typing import Any, Final

from gossip.server.net.outbound.http_messages import Response

_FAILURE_STATUS: Final = re.compile(r"error|fail(ed|ure)?|invalid.*|false", re.IGNORECASE)
_HTTP_ERROR: Final = re.compile(r"[45]\d\d")
_SUCCESS_MESSAGE: Final = re.compile(r"\b(ok|success\w*|accepted|queued|sent)\W*$|成功", re.IGNORECASE)
_NO_ERROR: Final = re.compile(r"0|false|no|none|null|<nil>|no error|ok|success", re.IGNORECASE)
_REFUSALS: Final = "unauthori[sz]ed|forbidden|(access|permission) denied|not found"
_ZERO_COUNT: Final = r"\w* ?[:=] ?0($|[,;]? \w+ ?[:=] ?\d)"  # as in "failed=0 stored=5"
_FAILURE_TEXT: Final = re.compile(
    rf"^(error|failed|invalid|{_REFUSALS})(?!{_ZERO_COUNT})(\b|_)|^\w+[ _]not[ _]found\b"
    r"|delivery failed|returned HTTP error|Text is required",  # Microsoft Teams connectors
    re.IGNORECASE,
)
_FAILURE_XML: Final = re.compile(
    rf"(<\?xml[^>]*> ?)?<error(response)?( |>(?!({_NO_ERROR.pattern})?</))", re.IGNORECASE
)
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


def reports_error(response: Response, *, guesses_codes: bool = True) -> bool:
    """Return whether the body says that the request was refused, whatever the HTTP status.

    With `guesses_codes`, a `code` other than 0 is an error too, unless the message reads like a success.
    """
    match parse_json(response):
        case dict(fields):
            return _has_error_field(fields, guesses_codes)
        case list(results):  # one for each message or recipient
            return bool(results) and all(
                isinstance(each, dict) and _has_error_field(each, guesses_codes) for each in results
            )
        case str(text):
            return _FAILURE_TEXT.search(text) is not None
    body = read_body(response)
    if is_refusing_page(body):
        return True
    if describe_page(body):
        return False
    return _FAILURE_TEXT.search(body) is not None or _FAILURE_XML.match(body) is not None


def is_refusing_page(body: str) -> bool:
    """Return whether the result of `read_body` is a web page that asks to sign in, or denies access."""
    if _FAILURE_PAGE.search(describe_page(body)):
        return True
    if not body.startswith(("<", "\ufeff<")) or not _SIGN_IN_ELEMENT.search(body):
        return False
    return not _SUCCESS_WORD.search(_MARKUP.sub(" ", body))  # every page of a site may have a login box


def _has_error_field(reply: Mapping[str, Any], guesses_codes: bool) -> bool:
    """Return whether a JSON object reports an error."""
    fields = {name.lower(): value for name, value in reply.items()}
    for name in ("ok", "success"):  # Slack's Web API, Telegram, Rocket.Chat
        if (verdict := str(fields.get(name)).lower()) in ("true", "false", "0"):
            return verdict != "true"
    errors = (fields.get(name) for name in ("error", "errors", "errormessage"))  # the last is AWS Lambda's
    if any(map(_is_error, errors)):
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
    if not guesses_codes:
        return False
    # Lark. Other services use `code` for success too, so the message must agree.
    message = reply.get("msg") or reply.get("message")
    return _is_error_code(reply.get("code")) and bool(message) and not _SUCCESS_MESSAGE.search(str(message))


def _is_error(value: object) -> bool:
    """Return whether a field such as `error` holds an error. Some services send the field on success too."""
    if isinstance(value, dict):  # Go encodes an absent error as an object with empty fields
        return value.get("code", value.get("Code")) not in (0, 200) and any(value.values())
    if isinstance(value, list):  # a result for each item
        return any(value)
    return bool(value) and not _NO_ERROR.fullmatch(str(value))


def is_doubtful(response: Response) -> bool:
    """Return whether a response without an error is unlike a webhook's, so that a person should read it."""
    body = read_body(response)
    return bool(body) and parse_json(response) is None and not _SUCCESS_MESSAGE.search(body)


def read_body(response: Response) -> str:
    """Return the body as one line, whatever its type. Slack labels its plain explanations as HTML."""
    return " ".join(response.body.decode("utf-8", "replace").split())


def describe_page(body: str) -> str:
    """Return "web page: " and the title if `body` is a page with a title, and otherwise ""."""
    title = _TITLE.search(body) if _PAGE.match(body) else None
    return f"web page: {unescape(title[1]).strip()}" if title else ""


def parse_json(response: Response) -> object:
    """Return the decoded body, or None if it is not JSON."""
    try:
        return json.loads(response.body)
    except (ValueError, RecursionError):
        return None


def _is_error_code(code: object) -> bool:
    """Return whether `code` is a number other than 0 or a successful HTTP status."""
    return re.fullmatch(r"(?!0+$|2\d\d$)-?\d+", str(code)) is not None
