"""Parse the URLs and command lines that occur in settings.

URLs are accepted if a browser would accept them. Each error states the expected form.
"""

import ipaddress
import re
from collections.abc import Collection
from typing import Final
from urllib.parse import SplitResult, quote, urlsplit

from gossip.common.config.hostnames import to_ascii_hostname
from gossip.common.config.shell_operators import split_command
from gossip.common.util.paths import expand_path, to_filesystem_text

_IPV6: Final = re.compile(r"\[([^%]*)(%.*)?\](?::.*)?")
_IPV6_EXPECTED: Final = "expected an IPv6 address in brackets, such as http://[::1]:8080/"
_PASSWORD_EXPECTED: Final = (
    "expected a password with %2F for /, %3F for ?, %23 for #, %5B for [ and %5D for ]"
)
_PASTED_DELIMITER: Final = re.compile(r"""^[<"'`]|[‘’‚‛“”„‟‹›«»]""")
_PRINTABLE_ASCII: Final = "".join(map(chr, range(ord("!"), ord("~") + 1)))


def parse_url(text: str, schemes: Collection[str], expected: str) -> SplitResult:
    """Split a URL into ASCII parts: the host in IDNA form; user, path and query percent-encoded.

    Raises ValueError; its message is `expected` if the host is missing or the scheme is not in `schemes`. No
    error quotes the URL, because any part of it may be secret.
    """
    if found := _PASTED_DELIMITER.search(text):
        raise ValueError(f"expected a URL without the {found[0]} that was copied with it")
    if not text.isprintable() or any(map(str.isspace, text)):
        raise ValueError("expected a URL without whitespace or control characters; write %20 for a space")
    try:
        parts = urlsplit(text)
    except ValueError:  # a bracket is missing, or the brackets hold no IP
        raise ValueError(_PASSWORD_EXPECTED if "@" in text else _IPV6_EXPECTED) from None
    user, at, host_port = parts.netloc.rpartition("@")
    if parts.scheme not in schemes or not host_port:
        raise ValueError(expected)
    if parts.hostname in ("http", "https") and parts.path.startswith("//"):
        raise ValueError("expected a URL that begins with http:// or https:// once, not twice")
    host = (
        _parse_ipv6_host(host_port)
        if host_port.startswith("[") or host_port.count(":") > 1
        else to_ascii_hostname(parts.hostname or "")
    )
    port = _parse_port(parts)
    return parts._replace(
        netloc=f"{quote(user, _PRINTABLE_ASCII)}{at}{host}" + (f":{port}" if port else ""),
        path=quote(parts.path, _PRINTABLE_ASCII),
        query=quote(parts.query, _PRINTABLE_ASCII),
    )


def _parse_ipv6_host(host_port: str) -> str:
    """Return the bracketed IPv6 address, with its zone, from `[ip]:port`. Raises ValueError."""
    ip, zone = found.groups("") if (found := _IPV6.fullmatch(host_port)) else ("", "")
    try:
        ipaddress.IPv6Address(ip)
    except ipaddress.AddressValueError:
        raise ValueError(_IPV6_EXPECTED) from None
    return f"[{ip}{zone.replace('%25', '%', 1)}]"  # a URL may have %25 for %


def _parse_port(parts: SplitResult) -> int | None:
    """Return a URL's port, or None if it has none; raise ValueError if the port is invalid."""
    try:
        port = parts.port
    except ValueError:
        port = 0
    if port == 0 and "@" in f"{parts.path}{parts.query}{parts.fragment}":
        raise ValueError(_PASSWORD_EXPECTED)
    if port == 0:
        raise ValueError("expected a port from 1 to 65535")
    return port


def parse_command_line(text: str, expected: str) -> tuple[str, ...]:
    """Split a command line with shell quoting, and expand `~` in the program's path.

    Raises ValueError as `split_command` does, or with the message `expected` if there is no program.
    """
    words = split_command(text)
    if not words or not words[0] or "\0" in text:
        raise ValueError(expected)
    if re.match(r"\w+=", words[0]):  # errors about a missing program would show the value
        raise ValueError("expected a program first; to set a variable, write env NAME=VALUE PROGRAM")
    return expand_path(words[0]), *map(to_filesystem_text, words[1:])
