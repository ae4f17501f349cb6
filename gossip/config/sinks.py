"""Parse `log.sinks`: the URLs of the destinations that receive events in addition to `log.file`.

A sink's options are in the query: `syslog+udp://10.0.0.9:514?facility=local3`. With `http` and `https` the
query belongs to the collector, so the options follow a `#`, which is never sent.

The URL without its options identifies a sink, and names the sink's offset file in the spool.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl

from msgspec import Struct

from gossip.config.urls import parse_url
from gossip.core.redaction import redact_secrets
from gossip.util.formatting import abbreviate, format_choices, format_value

FACILITIES: Final = (
    *("kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp"),
    *("ntp", "audit", "alert", "clock"),
    *(f"local{number}" for number in range(8)),
)
LOCAL_KINDS: Final = ("stdout", "stderr", "file")
_SYSLOG = frozenset({"facility", "app"})
_TLS = frozenset({"ca", "cert", "key"})
_HTTP = frozenset({"type", "gzip", "authorization", "header"})
_LOKI = frozenset({"label", "authorization", "header"})
_OPTIONS: Final[Mapping[str, frozenset[str]]] = {
    "tcp": frozenset({"confirm"}),
    "syslog+udp": _SYSLOG,
    "syslog+tcp": _SYSLOG | {"confirm"},
    "syslog+tls": _SYSLOG | _TLS | {"confirm"},
    "http": _HTTP,
    "https": _HTTP | _TLS,
    "loki+http": _LOKI,
    "loki+https": _LOKI | _TLS,
}
_CHOICES: Final[Mapping[str, Sequence[str]]] = {
    "facility": FACILITIES,
    "confirm": ("close", "sent"),
    "gzip": ("yes", "no"),
}
_OPTION_PATTERNS: Final[Mapping[str, tuple[re.Pattern[str], str]]] = {
    "app": (re.compile(r"[!-~]{1,48}", re.ASCII), "1 to 48 printable ASCII characters"),
    "type": (re.compile(r"[\w.+-]+/[\w.+-]+", re.ASCII), "a content type, such as application/json"),
    "label": (
        re.compile(r"[A-Za-z_]\w*:[^\x00-\x1f\ud800-\udfff]+", re.ASCII),
        "NAME:VALUE, such as job:gossipd",
    ),
    "header": (
        re.compile(
            r"(?!(?:authorization|connection|host|content-\w+|transfer-encoding):)[\w!#$%&'*.^`|~+-]+:[ -~]+",
            re.ASCII | re.IGNORECASE,
        ),
        "NAME:VALUE, such as X-Scope-OrgID:team-a, of a header that has no option of its own",
    ),
}
_HTTP_PORTS: Final = {"http": 80, "loki+http": 80, "https": 443, "loki+https": 443}
_EXAMPLES: Final = (
    "stdout, stderr, file:/var/log/gossipd/events.jsonl, tcp://host:port, syslog+udp://host:514, "
    "syslog+tcp://host:601, syslog+tls://host:6514?ca=/path, http://host:port/path or "
    "loki+http://host:3100/loki/api/v1/push"
)


class Sink(Struct, frozen=True):
    """A parsed log sink. `kind` is the URL's scheme; `target` is a file's path or an HTTP path and query."""

    kind: str
    host: str = ""
    port: int = 0
    target: str = ""
    options: tuple[tuple[str, str], ...] = ()

    @property
    def is_local(self) -> bool:
        """Whether the sink is a file or standard stream, which is written directly without the spool."""
        return self.kind in LOCAL_KINDS

    @property
    def is_tls(self) -> bool:
        return self.kind in ("syslog+tls", "https", "loki+https")

    @property
    def name(self) -> str:
        """The URL without its options. It may contain a secret; see `sink_display_names` for display."""
        if self.is_local:
            return f"{self.kind}:{self.target}" if self.target else self.kind
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.kind}://{host}:{self.port}{self.target}"

    @property
    def key(self) -> str:
        """A file name that is unique to this sink and contains no secret."""
        readable = re.sub(r"[^A-Za-z0-9.]+", "-", redact_secrets(self.name))[:60].strip("-")
        return f"{readable}-{self.digest}"

    @property
    def digest(self) -> str:
        """A short hash of `name`."""
        return hashlib.sha256(self.name.encode()).hexdigest()[:8]

    def option(self, name: str, default: str = "") -> str:
        """Return the last value given for an option, or `default`."""
        return dict(self.options).get(name, default)

    def option_values(self, name: str) -> Sequence[str]:
        """Return all values given for a repeatable option."""
        return [value for given, value in self.options if given == name]


def parse_sink(text: str) -> Sink:
    """Parse one item of `log.sinks`; raise ValueError, stating the expected form, if it is invalid."""
    if text in ("stdout", "stderr"):
        return Sink(text)
    if text.startswith("file:"):
        path = text.removeprefix("file:")
        if not path or path.startswith("//") or "\0" in path:
            raise ValueError("expected file:PATH, such as file:/var/log/gossipd/events.jsonl")
        return Sink("file", target=path)
    return _parse_network_sink(text)


def _parse_network_sink(text: str) -> Sink:
    """Parse a collector's URL and validate its options. Raises ValueError."""
    has_own_query = text.lower().startswith(("http:", "https:"))
    base_url, _, option_text = text.partition("#" if has_own_query else "?")
    url = parse_url(base_url, _OPTIONS, f"expected {_EXAMPLES}")
    port = url.port or _HTTP_PORTS.get(url.scheme)
    if port is None:
        raise ValueError(f"expected {url.scheme}://host:port")
    if url.username is not None:
        raise ValueError("expected no user or password; option authorization=FILE of http and loki takes one")
    if url.fragment:
        raise ValueError(f"expected options after ?, found #{abbreviate(url.fragment)}")
    target = ""
    if url.scheme in _HTTP_PORTS:
        target = (url.path or "/") + (url.query and f"?{url.query}")
    elif url.path not in ("", "/"):
        raise ValueError(f"expected {url.scheme}://host:port with no path, found {format_value(url.path)}")
    options = tuple(parse_qsl(option_text, keep_blank_values=True))
    for name, value in options:
        _check_option(url.scheme, name, value)
    sink = Sink(url.scheme, str(url.hostname), port, target, options)
    if sink.option("key") and not sink.option("cert"):
        raise ValueError("expected option cert too: key is the private key of that certificate")
    return sink


def _check_option(kind: str, name: str, value: str) -> None:
    """Raise ValueError unless sinks with the scheme `kind` accept this option with this value."""
    if name not in _OPTIONS[kind]:
        raise ValueError(
            f"{kind} has no option {format_value(name)}; expected {format_choices(sorted(_OPTIONS[kind]))}"
        )
    if name in _CHOICES and value not in _CHOICES[name]:
        raise ValueError(
            f"option {name}: expected {format_choices(_CHOICES[name])}, found {format_value(value)}"
        )
    if name in _OPTION_PATTERNS and not _OPTION_PATTERNS[name][0].fullmatch(value):
        raise ValueError(f"option {name}: expected {_OPTION_PATTERNS[name][1]}, found {format_value(value)}")
    if name in (*_TLS, "authorization") and (not value or "\0" in value):
        raise ValueError(f"option {name}: expected the path of a file")


def sink_display_names(sinks: Iterable[Sink]) -> list[str]:
    """Return each sink's URL with secrets redacted. Names that would be equal get a number appended."""
    seen = Counter[str]()
    names = []
    for name in (redact_secrets(sink.name) for sink in sinks):
        seen[name] += 1
        names.append(name if seen[name] == 1 else f"{name} ({seen[name]})")
    return names


def sink_identity(text: str) -> object:
    """Return a value that is equal for two spellings of the same sink. Raises ValueError as `parse_sink`."""
    sink = parse_sink(text)
    return file_identity(sink.target) if sink.kind == "file" else sink.name


def file_identity(path: str) -> object:
    """Return a value that is equal for two paths of the same file, which need not exist yet."""
    path = os.path.expanduser(path)
    try:
        found = os.stat(path)
    except OSError:
        return os.path.realpath(path)
    return found.st_dev, found.st_ino


def is_local_sink(name: str) -> bool:
    """Return whether the sink with this name is a file or standard stream, which needs no spool."""
    return name.partition(":")[0] in LOCAL_KINDS


def needs_spool(items: Sequence[str]) -> bool:
    """Return whether any of these `log.sinks` is remote, and so needs a spool."""
    return not all(parse_sink(item).is_local for item in items)
