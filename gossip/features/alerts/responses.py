"""Quote a receiver's HTTP response safely.

Servers often echo the request's URL or the key that they reject. Any part of a webhook's URL after the host
may be its key, and so may a header. These are removed from the quotation, however they are encoded.
"""

import json
import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from gossip.core.redaction import redact_to_hosts
from gossip.core.text import printable
from gossip.server.net.outbound.http_messages import Response, url_authorization
from gossip.server.net.outbound.response_body import Body, describe_page

_READ_CHARS_MAX: Final = 2000
_QUOTED_CHARS_MAX: Final = 200
_EXPLAINING_FIELD: Final = re.compile(r"err|message|msg|description|detail|reason", re.IGNORECASE)
_WORD: Final = re.compile(r"[\w-]+")
_PLAIN_WORD: Final = re.compile(r"[a-z]{1,11}")
_KEY_CHARS_MIN: Final = 4
_FRAGMENT_CHARS: Final = 8  # a word that shares this many consecutive characters with a key is removed
# Words in the paths of webhooks that are no key, and that explanations need.
_PUBLIC_WORDS: Final = frozenset(
    {"alert", "alerts", "chat", "hook", "hooks", "message", "messages", "send", "webhook", "webhooks"}
)


def describe_response(response: Response, body: Body, url: str, header_values: Iterable[str] = ()) -> str:
    """Return "HTTP 400: " and the start of the body, as one printable line without the request's keys."""
    if isinstance(fields := body.json, dict):
        text = json.dumps(fields, ensure_ascii=False)
        if len(text) > _QUOTED_CHARS_MAX:  # keep the explanation in the part that is quoted
            ranked = sorted(fields.items(), key=lambda field: not _EXPLAINING_FIELD.search(field[0]))
            text = json.dumps(dict(ranked), ensure_ascii=False)
    else:
        is_markup = response.is_html and body.line.startswith("<")
        text = describe_page(body.line) or ("" if is_markup else body.line)
    text = _remove_keys(redact_to_hosts(text[:_READ_CHARS_MAX]), url, header_values)
    return f"HTTP {response.status}: {printable(text, _QUOTED_CHARS_MAX)}".removesuffix(": ")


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
