"""Interpret a receiver's HTTP response: whether it reports an error, and how to quote it safely.

Several services refuse a message with status 200 and an error in the body. A response that is wrongly taken
for an error makes every node repeat the alert, so only explicit errors count. A test alert also shows
any other response that does not look like a webhook's.

Servers often echo the request's URL or the key that they reject. Any part of a webhook's URL after the host
may be its key, and so may a header. These are removed from the quotation, however they are encoded.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from html import unescape
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from gossip.core.redaction import redact_to_hosts
from gossip.core.text import printable
from gossip.server.net.outbound.http_messages import Response, url_authorization

_READ_CHARS_MAX: Final = 2000
_QUOTED_CHARS_MAX: Final = 200
_FAILURE_STATUS: Final = re.compile(r"error|fail(ed|ure)?|invalid.*|false", re.IGNORECASE)
_HTTP_ERROR: Final = re.compile(r"[45]\d\d")
_SUCCESS_MESSAGE: Final = re.compile(r"\b(ok|success\w*|accepted|queued|sent)\W*$|成功", re.IGNORECASE)
_NO_ERROR: Final = re.compile(r"0|false|none|null|no error|ok|success", re.IGNORECASE)
_EXPLAINING_FIELD: Final = re.compile(r"err|message|msg|description|detail|reason", re.IGNORECASE)
_REFUSALS: Final = "unauthori[sz]ed|forbidden|(access|permission) denied|not found"
_FAILURE_TEXT: Final = re.compile(
    rf"^(error|failed|invalid|{_REFUSALS})(\b|_)|^\w+[ _]not[ _]found\b"
    r"|delivery failed|returned HTTP error|Text is required",  # Microsoft Teams connectors
    re.IGNORECASE,
)
_FAILURE_XML: Final = re.compile(
    rf"(<\?xml[^>]*> ?)?<error(response)?( |>(?!({_NO_ERROR.pattern})?</))", re.IGNORECASE
)
# Single sign-on proxies and web filters answer in the receiver's place. "Error" is too common in titles.
_FAILURE_PAGE: Final = re.compile(rf"\b({_REFUSALS}|blocked|(log|sign)[ -]?(in|on))\b", re.IGNORECASE)
_PAGE: Final = re.compile(r"<(!|html|head)", re.IGNORECASE)
_TITLE: Final = re.compile(r"<title[^<>]*>([^<]+)<", re.IGNORECASE)
_WORD: Final = re.compile(r"[\w-]+")
_PLAIN_WORD: Final = re.compile(r"[a-z]{1,11}")
_KEY_CHARS_MIN: Final = 4
_FRAGMENT_CHARS: Final = 8  # a word that shares this many consecutive characters with a key is removed
# Words in the paths of webhooks that are no key, and that explanations need.
_PUBLIC_WORDS: Final = frozenset(
    {"alert", "alerts", "chat", "hook", "hooks", "message", "messages", "send", "webhook", "webhooks"}
)


def reports_error(response: Response) -> bool:
    """Return whether the body says that the alert was refused, whatever the HTTP status."""
    match _parse_json(response):
        case dict(fields):
            return _has_error_field(fields)
        case list(results):  # one for each message or recipient
            return bool(results) and all(
                isinstance(each, dict) and _has_error_field(each) for each in results
            )
        case str(text):
            return _FAILURE_TEXT.search(text) is not None
    body = _read_body(response)
    if page := _describe_page(body):
        return _FAILURE_PAGE.search(page) is not None
    return _FAILURE_TEXT.search(body) is not None or _FAILURE_XML.match(body) is not None


def _has_error_field(reply: Mapping[str, Any]) -> bool:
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
    # Lark. Other services use `code` for success too, so the message must agree.
    message = reply.get("msg") or reply.get("message")
    return _is_error_code(reply.get("code")) and bool(message) and not _SUCCESS_MESSAGE.search(str(message))


def _is_error(value: object) -> bool:
    """Return whether a field such as `error` holds an error. Some services send the field on success too."""
    if isinstance(value, dict) and value.get("code", value.get("Code")) == 0:
        return False
    return bool(value) and not _NO_ERROR.fullmatch(str(value))


def is_doubtful(response: Response) -> bool:
    """Return whether a response without an error is unlike a webhook's, so that a person should read it."""
    body = _read_body(response)
    return bool(body) and _parse_json(response) is None and not _SUCCESS_MESSAGE.search(body)


def describe_response(response: Response, url: str, header_values: Iterable[str] = ()) -> str:
    """Return "HTTP 400: " and the start of the body, as one printable line without the request's keys."""
    if isinstance(fields := _parse_json(response), dict):
        text = json.dumps(fields, ensure_ascii=False)
        if len(text) > _QUOTED_CHARS_MAX:  # keep the explanation in the part that is quoted
            ranked = sorted(fields.items(), key=lambda field: not _EXPLAINING_FIELD.search(field[0]))
            text = json.dumps(dict(ranked), ensure_ascii=False)
    else:
        text = _read_body(response)
        text = _describe_page(text) or (response.text if text.startswith("<") else text)
    text = _remove_keys(redact_to_hosts(text[:_READ_CHARS_MAX]), url, header_values)
    return f"HTTP {response.status}: {printable(text, _QUOTED_CHARS_MAX)}".removesuffix(": ")


def _read_body(response: Response) -> str:
    """Return the body as one line, whatever its type. Slack labels its plain explanations as HTML."""
    return " ".join(response.body.decode("utf-8", "replace").split())


def _describe_page(body: str) -> str:
    """Return "web page: " and the title if `body` is a page with a title, and otherwise ""."""
    title = _TITLE.search(body) if _PAGE.match(body) else None
    return f"web page: {unescape(title[1]).strip()}" if title else ""


def _parse_json(response: Response) -> object:
    """Return the decoded body, or None if it is not JSON."""
    try:
        return json.loads(response.body)
    except (ValueError, RecursionError):
        return None


def _is_error_code(code: object) -> bool:
    """Return whether `code` is a number other than 0 or a successful HTTP status."""
    return re.fullmatch(r"(?!0+$|2\d\d$)-?\d+", str(code)) is not None


def _remove_keys(text: str, url: str, header_values: Iterable[str]) -> str:
    """Replace each word of `text` that reveals part of a header, or of the path, query or user of `url`."""
    parts = urlsplit(url)
    values = [value or name for name, value in parse_qsl(parts.query, keep_blank_values=True)]
    basic = [header.partition(" ")[2] for header in url_authorization(parts).values()]
    private = " ".join([parts.path, *values, parts.username or "", *basic, *header_values])
    keys = {word for word in _WORD.findall(unquote(private).lower()) if len(word) >= _KEY_CHARS_MIN}
    keys = (keys - _PUBLIC_WORDS) | {*_WORD.findall(unquote(parts.password or "").lower())}
    fragments = {
        key[start : start + _FRAGMENT_CHARS]
        for key in keys
        if len(key) >= _KEY_CHARS_MIN and not _PLAIN_WORD.fullmatch(key)
        for start in range(max(1, len(key) - _FRAGMENT_CHARS + 1))
    }

    def redact(found: re.Match[str]) -> str:
        word = found[0].lower()
        return "…" if word in keys or any(fragment in word for fragment in fragments) else found[0]

    return _WORD.sub(redact, unquote(text))
