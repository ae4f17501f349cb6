"""Replace secrets in settings, URLs and command lines with `…` before they are displayed or logged.

The log, the metrics and the control socket have readers who cannot read the settings file. So a setting that
holds commands or URLs is reduced to what identifies each: the program, or the server. Nothing is guessed
there, because any argument, and any part of a path, may be a password.

Other text, such as a server's answer, has no known structure. `redact_secrets` recognises the usual places
for credentials in it, and can miss others.
"""

import re

from gossip.core.sink_schemes import COLLECTOR_SCHEMES
from gossip.core.text import printable

SECRET_PREFIX = "gossipd-secret-"  # begins each line of a cluster secret
# `re` compiles each pattern at its first use. Compiling them all here would slow down every command.
_URL = (  # also matches a password with an unescaped /
    r"""(?<![\w+])([\w+]{1,20}://)"""
    r"""([^\s/?#"']*@|[^\s/?#"':@[]+:[^\s/?#]*@|[^\s/?#"':@[]+:(?!\d+[/?#])[^\s"'@]*@)?"""
    r"""([^\s?#"']*)(\?[^\s#"']*)?"""
)
# A token in a path.
_KEY = r"(?<=/)(?=[^/]{32}|[^/]*?[A-Za-z0-9]{16})(?=[^/]*(?:\d|[a-z][A-Z]))[^/]+"
_PATH = r"""([\w+]{1,20}://)(?:[^\s/?#"]*@)?([^\s/?#"',]*)[/?#](?:[^\s",]|,(?![\w+]+://))*(?<!')"""
_BARE = r"""(?<![\w/.:@-])((?:[\w-]+\.)+[a-zA-Z]+)/[^\s",]+(?<!')"""  # a URL without a scheme
# A header's value may contain spaces and quotes, at which `_PATH` would take the URL to end.
_FROM_HEADER_ON = r"(?<=[#&])header=.*"
_QUERY_VALUE = r"(?<==)[^&]+|(?<![^&])[^=&]+(?![^&])"
_HEADER = r"""(?i)((?<![\w.-])[\w-]{0,40}(?:authorization|cookie|key|token):\s*)[^\s"'][^"']*"""
_SINK_HEADER = r"""(?i)(?<=[?#&])(header=[\w-]+(?::|%3a)) *+(?:[a-z]++ ++)?[^&\s"']+"""
# A check's header ends only at the next option or a closing quote, so that a malformed one is hidden too.
_CHECK_HEADER = (
    r"""(?i)(?<=[#&])(headers?=(?:[\w-]+(?::|%3a))?+)(?!…).+?"""
    r"""(?=&[a-z_]+=|["'][,:;}\]]|["']?$)"""
)
_WHOLE_HEADER = r"([#&]header=[\w-]+:)[^&]*[\"'][^&]*"  # in a lone URL, a quote does not end it
_OPTION = (
    r"""(?i)((?<!\S)--?[\w-]{0,40}(?:api-?key|password|secret|token)(?:=|\s+))"""
    r"""(?:\\?"[^"]*"|'[^']*'|[^\s"']+)"""
)
_VARIABLE = (
    r"""(?i)((?<![\w.-])\w{0,40}(?:api_?key|passw(?:or)?d|secret|token)=)(?:"[^"]*"|'[^']*'|[^\s"'&;,]+)"""
)
_CLUSTER_SECRET = r"(?a)(gossipd-secret-)[\w-]+"
_URL_PARTS = r"(?s)(\s*([\w+]+)://(?:…@)?(?:[\w.${}-]*|\[[^]]*\])(?::\d+)?(?![^/?#]))([^#]*)(.*)"
_SCHEME = r"\s*+(?!(?i:exec):)[\w+]+:/+"
# A hook's events, and the next shell word. In `exec:PGPASSWORD=x psql`, that word ends at the `=`.
_PROGRAM = (
    r"\s*(?:(?i:exec:)|(?:member|user|query|\*)[^\s/=]*\s*=)?\s*"
    r"""(?:'[^'=]*'|"[^"=]*"|\\.|[^\s='"])*"""
)
_MISTYPED_URL = r"\s*(?:\w+;?//|[\w.-]+:\d+/|[\d.]{7,}/)(?=.)"  # htp//host/…, or host:80/…
_registered_secrets: list[str] = []


class SecretUrls(str):
    """A setting whose URLs are credentials, such as webhooks. Only their hosts are displayed."""

    __slots__ = ()


class CommandOrUrl(str):
    """A hook, health check or log sink. It is displayed as `redact_command_or_url` returns it."""

    __slots__ = ()


def redact_command_or_url(text: str) -> str:
    """Reduce a command to its program, and a URL to its server and gossipd's options. Either may be invalid.

    A sink keeps its path if its protocol has no place for a token there, as with Loki or a Unix socket.
    """
    if text.startswith(("file:", "follow:", "stdout", "stderr")) and "," not in text:
        return redact_secrets(text)
    scheme = re.match(_SCHEME, text)
    if scheme is None:
        mistyped = re.match(_MISTYPED_URL, text)
        return f"{mistyped[0]}…" if mistyped else redact_command(text)
    text = redact_secrets(re.sub(_WHOLE_HEADER, r"\1…", text))
    url = re.fullmatch(_URL_PARTS, text)
    if url is None:  # what stands in place of the host and port may be a password
        return f"{scheme[0]}…"
    server, kind, target, options = url.groups()
    sink = COLLECTOR_SCHEMES.get(kind.lower())
    if target in ("", "/") or (sink is not None and not sink.has_secret_path):
        return text
    return f"{server}/…{options}"


def redact_command(text: str) -> str:
    """Return a command line up to the end of its program, with `…` in place of any arguments."""
    program = re.findall(_PROGRAM, text)[0]
    return redact_to_hosts(program) + (" …" if text.removeprefix(program).strip() else "")


def redact_setting(value: object) -> object:
    """Redact a setting's string, or each string in a tuple. Other values are returned unchanged.

    A table becomes a tuple of `NAME=VALUE` strings, because programs expect no objects among the values.
    """
    if isinstance(value, dict):
        value = tuple(f"{name}={_format_entry(item)}" for name, item in value.items())
    if isinstance(value, tuple):
        return tuple(map(redact_setting, value))
    if isinstance(value, SecretUrls) and not value.startswith("exec:"):
        ca = re.findall(r"(?:^|&)(ca=[^&]*)", value.partition("#")[2])[-1:]  # `doctor` needs it
        return "#".join([redact_to_hosts(value), *ca])
    if isinstance(value, SecretUrls | CommandOrUrl):
        return redact_command_or_url(value)
    return redact_secrets(value) if isinstance(value, str) else value


def _format_entry(item: object) -> str:
    """Format one value of a table, which may itself be a list or a table of strings."""
    if isinstance(item, dict):
        return "{" + ",".join(f"{name}={value}" for name, value in item.items()) + "}"
    if isinstance(item, bool):
        return str(item).lower()
    if isinstance(item, CommandOrUrl):
        return redact_command_or_url(item)
    return f"[{','.join(map(str, item))}]" if isinstance(item, tuple | list) else str(item)


def redact_to_hosts(text: str) -> str:
    """Reduce each URL in `text` to its scheme and host, then apply `redact_secrets`."""
    return redact_secrets(_cut_paths(text))


def redact_to_hosts_for_fingerprint(text: str) -> str:
    """Like `redact_to_hosts`, but ignore `register_secret`, so that every process gets the same result."""
    return _redact_patterns(_cut_paths(text))


def _cut_paths(text: str) -> str:
    text = re.sub(_FROM_HEADER_ON, "header=…", text)
    return re.sub(_BARE, r"\1/…", re.sub(_PATH, r"\1\2/…", text))


def register_secret(secret: str) -> None:
    """Redact `secret` wherever it occurs, for the rest of this process. For tokens from the environment."""
    if secret and secret not in _registered_secrets:
        _registered_secrets.append(secret)
        _registered_secrets.sort(key=len, reverse=True)  # one secret may contain another


def redact_secrets(text: str) -> str:
    """Redact cluster secrets, URL credentials and tokens, and secret headers, options and variables."""
    for secret in _registered_secrets:
        text = text.replace(secret, "…")
    return _redact_patterns(text)


def _redact_patterns(text: str) -> str:
    text = re.sub(_CLUSTER_SECRET, r"\1…", text)
    url, mark, options = text.partition("#")
    text = url + re.sub(_CHECK_HEADER, r"\1…", mark + options)
    text = re.sub(_URL, _redact_url, text)
    for pattern in (_SINK_HEADER, _HEADER, _OPTION, _VARIABLE):
        text = re.sub(pattern, r"\1…", text)
    return text


def _redact_url(url: re.Match[str]) -> str:
    """Return a matched URL without its user info, query values and token-like path segments."""
    scheme, user, rest, query = url.groups("")
    sink = COLLECTOR_SCHEMES.get(scheme.removesuffix("://"))
    if sink is None or sink.options_mark != "?":  # otherwise the query holds gossipd's own options
        query = query[:1] + re.sub(_QUERY_VALUE, "…", query[1:])
    if sink is None or sink.has_secret_path:
        rest = re.sub(_KEY, "…", rest)  # chat webhooks have their token in the path
    return f"{scheme}{user and '…@'}{rest}{query}"


def format_setting(value: object) -> str:
    """Format a setting's value as the `set` command accepts it, with secrets redacted."""
    value = redact_setting(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        return ",".join(map(printable, value)) or "[]"
    return printable(value) or '""' if isinstance(value, str) else repr(value)
