"""TODO: split from gossip/core/text.py."""

from __future__ import annotations

import re

from gossip.core.text import printable

_URL = re.compile(  # some forget to write the / in a password as %2F
    r"""(?<![\w+])([\w+]{1,20}://)([^\s/?#"']*@|[^\s/?#"':@[]+:(?!\d+[/?#])[^\s"'@]*@)?([^\s?#"']*)(\?[^\s#"']*)?"""
)
_KEY = re.compile(r"(?<=/)(?=[^/]{32}|[^/]*?[A-Za-z0-9]{16})(?=[^/]*(?:\d|[a-z][A-Z]))[^/]+")  # in a path
_PATH = re.compile(
    r"""([\w+]{1,20}://)(?:[^\s/?#"]*@)?([^\s/?#"',]*)[/?#](?:[^\s",]|,(?![\w+]+://))*(?<!')"""
)
_BARE = re.compile(r"""(?<![\w/.:@-])((?:[\w-]+\.)+[a-zA-Z]+)/[^\s",]+(?<!')""")  # it lacks the scheme
_QUERY_VALUE = re.compile(r"(?<==)[^&]+|(?<![^&])[^=&]+(?![^&])")
_HEADER = re.compile(r"""(?i)((?<![\w.-])[\w-]{0,40}(?:authorization|cookie|key|token):\s*)[^\s"'][^"']*""")
_SINK_HEADER = re.compile(r"""(?i)(?<=[?#&])(header=[\w-]+(?::|%3a))[^&\s"']+""")
_OPTION = re.compile(
    r"""(?i)((?<!\S)--?[\w-]{0,40}(?:api-?key|password|secret|token)(?:=|\s+))"""
    r"""(?:\\?"[^"]*"|'[^']*'|[^\s"']+)"""
)
_VARIABLE = re.compile(
    r"""(?i)((?<![\w.-])\w{0,40}(?:api_?key|passw(?:or)?d|secret|token)=)(?:"[^"]*"|'[^']*'|[^\s"'&;,]+)"""
)
_CLUSTER_SECRET = re.compile(r"(gossipd-secret-)[\w-]+", re.ASCII)


class SecretUrls(str):
    """A setting's text whose URLs are keys: people see only their hosts."""

    __slots__ = ()


def redact_setting(value: object) -> object:
    """Return a setting's value to be shown, with `…` for what may be secret in its URLs and commands."""
    if isinstance(value, tuple):
        return tuple(map(redact_setting, value))
    if isinstance(value, SecretUrls):
        return redact_to_hosts(value)
    return redact_secrets(value) if isinstance(value, str) else value


def redact_to_hosts(text: str) -> str:
    """Leave out all of a URL but its host, and what else may be secret."""
    return redact_secrets(_BARE.sub(r"\1/…", _PATH.sub(r"\1\2/…", text)))


def redact_secrets(text: str) -> str:
    """Leave out what may be secret: users, passwords, keys in a URL's path or query, headers and options."""
    text = _CLUSTER_SECRET.sub(r"\1…", text)
    text = _SINK_HEADER.sub(r"\1…", _URL.sub(_redact_url, text))
    return _VARIABLE.sub(r"\1…", _OPTION.sub(r"\1…", _HEADER.sub(r"\1…", text)))


def _redact_url(url: re.Match[str]) -> str:
    scheme, user, rest, query = url.groups("")
    if not scheme.startswith(("tcp:", "syslog+", "loki+")):  # in those the query has our own options
        query = query[:1] + _QUERY_VALUE.sub("…", query[1:])
        rest = _KEY.sub("…", rest)  # the webhooks of chats are secret
    return f"{scheme}{user and '…@'}{rest}{query}"


def format_setting(value: object) -> str:
    value = redact_setting(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        return ",".join(map(printable, value)) or "[]"
    return printable(value) or '""' if isinstance(value, str) else repr(value)
