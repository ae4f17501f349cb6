"""Parse the health checks in the [checks] section."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal
from urllib.parse import unquote

from msgspec import Struct

from gossip.config.own_address import to_ascii_hostname
from gossip.config.urls import parse_command_line, parse_url
from gossip.core.settings import Settings, resolve_checks
from gossip.core.views.selection import is_tag_in_scope
from gossip.util.formatting import abbreviate, format_value

_CHECK_EXPECTED: Final = "expected http://HOST/PATH, https://HOST/PATH, tcp://HOST:PORT or exec:PROGRAM"
_URL_OPTIONS: Final = ("name", "ca", "verify")
_OPTIONS_EXPECTED: Final = "expected name=HOST, ca=FILE or verify=false after #, separated by &"


class CheckSpec(Struct, frozen=True):
    """A parsed health check. `target` is a URL, `HOST:PORT` for tcp, or empty for exec.

    `server_name` is the name to request, and to expect in a certificate, instead of the URL's host. For
    https, `ca_file` has the CAs to trust instead of the system's, and `verify` says whether to verify at all.
    """

    kind: Literal["http", "https", "tcp", "exec"]
    target: str = ""
    program: tuple[str, ...] = ()
    server_name: str = ""
    ca_file: str = ""
    verify: bool = True


def parse_check(text: str) -> CheckSpec:
    """Parse an `http://`, `https://`, `tcp://` or `exec:` health check. Raises ValueError."""
    kind, colon, rest = text.partition(":")
    match kind.lower() if colon else "":
        case "exec":
            return CheckSpec("exec", "", parse_command_line(rest, _CHECK_EXPECTED))
        case "http" | "https" | "tcp" as known:
            url = parse_url(text, (known,), _CHECK_EXPECTED)
            options = _parse_options(known, url.fragment)
            url = url._replace(fragment="")
            if known != "tcp":
                return CheckSpec(
                    known,
                    url.geturl(),
                    server_name=to_ascii_hostname(options["name"]) if "name" in options else "",
                    ca_file=options.get("ca", ""),
                    verify=options.get("verify") != "false",
                )
            if url.port and not url.path.strip("/"):
                return CheckSpec("tcp", url.netloc.rpartition("@")[2])
    raise ValueError(_CHECK_EXPECTED)


def _parse_options(kind: str, fragment: str) -> dict[str, str]:
    """Parse the options in a URL's fragment, `NAME=VALUE&…`. Raises ValueError.

    Any other fragment, such as `#/status` in a URL copied from a browser, is not part of the request.
    """
    pairs = [item.partition("=") for item in fragment.split("&") if item]
    options = {name: unquote(value) for name, _, value in pairs}
    if options.keys().isdisjoint(_URL_OPTIONS) and not (
        kind == "https" and "=" in fragment and fragment[0] != "/"
    ):
        return {}
    if kind != "https" and options.keys() & {"ca", "verify"}:
        raise ValueError("expected https://, because ca and verify are options of TLS")
    if kind == "tcp":
        raise ValueError("expected http:// or https://, because name sets the Host header")
    is_valid = all(name in _URL_OPTIONS and value and value.isprintable() for name, value in options.items())
    if not is_valid or len(options) < len(pairs) or options.get("verify", "true") not in ("true", "false"):
        raise ValueError(_OPTIONS_EXPECTED)
    if "ca" in options and options.get("verify") == "false":
        raise ValueError("expected either ca=FILE or verify=false, not both")
    return options


def find_scope_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each item of an `affects` list that matches no tag, and so has no effect."""
    for name, check in resolve_checks(settings.checks, settings.health).items():
        for item in check.affects or ():
            if not any(is_tag_in_scope(tag, value, [item]) for tag, value in settings.tags.items()):
                yield (
                    f"checks.{abbreviate(name)}.affects: {format_value(item)} is not in [tags], so a failure "
                    "would not stop any traffic for it; name a port tag, or a tag as KEY=VALUE"
                )
