"""Parse the URLs and command lines that occur in settings.

URLs are accepted if a browser would accept them. Each error states the expected form.

Health checks, log sinks and alert receivers take options in their URLs, and each passes those that it knows
to `parse_options`. Values are percent-decoded, but a `+` stays a `+`, because keys in base64 contain it.
"""

import ipaddress
import re
from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple
from urllib.parse import SplitResult, quote, unquote, urlsplit

from gossip.common.config.hostnames import to_ascii_hostname
from gossip.common.config.shell_operators import split_command
from gossip.common.util.formatting import format_choices, format_value
from gossip.common.util.paths import expand_path, to_filesystem_text

_IPV6: Final = re.compile(r"\[([^%]*)(%.*)?\](?::.*)?")
_IPV6_EXPECTED: Final = "expected an IPv6 address in brackets, such as http://[::1]:8080/"
_PASSWORD_EXPECTED: Final = (
    "expected a password with %2F for /, %3F for ?, %23 for #, %5B for [ and %5D for ]"
)
_PASTED_DELIMITER: Final = re.compile(r"""^[<"'`]|[‘’‚‛“”„‟‹›«»]""")
_PRINTABLE_ASCII: Final = "".join(map(chr, range(ord("!"), ord("~") + 1)))
_OPTION: Final = re.compile(r"[#&]\w+=[^&]*")  # the only part of a URL that may contain spaces

type Options = tuple[tuple[str, str], ...]  # names and values, in the URL's order


class Option(NamedTuple):
    """What the value of an option must be. An error quotes the value unless it `may_be_secret`."""

    expected: str
    accepts: Callable[[str], object]
    may_be_secret: bool = False

    @classmethod
    def one_of(cls, *choices: str) -> Option:
        return cls(format_choices(choices), choices.__contains__)

    @classmethod
    def matching(cls, pattern: str, expected: str, *, may_be_secret: bool = False) -> Option:
        return cls(expected, lambda value: re.fullmatch(pattern, value, re.ASCII), may_be_secret)


FILE_OPTION: Final = Option.matching(r"[^\0]+", "the path of a file", may_be_secret=True)
HEADER_OPTION: Final = Option.matching(
    r"(?i)(?!(?:connection|host|content-length|transfer-encoding):)[\w!#$%&'*.^`|~+-]+:[ -~]*",
    "NAME:VALUE in ASCII, such as X-Scope-OrgID:team-a, but no header that gossipd sets, such as Host",
    may_be_secret=True,
)
# For a request whose body gossipd writes and describes.
POST_HEADER_OPTION: Final = HEADER_OPTION._replace(
    accepts=lambda text: HEADER_OPTION.accepts(text) and not re.match(r"(?i)content-\w+:", text)
)


def parse_url(text: str, schemes: Collection[str], expected: str) -> SplitResult:
    """Split a URL into ASCII parts: the host in IDNA form; user, path and query percent-encoded.

    Raises ValueError; its message is `expected` if the host is missing or the scheme is not in `schemes`. No
    error quotes the URL, because any part of it may be secret.
    """
    base, mark, fragment = text.partition("#")
    text = base + _OPTION.sub(lambda option: option[0].replace(" ", "%20"), mark + fragment)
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


def parse_options(text: str, scheme: str, known: Mapping[str, Option]) -> Options:
    """Parse `NAME=VALUE&…`, given the options that the URL's scheme takes. Raises ValueError.

    An option may be repeated, so that advice to append one always works. Unless it is a list, its last value
    counts. For the same reason, the text may begin with a second `?` or `#`.
    """
    options = []
    for item in filter(None, text.lstrip("?#").split("&")):
        name, _, value = map(unquote, item.partition("="))
        if name not in known:
            expected = f"expected {format_choices(sorted(known))}"
            if not re.match("[a-z_]+=", item):  # it may be the rest of a token, so it is not quoted
                raise ValueError(f"{expected} as NAME=VALUE, with %26 for a & in a value")
            raise ValueError(f"{scheme} has no option {format_value(name)}; {expected}")
        if not known[name].accepts(value):
            found = "" if known[name].may_be_secret else f", found {format_value(value)}"
            raise ValueError(f"option {name}: expected {known[name].expected}{found}")
        options.append((name, value))
    return tuple(options)


def read_headers(options: Options, *, has_user: bool) -> Options:
    """Return the names and values of the headers to send. A user in the URL replaces Authorization.

    A header without a value is left out: that is what `${TOKEN:-}` leaves where there is no token.
    """
    headers = (text.split(":", 1) for option, text in options if option == "header")
    replaced = "authorization" if has_user else ""
    return tuple(
        (name, value.strip()) for name, value in headers if value.strip() and name.lower() != replaced
    )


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
