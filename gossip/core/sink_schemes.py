"""What each URL scheme in `log.sinks` means. No other module infers anything from a scheme's spelling."""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

type SinkFormat = Literal["json", "syslog", "loki", "otlp"]
type TransportKind = Literal["local", "tcp", "udp", "unix", "http", "relp"]

LOKI_PATH: Final = "/loki/api/v1/push"
OTLP_PATH: Final = "/v1/logs"
OTLP_PORT: Final = 4318
TLS_OPTIONS: Final = frozenset({"ca", "cert", "key"})


class SinkScheme(NamedTuple):
    """How the sinks of one scheme encode and send events, and which options they take.

    default_port: None if the URL must name a port.
    options_mark: what precedes the options. It is `#` if the URL's query belongs to the collector.
    has_secret_path: whether a token in the path is redacted. This affects the names of the spool's files.
    """

    format: SinkFormat
    transport: TransportKind
    options: frozenset[str]
    is_tls: bool = False
    default_port: int | None = None
    default_path: str = "/"
    options_mark: Literal["?", "#"] = "?"
    has_secret_path: bool = False

    def with_tls(self, default_port: int | None = None) -> SinkScheme:
        return self._replace(is_tls=True, options=self.options | TLS_OPTIONS, default_port=default_port)


_LEVEL = frozenset({"level"})
_STREAM = _LEVEL | {"confirm", "confirm_s"}
_SYSLOG = _LEVEL | {"facility", "app"}
_REQUEST = _LEVEL | {"authorization", "header"}
_BODY = _REQUEST | {"type", "gzip"}

_LOCAL = SinkScheme("json", "local", _LEVEL)
_SYSLOG_TCP = SinkScheme("syslog", "tcp", _SYSLOG | _STREAM | {"framing"})
_RELP = SinkScheme("syslog", "relp", _SYSLOG)
_HTTP = SinkScheme("json", "http", _BODY, default_port=80, options_mark="#", has_secret_path=True)
_LOKI = SinkScheme("loki", "http", _REQUEST | {"label"}, default_port=80)
_OTLP = SinkScheme(
    "otlp", "http", _BODY | {"resource"}, default_port=80, default_path=OTLP_PATH, has_secret_path=True
)

COLLECTOR_SCHEMES: Final[Mapping[str, SinkScheme]] = {
    "tcp": SinkScheme("json", "tcp", _STREAM),
    "syslog+unix": SinkScheme("syslog", "unix", _SYSLOG),
    "syslog+udp": SinkScheme("syslog", "udp", _SYSLOG),
    "syslog+tcp": _SYSLOG_TCP,
    "syslog+tls": _SYSLOG_TCP.with_tls(),
    "relp": _RELP,
    "relp+tls": _RELP.with_tls(),
    "http": _HTTP,
    "https": _HTTP.with_tls(443),
    "loki+http": _LOKI,
    "loki+https": _LOKI.with_tls(443),
    "otlp+http": _OTLP,
    "otlp+https": _OTLP.with_tls(443),
}
SCHEMES: Final[Mapping[str, SinkScheme]] = {
    "stdout": _LOCAL,
    "stderr": _LOCAL,
    "file": _LOCAL,
    **COLLECTOR_SCHEMES,
}


def name_scheme(sink_format: SinkFormat, transport: TransportKind, *, is_tls: bool) -> str:
    """Return the scheme that sends a format over a transport, such as `loki+https`. There must be one."""
    wanted = (sink_format, transport, is_tls)
    return next(name for name, row in SCHEMES.items() if (row.format, row.transport, row.is_tls) == wanted)
