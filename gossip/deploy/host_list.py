"""TODO: split from gossip/deploy/install_command.py."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from gossip.config.loader import SETTINGS, ConfigError, read_setting, setting_of
from gossip.core.text import clean
from gossip.util.formatting import cut
from gossip.util.text_file import SETTINGS_MAX, Unreadable, read_text
from gossip.util.typos import slip_in_text

_EXPECTED: Final = "expected HOST, then NAME, KEY=VALUE or nothing, such as: root@10.0.0.7 web-7 role=web"
_WORD: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[“”„][^“”„]*[“”„]|[^\s"'“”„])+\s*""")  # as in a shell
_QUOTED: Final = re.compile(r""""([^"]*)"|'([^']*)'|[“”„]([^“”„]*)[“”„]""")
_NO_HOST: Final = re.compile(r"-.*|.*[=,;|<>()].*|\W*")
_SECTIONS: Final = {key.partition(".")[0] for key in SETTINGS}


# The machines that people name.


class Machine(NamedTuple):
    """A machine, and the arguments for its own `gossipd install`."""

    where: str
    args: tuple[str, ...] = ()


def machines_of(args: argparse.Namespace) -> list[Machine]:
    """Return the machines that the arguments `host` and `machines` name; raise ConfigError."""
    try:
        found = read_table(read_text(args.machines, SETTINGS_MAX).splitlines()) if args.machines else []
        if args.machines and not found:  # without any, it would be this machine
            raise ValueError("no machine is in it")
    except (Unreadable, ValueError) as error:
        raise ConfigError(f"{cut(args.machines)}: {error}") from None
    known = {machine.where for machine in found}
    try:
        others = [_machine(host) for host in dict.fromkeys(args.host) if host not in known]
        return [*found, *filter(None, others)]
    except ValueError as error:
        raise ConfigError(str(error)) from None


def read_table(lines: Iterable[str]) -> list[Machine]:
    """Return the machines of a table; raise ValueError, which names the line."""
    found: dict[str, Machine] = {}
    for number, line in enumerate(lines, 1):
        try:
            if machine := _machine(line):
                if machine.where in found:
                    raise ValueError(f"{cut(machine.where)} is there twice")
                found[machine.where] = machine
        except (ValueError, ConfigError) as error:
            raise ValueError(f"line {number}: {error}") from None
    return list(found.values())


def _machine(line: str) -> Machine | None:
    """Return the machine of a line, or None if it has at most a comment; raise ValueError or ConfigError."""
    words = list(_words(clean(line)))
    if not words:
        return None
    where, *pairs = words
    name = [pairs.pop(0)] if pairs and "=" not in pairs[0] else []
    if _NO_HOST.fullmatch(where) or not all("=" in pair for pair in pairs):
        raise ValueError(_EXPECTED)
    return Machine(where, (*(part for each in name for part in ("--name", each)), *_options(pairs)))


def _words(line: str) -> Iterator[str]:
    """Yield the words of a line up to its comment, without their quotes."""
    at = 0
    while at < len(line) and line[at] != "#":
        word = _WORD.match(line, at)
        if word is None:
            raise ValueError(f"{cut(line[at:])}: the other quote is missing")
        yield clean(_QUOTED.sub(lambda quoted: "".join(quoted.groups("")), word[0]))
        at = word.end()


def _options(pairs: Iterable[str]) -> Iterator[str]:
    for pair in pairs:
        key, _, value = pair.partition("=")
        if slip := slip_in_text(key) or slip_in_text(value):
            raise ValueError(f"{cut(pair)}: {slip}")
        section, dot, _ = key.partition(".")
        is_setting = setting_of(key) is not None or bool(dot and section in _SECTIONS)
        if is_setting:
            read_setting(pair)  # so a mistake is found before any machine is touched
        yield from ("--set" if is_setting else "--tag", pair)
