"""TODO: split from gossip/deploy/install_command.py."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from gossip.config.loader import SETTINGS, ConfigError, find_setting_type, parse_setting
from gossip.core.text import normalize_text
from gossip.util.formatting import abbreviate
from gossip.util.text_file import SETTINGS_MAX, UnreadableError, read_text
from gossip.util.typos import find_quote_typo

_EXPECTED: Final = "expected HOST, then NAME, KEY=VALUE or nothing, such as: root@10.0.0.7 web-7 role=web"
_TOKEN: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[“”„][^“”„]*[“”„]|[^\s"'“”„])+\s*""")  # as in a shell
_QUOTED: Final = re.compile(r""""([^"]*)"|'([^']*)'|[“”„]([^“”„]*)[“”„]""")
_INVALID_HOST: Final = re.compile(r"-.*|.*[=,;|<>()].*|\W*")
_SECTIONS: Final = {key.partition(".")[0] for key in SETTINGS}


# The machines that people name.


class HostSpec(NamedTuple):
    """A machine, and the arguments for its own `gossipd install`."""

    destination: str
    args: tuple[str, ...] = ()


def hosts_from_args(args: argparse.Namespace) -> list[HostSpec]:
    """Return the machines that the arguments `host` and `machines` name; raise ConfigError."""
    try:
        found = parse_host_list(read_text(args.machines, SETTINGS_MAX).splitlines()) if args.machines else []
        if args.machines and not found:  # without any, it would be this machine
            raise ValueError("no machine is in it")
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(args.machines)}: {error}") from None
    known = {machine.destination for machine in found}
    try:
        others = [_parse_host_line(host) for host in dict.fromkeys(args.host) if host not in known]
        return [*found, *filter(None, others)]
    except ValueError as error:
        raise ConfigError(str(error)) from None


def parse_host_list(lines: Iterable[str]) -> list[HostSpec]:
    """Return the machines of a table; raise ValueError, which names the line."""
    found: dict[str, HostSpec] = {}
    for number, line in enumerate(lines, 1):
        try:
            if machine := _parse_host_line(line):
                if machine.destination in found:
                    raise ValueError(f"{abbreviate(machine.destination)} is there twice")
                found[machine.destination] = machine
        except (ValueError, ConfigError) as error:
            raise ValueError(f"line {number}: {error}") from None
    return list(found.values())


def _parse_host_line(line: str) -> HostSpec | None:
    """Return the machine of a line, or None if it has at most a comment; raise ValueError or ConfigError."""
    words = list(_tokenize(normalize_text(line)))
    if not words:
        return None
    where, *pairs = words
    name = [pairs.pop(0)] if pairs and "=" not in pairs[0] else []
    if _INVALID_HOST.fullmatch(where) or not all("=" in pair for pair in pairs):
        raise ValueError(_EXPECTED)
    return HostSpec(where, (*(part for each in name for part in ("--name", each)), *_pairs_to_options(pairs)))


def _tokenize(line: str) -> Iterator[str]:
    """Yield the words of a line up to its comment, without their quotes."""
    at = 0
    while at < len(line) and line[at] != "#":
        word = _TOKEN.match(line, at)
        if word is None:
            raise ValueError(f"{abbreviate(line[at:])}: the other quote is missing")
        yield normalize_text(_QUOTED.sub(lambda quoted: "".join(quoted.groups("")), word[0]))
        at = word.end()


def _pairs_to_options(pairs: Iterable[str]) -> Iterator[str]:
    for pair in pairs:
        key, _, value = pair.partition("=")
        if slip := find_quote_typo(key) or find_quote_typo(value):
            raise ValueError(f"{abbreviate(pair)}: {slip}")
        section, dot, _ = key.partition(".")
        is_setting = find_setting_type(key) is not None or bool(dot and section in _SECTIONS)
        if is_setting:
            parse_setting(pair)  # so a mistake is found before any machine is touched
        yield from ("--set" if is_setting else "--tag", pair)
