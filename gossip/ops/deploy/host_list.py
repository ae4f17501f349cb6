"""Parse the hosts named on the command line or in a `--machines` file.

Each line has an ssh destination, optionally followed by the node's name, tags and settings:

    root@10.0.0.7  web-7  role=web  "room=2nd floor"  log.level=debug  # a comment
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from gossip.common.config.loader import SETTINGS, ConfigError, find_setting_type, parse_setting
from gossip.common.util.formatting import abbreviate
from gossip.common.util.text_file import SETTINGS_MAX, UnreadableError, read_text
from gossip.common.util.typos import find_quote_typo
from gossip.core.text import normalize_text

_EXPECTED: Final = "expected HOST [NAME] [KEY=VALUE...], such as: root@10.0.0.7 web-7 role=web"
_TOKEN: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[“”„][^“”„]*[“”„]|[^\s"'“”„])+\s*""")  # as in a shell
_QUOTED: Final = re.compile(r""""([^"]*)"|'([^']*)'|[“”„]([^“”„]*)[“”„]""")
_INVALID_HOST: Final = re.compile(r"-.*|.*[=,;|<>()].*|\W*")
_SECTIONS: Final = {key.partition(".")[0] for key in SETTINGS}


class HostSpec(NamedTuple):
    """An ssh destination, and the extra `gossipd install` arguments for that host alone."""

    destination: str
    args: tuple[str, ...] = ()


def hosts_from_args(args: argparse.Namespace) -> list[HostSpec]:
    """Return the hosts in the file `args.machines`, then the others in `args.host`. Raises ConfigError."""
    try:
        listed = parse_host_list(read_text(args.machines, SETTINGS_MAX).splitlines()) if args.machines else []
        if args.machines and not listed:  # an empty list would mean the local host
            raise ValueError("the file lists no hosts")
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(args.machines)}: {error}") from None
    known = {spec.destination for spec in listed}
    try:
        others = [_parse_host_line(host) for host in dict.fromkeys(args.host) if host not in known]
        return [*listed, *filter(None, others)]
    except ValueError as error:
        raise ConfigError(str(error)) from None


def parse_host_list(lines: Iterable[str]) -> list[HostSpec]:
    """Parse the lines of a host list.

    Raises ValueError, with the line number, for an error or a duplicate.
    """
    hosts: dict[str, HostSpec] = {}
    for number, line in enumerate(lines, 1):
        try:
            if host := _parse_host_line(line):
                if host.destination in hosts:
                    raise ValueError(f"{abbreviate(host.destination)} is listed twice")
                hosts[host.destination] = host
        except (ValueError, ConfigError) as error:
            raise ValueError(f"line {number}: {error}") from None
    return list(hosts.values())


def _parse_host_line(line: str) -> HostSpec | None:
    """Parse one line; return None if it is blank or a comment. Raises ValueError or ConfigError."""
    tokens = list(_tokenize(normalize_text(line)))
    if not tokens:
        return None
    destination, *pairs = tokens
    name_args = ["--name", pairs.pop(0)] if pairs and "=" not in pairs[0] else []
    if _INVALID_HOST.fullmatch(destination) or not all("=" in pair for pair in pairs):
        raise ValueError(_EXPECTED)
    return HostSpec(destination, (*name_args, *_pairs_to_options(pairs)))


def _tokenize(line: str) -> Iterator[str]:
    """Yield the unquoted tokens of a line, up to its comment. Raises ValueError for an unclosed quote."""
    position = 0
    while position < len(line) and line[position] != "#":
        token = _TOKEN.match(line, position)
        if token is None:
            raise ValueError(f"{abbreviate(line[position:])}: missing closing quote")
        yield normalize_text(_QUOTED.sub(lambda quoted: "".join(quoted.groups("")), token[0]))
        position = token.end()


def _pairs_to_options(pairs: Iterable[str]) -> Iterator[str]:
    """Yield `--set PAIR` for each KEY=VALUE that names a setting, and `--tag PAIR` for any other.

    Raises ValueError for a likely typo and ConfigError for an invalid setting.
    """
    for pair in pairs:
        key, _, value = pair.partition("=")
        if typo := find_quote_typo(key) or find_quote_typo(value):
            raise ValueError(f"{abbreviate(pair)}: {typo}")
        section, dot, _ = key.partition(".")
        is_setting = find_setting_type(key) is not None or bool(dot and section in _SECTIONS)
        if is_setting:
            parse_setting(pair)  # validate before any host is changed
        yield from ("--set" if is_setting else "--tag", pair)
