"""Parse the log's destinations: the URLs in `log.sinks`, and `log.file`, which is one more sink.

A sink's options are in the query: `syslog+udp://10.0.0.9:514?facility=local3`. With `http` and `https` the
query belongs to the collector, so the options follow a `#`, which is never sent. A path may contain a `?`,
so the options of a file begin only at `?level=`.

The URL without its options identifies a sink, and names the sink's offset file in the spool.
"""

import hashlib
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import chain, count
from typing import Final
from urllib.parse import unquote_to_bytes

from msgspec import Struct

from gossip.common.config import urls
from gossip.common.config.urls import Option
from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.formatting import abbreviate, format_value
from gossip.common.util.journal import is_journal
from gossip.core.redaction import redact_command_or_url, redact_secrets
from gossip.core.settings import LEVELS, LogSettings
from gossip.core.sink_schemes import COLLECTOR_SCHEMES, SCHEMES, TLS_OPTIONS, SinkFormat, SinkScheme

FACILITIES: Final = (
    *("kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp"),
    *("ntp", "audit", "alert", "clock"),
    *(f"local{number}" for number in range(8)),
)
_STREAM_FDS: Final = {"stdout": 1, "file:/dev/stdout": 1, "stderr": 2, "file:/dev/stderr": 2}
_TEXT: Final = r"[^\x00-\x1f\ud800-\udfff]+"
_OPTIONS: Final[Mapping[str, Option]] = {
    "level": Option.one_of(*LEVELS),
    "facility": Option.one_of(*FACILITIES),
    "confirm": Option.one_of("close", "sent"),
    "gzip": Option.one_of("yes", "no"),
    "framing": Option.one_of("octet-counting", "newline"),
    "app": Option.matching(r"[!-~]{1,48}", "1 to 48 printable ASCII characters"),
    "type": Option.matching(r"[\w.+-]+/[\w.+-]+", "a content type, such as application/json"),
    "confirm_s": Option.matching(r"[0-9]{1,3}(\.[0-9]+)?", "a number of seconds below 1000, such as 5"),
    "resource": Option.matching(rf"[\w./-]+:{_TEXT}", "NAME:VALUE, such as deployment.environment.name:prod"),
    "label": Option.matching(rf"[A-Za-z_]\w*:{_TEXT}", "NAME:VALUE, such as job:gossipd"),
    "header": urls.POST_HEADER_OPTION,
    **dict.fromkeys((*TLS_OPTIONS, "authorization"), urls.FILE_OPTION),
}
_OTLP_OPTIONS: Final = {**_OPTIONS, "type": Option.one_of("application/json", "application/x-protobuf")}
_EXAMPLES: Final = (
    "stdout, stderr, file:/var/log/gossipd/events.jsonl, tcp://host:port, syslog+udp://host:514, "
    "syslog+tcp://host:601, syslog+tls://host:6514?ca=/path, syslog+unix:///dev/log, relp://host:2514, "
    "http://host:port/path, otlp+http://host:4318 or loki+http://host:3100/loki/api/v1/push"
)


class Sink(Struct, frozen=True):
    """A parsed log sink. `kind` is the URL's scheme; `target` is a path, with the query for HTTP."""

    kind: str
    host: str = ""
    port: int = 0
    target: str = ""
    options: urls.Options = ()
    user_and_password: bytes = b""  # `user:password` from the URL

    @property
    def scheme(self) -> SinkScheme:
        return SCHEMES[self.kind]

    @property
    def is_local(self) -> bool:
        """Whether the sink is a file or standard stream, which is written directly without the spool."""
        return self.scheme.transport == "local"

    @property
    def stream_fd(self) -> int | None:
        """The descriptor of the standard stream that the sink names, if any.

        /dev/stdout and /dev/stderr count, because Linux cannot open them again if they are sockets, as under
        systemd, or another user's pipes, as in some containers.
        """
        return _STREAM_FDS.get(self.name)

    @property
    def is_tls(self) -> bool:
        return self.scheme.is_tls

    @property
    def is_http(self) -> bool:
        return self.scheme.transport == "http"

    @property
    def is_acknowledged(self) -> bool:
        """Whether the sink's protocol lets the collector say that it has accepted a batch."""
        return self.scheme.transport in ("http", "relp")

    @property
    def is_confirmed_stream(self) -> bool:
        """Whether the sink uses plain TCP or TLS, and wants more evidence of delivery than TCP's ACKs."""
        return self.scheme.transport == "tcp" and self.option("confirm") != "sent"

    @property
    def format(self) -> SinkFormat:
        return self.scheme.format

    @property
    def level(self) -> str:
        """The lowest level that the sink receives, or "" if it follows `log.level` and `log.levels`."""
        return self.option("level")

    @property
    def name(self) -> str:
        """The URL without its options. It may contain a secret; see `sink_display_name` for display."""
        if self.is_local:
            return f"{self.kind}:{self.target}" if self.target else self.kind
        if not self.host:
            return f"{self.kind}://{self.target}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.kind}://{host}:{self.port}{self.target}"

    @property
    def path(self) -> str:
        """The target of an HTTP sink without its query."""
        return self.target.partition("?")[0]

    @property
    def http_url(self) -> str:
        """The URL to which an HTTP sink posts. It may contain a secret."""
        return ("https" if self.is_tls else "http") + self.name.removeprefix(self.kind)

    @property
    def key(self) -> str:
        """A file name that is unique to this sink. It may contain part of the path, so do not display it."""
        readable = re.sub(r"[^A-Za-z0-9.]+", "-", redact_secrets(self.name))[:60].strip("-")
        return f"{readable}-{self.digest}"

    @property
    def digest(self) -> str:
        """A short hash of `name`."""
        return hashlib.sha256(self.name.encode()).hexdigest()[:8]

    @property
    def headers(self) -> dict[str, str]:
        """The headers that the option `header` adds. Any of them may hold a key."""
        headers = urls.read_headers(self.options, has_user=bool(self.user_and_password))
        return {"Authorization" if name.lower() == "authorization" else name: text for name, text in headers}

    def option(self, name: str, default: str = "") -> str:
        """Return the last value given for an option, or `default`."""
        return dict(self.options).get(name, default)

    def option_values(self, name: str) -> Sequence[str]:
        """Return all values given for a repeatable option."""
        return [value for given, value in self.options if given == name]


def list_sinks(log: LogSettings) -> list[tuple[str, Sink]]:
    """Return every destination in the settings, each after the key of the setting that names it."""
    sinks = [("log.sinks", parse_sink(text)) for text in log.sinks]
    if log.file:
        sinks.insert(0, ("log.file", Sink("stdout") if log.file == "-" else Sink("file", target=log.file)))
    elif sinks and all(sink.host for _, sink in sinks) and is_journal(1):
        # Collectors add to the journal. Otherwise the host would have no log just when it cannot reach them.
        # Other kinds of standard output may have no reader, or no limit to their size.
        sinks.insert(0, ("log.file", Sink("stdout")))
    return sinks


def parse_sink(text: str) -> Sink:
    """Parse one item of `log.sinks`; raise ValueError, stating the expected form, if it is invalid."""
    stream, _, option_text = text.partition("?")
    if stream in ("stdout", "stderr"):
        return Sink(stream, options=_parse_options(stream, option_text))
    if text.startswith("file:"):
        path, *options = re.split(r"\?(?=level=)", text.removeprefix("file:"), maxsplit=1)
        if not path or path.startswith("//") or "\0" in path:
            raise ValueError("expected file:PATH, such as file:/var/log/gossipd/events.jsonl")
        if path == "/dev/log":
            raise ValueError("expected syslog+unix:///dev/log, because /dev/log is a socket")
        return Sink("file", target=path, options=_parse_options("file", "".join(options)))
    kind = text.partition(":")[0].lower()
    scheme = COLLECTOR_SCHEMES.get(kind)
    url, _, option_text = text.partition("?" if scheme is None else scheme.options_mark)
    if scheme is not None and scheme.transport == "unix":
        found = re.fullmatch(r"(?://)?(/[^/\0][^\0]*)", url.partition(":")[2])
        if not found or not url.isprintable():
            raise ValueError(f"expected {kind}:///PATH, such as {kind}:///dev/log")
        return Sink(kind, target=found[1], options=_parse_options(kind, option_text))
    return _parse_network_sink(url, option_text)


def _parse_network_sink(base_url: str, option_text: str) -> Sink:
    """Parse a collector's URL and validate its options. Raises ValueError."""
    url = urls.parse_url(base_url, COLLECTOR_SCHEMES, f"expected {_EXAMPLES}")
    scheme = SCHEMES[url.scheme]
    port = url.port or scheme.default_port
    if port is None:
        raise ValueError(f"expected {url.scheme}://host:port")
    if url.username is not None and scheme.transport != "http":
        raise ValueError("expected no user or password; only http, loki and otlp sinks take one")
    if url.fragment:
        raise ValueError(f"expected options after ?, found #{abbreviate(url.fragment)}")
    target = ""
    if scheme.transport == "http":
        path = scheme.default_path if url.path in ("", "/") else url.path
        target = path + (url.query and f"?{url.query}")
    elif url.path not in ("", "/"):
        raise ValueError(f"expected {url.scheme}://host:port with no path, found {format_value(url.path)}")
    user = b"" if url.username is None else unquote_to_bytes(f"{url.username}:{url.password or ''}")
    sink = Sink(url.scheme, str(url.hostname), port, target, _parse_options(url.scheme, option_text), user)
    if sink.option("key") and not sink.option("cert"):
        raise ValueError("expected option cert too: key is the private key of that certificate")
    if sink.option("authorization") and (user or "Authorization" in sink.headers):
        raise ValueError("expected either the option authorization or credentials in the URL, not both")
    if sink.option("confirm_s") and not sink.is_confirmed_stream:
        raise ValueError("expected no option confirm_s with confirm=sent, which does not wait")
    return sink


def _parse_options(kind: str, text: str) -> urls.Options:
    """Parse the options of a sink with the scheme `kind`. Raises ValueError."""
    scheme = SCHEMES[kind]
    options = _OTLP_OPTIONS if scheme.format == "otlp" else _OPTIONS
    return urls.parse_options(text, kind, {name: options[name] for name in scheme.options})


def find_misplaced_options(items: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each of these `log.sinks` in which an option became part of something else."""
    for item in items:
        sink = parse_sink(item)
        if sink.kind == "file" and (found := re.search(r"[?#&]\w+=[^/]*$", sink.target)):
            yield (
                f"log.sinks: {format_value(found[0])} is part of the file's name; "
                "a file takes ?level=LEVEL and no other option"
            )
        elif sink.is_http and re.search(f"[?&]level=({'|'.join(LEVELS)})(&|$)", sink.target):
            mark = "&" if sink.options else "#"
            yield (
                f"log.sinks: the query of an {sink.kind} sink is sent to the collector; "
                f"to set the sink's level, remove it there and end the URL with {mark}level=LEVEL instead"
            )
        elif not sink.is_local and (found := _find_swallowed_option(item, sink)):
            yield (
                f"log.sinks: {sink_display_name(sink, ())}: {found[0]} is part of the previous option's "
                f"value; write &{found[1]}= instead"
            )


def _find_swallowed_option(text: str, sink: Sink) -> re.Match[str] | None:
    """Find an option that follows another after `#` or `?`, as in `#header=KEY:0123#type=text/plain`."""
    options = text.partition(sink.scheme.options_mark)[2].lstrip("?#")
    options = re.sub("://[^&#]*", "", options)  # a URL in a header has a query of its own
    return re.search(f"[?#]({'|'.join(sink.scheme.options)})=", options)


def sink_display_name(sink: Sink, taken: Collection[str]) -> str:
    """Return a sink's URL with secrets redacted, and with a number appended if that name is `taken`."""
    redacted = redact_command_or_url(sink.name)
    numbered = (f"{redacted} ({number})" for number in count(2))
    return next(name for name in chain([redacted], numbered) if name not in taken)


def sink_identity(text: str) -> object:
    """Return a value that is equal for two spellings of the same sink. Raises ValueError as `parse_sink`."""
    sink = parse_sink(text)
    return file_identity(sink.target) if sink.kind == "file" else sink.name


def file_identity(path: str) -> object:
    """Return a value that is equal for two paths of the same file, which need not exist yet."""
    path = os.path.expanduser(path)
    try:
        found = call_disk(path, lambda: os.stat(path))
    except DiskHungError:
        return path
    except OSError:
        return os.path.realpath(path)
    return found.st_dev, found.st_ino


def is_local_sink(name: str) -> bool:
    """Return whether the sink with this name is a file or standard stream, which needs no spool."""
    scheme = SCHEMES.get(name.partition(":")[0])
    return scheme is not None and scheme.transport == "local"


def needs_spool(items: Sequence[str]) -> bool:
    """Return whether any of these `log.sinks` is remote, and so needs a spool."""
    return not all(parse_sink(item).is_local for item in items)


def has_log_file(log: LogSettings) -> bool:
    """Return whether `log.file` or any of `log.sinks` is a file, to which the limits of rotation apply."""
    return any(sink.kind == "file" and sink.stream_fd is None for _, sink in list_sinks(log))
