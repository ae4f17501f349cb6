"""Parse the hosts named on the command line or in a `--machines` file.

Each line has an ssh destination, optionally followed by the node's name, tags and settings:

    root@10.0.0.7  web-7  role=web  "room=2nd floor"  log.level=debug  # a comment
"""

import argparse
import os
import re
import socket
from collections.abc import Callable, Iterable
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from gossip.common.config.loader import ConfigError, parse_setting
from gossip.common.config.variables import has_reference
from gossip.common.usage.arguments import print_warnings
from gossip.common.util.formatting import abbreviate
from gossip.common.util.text_file import SETTINGS_MAX, UnreadableError, read_text
from gossip.common.util.typos import find_quote_typo
from gossip.core.text import normalize_text, printable, split_key_value
from gossip.ops.deploy.host_lint import find_word_warning
from gossip.ops.deploy.host_words import SECTIONS, Word, is_setting, split_line
from gossip.ops.deploy.listed_entries import split_entry

_EXPECTED: Final = "expected HOST [NAME] [KEY=VALUE...], such as: root@10.0.0.7 web-7 role=web"
_INVALID_HOST: Final = re.compile(r"-.*|.*[=,;|<>()].*|\W*")
_HEADER: Final = re.compile(rf"\[+ *(?:{'|'.join(SECTIONS)})(?:\.[^\]]++| *+)\]+")
_NO_HEADERS: Final = "section headers do not work here; write SECTION.KEY=VALUE on each host's line"


class HostSpec(NamedTuple):
    """An ssh destination, and the extra `gossipd install` arguments for that host alone.

    `listing` is empty unless the host is in a machines file. It has the identity of that file, or "" if the
    line may remove nothing, and the parts that the line sets of each tag, check and service.
    """

    destination: str
    args: tuple[str, ...] = ()
    listing: tuple[str, dict[str, list[str]]] | tuple[()] = ()


def hosts_from_args(args: argparse.Namespace) -> list[HostSpec]:
    """Return the hosts in the file `args.machines`, then the others in `args.host`.

    Prints warnings about likely mistakes. Raises ConfigError.
    """
    listed = _read_host_list(args.machines) if args.machines else []
    known = {spec.destination for spec in listed}
    lines = [host for host in dict.fromkeys(args.host) if host not in known]
    try:
        others = [_parse_host_line(line, lambda warning: print_warnings([warning])) for line in lines]
        return [*listed, *filter(None, others)]
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _read_host_list(file: str) -> list[HostSpec]:
    """Return the hosts in a file, and print each warning once, with its lines. Raises ConfigError."""
    numbers_by_warning: dict[str, list[str]] = {}

    def warn(number: int, warning: str) -> None:
        numbers_by_warning.setdefault(warning, []).append(str(number))

    try:
        hosts = parse_host_list(read_text(file, SETTINGS_MAX).splitlines(), warn)
        if not hosts:  # an empty list would mean the local host
            raise ValueError("the file lists no hosts")
        # A bare destination only selects its host, as for an upgrade, so it must not remove anything.
        identity = _identify_file(file)
        return [each._replace(listing=(identity if each.args else "", _list_parts(each))) for each in hosts]
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(file)}: {error}") from None
    finally:  # a warning may explain the error, as for a list that goes on in the next line
        for warning, numbers in numbers_by_warning.items():
            noun = "lines" if numbers[1:] else "line"
            print_warnings([f"{abbreviate(file)}: {noun} {', '.join(numbers)}: {warning}"])


def _identify_file(file: str) -> str:
    """Return what tells a file from others of the same name, or "" for a pipe, which may carry any list."""
    path = os.path.realpath(file)
    return f"{socket.gethostname()}:{printable(path)}" if os.path.isfile(path) else ""


def _list_parts(host: HostSpec) -> dict[str, list[str]]:
    """Return the names of the parts that a host's line sets, by the key of each tag, check and service."""
    parts: dict[str, list[str]] = {}
    for option, word in zip(host.args[::2], host.args[1::2], strict=True):
        value: object
        if option == "--tag" and (pair := split_key_value(word)):
            key, value = f"tags.{pair[0]}", pair[1]
        elif option == "--set":
            key, value = parse_setting(word)
        else:
            continue
        parts.setdefault(key, []).extend(name for name, part in split_entry(key, value).items() if part != "")
    return parts


def parse_host_list(
    lines: Iterable[str], warn: Callable[[int, str], None] = lambda number, warning: None
) -> list[HostSpec]:
    """Parse the lines of a host list. `warn` receives the line number and the text of each warning.

    Raises ValueError, with the line number, for an error or a duplicate.
    """
    hosts: dict[str, HostSpec] = {}
    for number, line in enumerate(lines, 1):
        try:
            if host := _parse_host_line(line, partial(warn, number)):
                if host.destination in hosts:
                    raise ValueError(f"{abbreviate(host.destination)} is listed twice")
                hosts[host.destination] = host
        except (ValueError, ConfigError) as error:
            raise ValueError(f"line {number}: {error}") from None
    return list(hosts.values())


def _parse_host_line(line: str, warn: Callable[[str], None]) -> HostSpec | None:
    """Parse one line; return None if it is blank or a comment. Raises ValueError or ConfigError."""
    line = normalize_text(line)
    if _HEADER.fullmatch(line.partition("#")[0].strip()):
        raise ValueError(_NO_HEADERS)
    words: list[Word] = []
    for word in split_line(line):
        if words and word.text.startswith("="):
            raise ValueError(f"remove the spaces around =; {_EXPECTED}")
        if _HEADER.fullmatch(word.text):
            warn(_NO_HEADERS)
        elif words and "=" in word.text and (warning := find_word_warning(word, words[-1])):
            warn(warning)
        words.append(word)
    if not words:
        return None
    destination, *pairs = (word.text for word in words)
    if "=" in destination:
        raise ValueError(f"tags and settings belong on their host's line; {_EXPECTED}")
    args = ["--name", pairs.pop(0)] if pairs and "=" not in pairs[0] else []
    if _INVALID_HOST.fullmatch(destination) or (pairs and "=" not in pairs[0]):
        raise ValueError(_EXPECTED)
    for pair, following in pairwise(pairs):
        if "=" not in following:
            key, _, value = pair.partition("=")
            advice = "a value with spaces needs quotes" if value else "remove the space after ="
            raise ValueError(f"{abbreviate(key)}: {advice}; {_EXPECTED}")
    for pair in pairs:
        args += [_choose_option(pair), pair]
    return HostSpec(destination, tuple(args))


def _choose_option(pair: str) -> str:
    """Return `--set` for a KEY=VALUE that names a setting, and `--tag` for any other.

    Raises ValueError for a likely typo and ConfigError for an invalid setting.
    """
    key, _, value = pair.partition("=")
    if typo := find_quote_typo(key) or find_quote_typo(value):
        raise ValueError(f"{abbreviate(pair)}: {typo}")
    if not is_setting(key):
        return "--tag"
    try:
        parse_setting(pair)  # validate before any host is changed
    except ConfigError as error:
        if has_reference(value):
            raise ConfigError(f"{error} (variables are expanded only in the host's settings file)") from None
        raise
    return "--set"
