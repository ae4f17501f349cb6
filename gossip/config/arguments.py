"""How all our commands read their arguments. An error is one short line, which says what is meant."""

from __future__ import annotations

import argparse
import shlex
import sys
from collections.abc import Callable, Collection, Container, Sequence
from typing import Any, NoReturn

from gossip.core.redaction import redact_secrets
from gossip.core.text import printable
from gossip.util import terminal
from gossip.util.program import adapt_commands, adapt_references

_VALUE_MAX = 80
_OPTION_SYNONYMS = {  # what other programs of this kind call it
    **dict.fromkeys(("addr", "address", "bind", "bind_addr", "host", "port"), "--listen"),
    **dict.fromkeys(("bootstrap", "peer", "peers", "retry_join", "seed", "seeds"), "--join"),
    **dict.fromkeys(("hostname", "node", "node_name"), "--name"),
    **dict.fromkeys(("label", "labels"), "--tag"),
    **dict.fromkeys(("daemon", "detach", "quiet"), "--no-shell"),
    **dict.fromkeys(("encrypt", "password"), "--secret"),
}
_DASHES = "-\u2010\u2011\u2012\u2013\u2014\u2015\u2212"


def suggest_option(word: str, names: Container[str]) -> str:
    """Return the option that is meant by a word with other dashes before one of these names, or nothing."""
    name = word.lstrip(_DASHES).partition("=")[0]
    is_slip = word[:1] in tuple(_DASHES) and not word.startswith("--") and name in names and len(name) > 1
    return f"--{name}" if is_slip else ""


def _parse_float_argument(text: str) -> float:
    from gossip.config.setting_types import parse_seconds  # 50 ms and 8 MiB, which `call` saves

    try:
        return parse_seconds(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected a number, found {text!r}") from None


def _parse_int_argument(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected a whole number, found {text!r}") from None


def bounded_int(minimum: int, maximum: int) -> Callable[[str], int]:
    """Return a type of argument: a whole number within these bounds."""

    def read(text: str) -> int:
        if not text.isdecimal() or not minimum <= int(text) <= maximum:
            raise argparse.ArgumentTypeError(
                f"expected a whole number from {minimum} to {maximum}, found {text!r}"
            )
        return int(text)

    return read


def _hint_for_unknown_option(words: Sequence[str], unknown: str, options: Collection[str]) -> str:
    import difflib  # see `import_late`

    from gossip.config.loader import SETTINGS, find_keys_named

    option, equals, value = unknown.partition("=")
    if not option.startswith("--"):
        return ""
    if not equals and unknown in words[:-1]:
        value = words[words.index(unknown) + 1]
        value = "" if value.startswith("--") else value
    name = option.removeprefix("--").replace("-", "_")
    if (here := _OPTION_SYNONYMS.get(name, "")) in options:
        if name == "port":
            return f"use {here} :{value if value.isdigit() else 'PORT'}"
        return f"did you mean {here}?"
    if "--set" in options:
        exact = [key for key in SETTINGS if name in (key, key.replace(".", "_"))]
        if keys := exact or find_keys_named(name):
            return f"use {' or '.join(_format_set_option(key, value) for key in keys)}"
    close = difflib.get_close_matches(option[:40], options, 1, cutoff=0.75)
    return f"did you mean {close[0]}?" if close else ""


def _format_set_option(key: str, value: str) -> str:
    from gossip.config.loader import SETTINGS

    if SETTINGS[key].base is bool:
        value = value if value in ("true", "false") else "true"
    is_shown = value and len(value) <= _VALUE_MAX and redact_secrets(value) == value and "notify." not in key
    return f"--set {shlex.quote(f'{key}={value}') if is_shown else f'{key}=VALUE'}"


class CommandLineParser(argparse.ArgumentParser):
    """The parser for all our command lines. Its errors are one line, without the usage.

    Help may name the program, files and pages of the manual as they are in a clone.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.register("type", float, _parse_float_argument)
        self.register("type", int, _parse_int_argument)

    def format_help(self) -> str:
        return adapt_references(super().format_help())

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        words = sys.argv[1:] if args is None else list(args)
        names = {option.removeprefix("--") for option in self._option_string_actions}
        for word in words:
            if meant := suggest_option(word, names):
                self.error(f"{word}: did you mean {meant}?")
        return super().parse_known_args(words, namespace)

    def parse_args(self, args: Any = None, namespace: Any = None) -> argparse.Namespace:  # type: ignore[override]
        words = sys.argv[1:] if args is None else list(args)
        found: argparse.Namespace
        found, unknown = self.parse_known_args(words, namespace)
        if unknown:
            for word in unknown:
                if instead := _hint_for_unknown_option(words, word, self._option_string_actions):
                    self.error(f"{word}: no such option; {instead}")
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        return found

    def _print_message(self, message: str, file: Any = None) -> None:
        terminal.print_lines_to(file or sys.stderr, [message.removesuffix("\n")])

    def error(self, message: str) -> NoReturn:
        message = message.replace("ignored explicit argument", "takes no value, found")  # as argparse has it
        self.exit(2, f"gossipd: {adapt_commands(printable(message))}; see --help\n")
