"""Parse the health checks in the [checks] section."""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from gossip.config.urls import parse_command_line, parse_url

_CHECK_EXPECTED: Final = "expected http://HOST/PATH, https://HOST/PATH, tcp://HOST:PORT or exec:PROGRAM"


class CheckSpec(Struct, frozen=True):
    """A parsed health check. `target` is a URL, `HOST:PORT` for tcp, or empty for exec."""

    kind: Literal["http", "https", "tcp", "exec"]
    target: str = ""
    program: tuple[str, ...] = ()


def parse_check(text: str) -> CheckSpec:
    """Parse an `http://`, `https://`, `tcp://` or `exec:` health check. Raises ValueError."""
    kind, colon, rest = text.partition(":")
    match kind.lower() if colon else "":
        case "exec":
            return CheckSpec("exec", "", parse_command_line(rest, _CHECK_EXPECTED))
        case "http" | "https" | "tcp" as known:
            url = parse_url(text, (known,), _CHECK_EXPECTED)._replace(fragment="")
            if known != "tcp":
                return CheckSpec(known, url.geturl())
            if url.port and not url.path.strip("/"):
                return CheckSpec("tcp", url.netloc.rpartition("@")[2])
    raise ValueError(_CHECK_EXPECTED)
