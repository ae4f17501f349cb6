"""Parse the health checks in the [checks] section, and the fallback checks of services."""

import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal
from urllib.parse import SplitResult

from msgspec import Struct

from gossip.common.config import urls
from gossip.common.config.urls import Option
from gossip.common.util.formatting import abbreviate, format_choices, format_value
from gossip.core.settings import Settings, as_check_table, is_follow_check, list_declared_tags, resolve_checks
from gossip.core.wire.address import Address, parse_port
from gossip.core.wire.health_tags import OTHER_CHECKS, FailingCheck, build_health_failure, parse_health_tags
from gossip.core.wire.record import MAX_TAGS_BYTES, add_metadata, fingerprint_receivers
from gossip.core.wire.scope import find_unmatched_items

_CHECK_EXPECTED: Final = (
    "expected http://HOST/PATH, https://HOST/PATH, tcp://HOST:PORT, exec:PROGRAM or follow:FILE"
)
_FALLBACK_EXPECTED: Final = "expected http://{address}/PATH, https://{address}/PATH or tcp://{address}"
_FALLBACK_URL: Final = re.compile(
    r"((?i:https?|tcp)://(?:[^/?#]*@)?)(?:\{address\}|\{host\}:([0-9]+))([/?#].*)?", re.DOTALL
)
_ANY_INSTANCE: Final = Address("192.0.2.1", 80)
_METHODS: Final = ("GET", "HEAD", "OPTIONS", "POST")
_HTTP_OPTIONS: Final = {
    "name": Option.matching(r"[^/?#@%]+", "HOST or HOST:PORT", may_be_secret=True),
    "method": Option(format_choices(_METHODS), lambda text: text.upper() in _METHODS),
    "header": urls.HEADER_OPTION._replace(expected=f"{urls.HEADER_OPTION.expected} (use name=HOST)"),
}
_URL_OPTIONS: Final = {**_HTTP_OPTIONS, "ca": urls.FILE_OPTION, "verify": Option.one_of("true", "false")}
_ANY_TIME: Final = 2_000_000_000  # only the number of digits matters
_YEAR_S: Final = 365 * 86_400


class CheckSpec(Struct, frozen=True):
    """A parsed health check. `target` is a URL, `HOST:PORT` for tcp, a path for follow, or empty for exec.

    `server_name` is the `HOST[:PORT]` to request instead of the URL's; a certificate must have that host. For
    https, `ca_file` has the CAs to trust instead of the system's, and `verify` says whether to verify at all.
    The values in `headers` may be secret.
    """

    kind: Literal["http", "https", "tcp", "exec", "follow"]
    target: str = ""
    program: tuple[str, ...] = ()
    server_name: str = ""
    ca_file: str = ""
    verify: bool = True
    method: str = "GET"
    headers: urls.Options = ()

    @property
    def declares_tls_proxy(self) -> bool:
        """Whether the headers say that a proxy in front of the host ends TLS."""
        return ("x-forwarded-proto", "https") in ((name.lower(), it.lower()) for name, it in self.headers)


def parse_check(text: str, expected: str = _CHECK_EXPECTED) -> CheckSpec:
    """Parse an `http://`, `https://`, `tcp://`, `exec:` or `follow:` health check. Raises ValueError."""
    kind, colon, rest = text.partition(":")
    match kind.lower() if colon else "":
        case "exec":
            return CheckSpec("exec", "", urls.parse_command_line(rest, expected))
        case "follow":
            if not (rest.startswith("/") and rest.isprintable()):
                raise ValueError("expected follow:FILE, with the absolute path that follow has as --output")
            return CheckSpec("follow", "/" + os.path.normpath(rest).lstrip("/"))
        case "http" | "https" as scheme:
            return _parse_http_check(scheme, urls.parse_url(text, (scheme,), expected))
        case "tcp":
            url = urls.parse_url(text, ("tcp",), expected)
            if _find_options(url):
                raise ValueError("expected http:// or https://, because a TCP check has no options")
            if url.port and not url.path.strip("/"):
                return CheckSpec("tcp", url.netloc.rpartition("@")[2])
    raise ValueError(expected)


def parse_fallback_check(text: str, instance: Address = _ANY_INSTANCE) -> CheckSpec:
    """Parse a service's `fallback_check` for one instance. Raises ValueError, whatever the instance.

    `{address}` or `{host}:PORT` must be the URL's whole host and port, so that no other server is contacted.
    """
    if text.lower().startswith("exec:"):
        raise ValueError(f"{_FALLBACK_EXPECTED}; a program belongs under [checks] on the host itself")
    found = _FALLBACK_URL.fullmatch(text)
    before, port, after = found.groups("") if found else ("", "", "")
    # Beside `{address}`, a `{host}` is ordinary text.
    if found is None or "{address}" in before + after or (port and "{host}" in before + after):
        raise ValueError(
            f"{_FALLBACK_EXPECTED}; write {{address}} once, in place of the host and port, "
            "or {host}:PORT for another port, and add #name=HOST for a virtual host"
        )
    if port:
        if (number := parse_port(port)) is None:
            raise ValueError("expected a port from 1 to 65535 after {host}")
        instance = Address(instance.host, number)
    return parse_check(f"{before}{instance}{after}", _FALLBACK_EXPECTED)


def _find_options(url: SplitResult) -> str:
    """Return a URL's fragment, unless it has no options, like `#/status` in a URL copied from a browser."""
    has_known_option = any(item.partition("=")[0] in _URL_OPTIONS for item in url.fragment.split("&"))
    is_anchor = "=" not in url.fragment or url.fragment.startswith(("/", "!/"))
    return url.fragment if has_known_option or not is_anchor else ""


def _parse_http_check(scheme: Literal["http", "https"], url: SplitResult) -> CheckSpec:
    known = _URL_OPTIONS if scheme == "https" else _HTTP_OPTIONS
    options = urls.parse_options(_find_options(url), scheme, known)
    values = dict(options)
    if "ca" in values and values.get("verify") == "false":
        raise ValueError("expected either ca=FILE or verify=false, not both")
    return CheckSpec(
        scheme,
        url._replace(fragment="").geturl(),
        server_name=_parse_name(values["name"]) if "name" in values else "",
        ca_file=values.get("ca", ""),
        verify=values.get("verify") != "false",
        method=values.get("method", "GET").upper(),
        headers=urls.read_headers(options, has_user=url.username is not None),
    )


def _parse_name(text: str) -> str:
    """Return `HOST[:PORT]` in ASCII, as a Host header has it. Raises ValueError."""
    name = urls.parse_url(f"http://{text}", ("http",), "expected name=HOST or name=HOST:PORT").netloc
    return text if text.isascii() and text.lower() == name else name


def find_misplaced_key(table: Mapping[str, Any]) -> str | None:
    """Return why a key of a check's table contradicts the others, or None."""
    role_tags = table.get("sets_tags", {})
    if is_follow_check(table) and (table.get("affects") or role_tags):
        key = "sets_tags" if role_tags else "affects"
        return f"expected no {key}, because a follow: check is always advisory"
    if role_tags and ("affects" in table or table.get("warn_exit")):
        return "expected no affects or warn_exit, because a check with sets_tags says nothing about health"
    if not all(role_tags.values()):
        return "expected a value for each tag in sets_tags, such as writes = 5432"
    if table.get("warn_exit") and not parse_check(table["run"]).program:
        return "expected no warn_exit, because only an exec: check has an exit status"
    return None


def find_plugin_hints(settings: Settings) -> Iterator[str]:
    """Yield a hint for each check that may run a Nagios plugin, whose WARNING would take the host out."""
    for name, check in resolve_checks(settings.checks, settings.health).items():
        is_decided = check.warn_exit or "warn_exit" in as_check_table(settings.checks[name])
        if is_decided or check.sets_tags or check.affects == ():
            continue
        if re.search(r"(?:^|[/ ])check_\w", " ".join(parse_check(check.run).program)):
            yield (
                f"checks.{abbreviate(name)}: exit status 1 fails this check; set warn_exit = 1 if it runs a "
                "Nagios plugin whose WARNING should only alert, and otherwise warn_exit = 0"
            )


def find_scope_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each item of an `affects` list that matches no tag.

    This is no error, because the tag may come from the node's certificate, or be set at run time.
    """
    tags = list_declared_tags(settings)
    for name, check in resolve_checks(settings.checks, settings.health).items():
        widening = find_unmatched_items(check.affects or (), tags)
        for item in check.affects or ():
            if item in widening:
                effect = "a failure takes the whole host out of service unless the node has that tag"
            elif find_unmatched_items([item], tags):
                effect = "this item has no effect"
            else:
                continue
            yield (
                f"checks.{abbreviate(name)}.affects: {format_value(item)} is not in [tags], so {effect}; "
                "name a port tag, or a tag as KEY=VALUE"
            )


def find_overflow_warning(settings: Settings) -> str | None:
    """Return a warning if the record may have no room for the scopes of the checks that do not pass.

    In the worst case, some checks have been failing for long while others are starting. The record then has
    a row for each group, and both rows name any tag that several checks affect.
    """
    checks = resolve_checks(settings.checks, settings.health).values()
    scopes = [check.affects for check in checks if check.affects]
    counts = Counter(item for scope in scopes for item in scope)
    if not counts:
        return None
    shared = tuple(item for item, count in counts.items() if count > 1) or (min(counts, key=len),)
    failing = [FailingCheck(OTHER_CHECKS, _ANY_TIME + _YEAR_S, affects=tuple(counts))]
    starting = [FailingCheck("-", _ANY_TIME, affects=shared)] if len(scopes) > 1 else []
    tags = add_metadata(
        dict(list_declared_tags(settings)),
        settings.node.name,
        started_at=_ANY_TIME,
        health_failure=build_health_failure(failing, starting=starting),
        receivers=fingerprint_receivers(settings.notify.urls),
    )
    seen = parse_health_tags(tags)
    if seen is not None and seen.failing and seen.failing[0].affects is not None:
        return None
    return (
        f"checks: the tags and the `affects` lists do not fit together in {MAX_TAGS_BYTES} bytes, so failing "
        "checks can take the whole host out of service; shorten or remove tags"
    )
