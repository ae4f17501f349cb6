"""The argument parser that all subcommands use. Errors are one line and suggest the intended option."""

import argparse
import re
import shlex
import sys
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from itertools import takewhile
from typing import Any, NoReturn

from gossip.common.config.suggestions import SYNONYMS
from gossip.common.util import terminal
from gossip.common.util.program import adapt_commands, adapt_references
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.redaction import redact_secrets
from gossip.core.text import printable

_VALUE_MAX = 80
_OPTION_SYNONYMS = {  # similar programs' names for our options
    **{theirs: f"--{ours}" for theirs, ours in SYNONYMS.items()},
    **dict.fromkeys(("label", "labels"), "--tag"),
    **dict.fromkeys(("daemon", "detach", "quiet"), "--no-shell"),
}
_DASHES = "-\u2010\u2011\u2012\u2013\u2014\u2015\u2212"
_OPTION = re.compile(rf"[{_DASHES}]+[A-Za-z][\w.-]*(?:=.*)?", re.DOTALL)


def looks_like_option(word: str) -> bool:
    """Return whether `word` has the form `-x` or `-name=value`, with any dashes. `-5` and `-a b` do not."""
    return _OPTION.fullmatch(word) is not None


def suggest_option(word: str, names: Container[str]) -> str:
    """Return `--name` if `word` is one of the option `names` with a single or typographic dash, else ""."""
    name = word.lstrip(_DASHES).partition("=")[0]
    is_typo = word[:1] in tuple(_DASHES) and not word.startswith("--") and name in names and len(name) > 1
    return f"--{name}" if is_typo else ""


def _parse_float_argument(text: str) -> float:
    """Parse a `type=float` argument, which may also be a duration such as `5min`, as seconds."""
    from gossip.common.config.setting_types import parse_seconds  # deferred: saves `call` 50 ms and 8 MiB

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
    """Return an argparse `type` that accepts a non-negative integer from `minimum` to `maximum`."""

    def read(text: str) -> int:
        if not text.isdecimal() or not minimum <= int(text) <= maximum:
            raise argparse.ArgumentTypeError(
                f"expected a whole number from {minimum} to {maximum}, found {text!r}"
            )
        return int(text)

    return read


def _hint_for_unknown_option(words: Sequence[str], unknown: str, options: Collection[str]) -> str:
    """Return a hint for the argument `unknown`, one of the command line's `words`, or "".

    The hint names gossipd's equivalent of another program's option, the matching `--set`, or the most similar
    of the parser's `options`.
    """
    from gossip.common.config.loader import SETTINGS, find_keys_named

    option, equals, value = unknown.partition("=")
    if not option.startswith("--"):
        return ""
    if not equals and unknown in words[:-1]:
        value = words[words.index(unknown) + 1]
        value = "" if value.startswith("--") else value
    name = option.removeprefix("--").replace("-", "_")
    if (equivalent := _OPTION_SYNONYMS.get(name, "")) in options:
        if name == "port":
            return f"use {equivalent} :{value if value.isdigit() else 'PORT'}"
        return did_you_mean(equivalent)
    if "--set" in options:
        exact = [key for key in SETTINGS if name in (key, key.replace(".", "_"))]
        if keys := exact or find_keys_named(name):
            return f"use {' or '.join(_format_set_option(key, value) for key in keys)}"
    return did_you_mean(find_similar(option, options, cutoff=0.75))


def _format_set_option(key: str, value: str) -> str:
    """Return `--set key=value` for a hint, with a placeholder if the value is missing, long or secret."""
    from gossip.common.config.loader import SETTINGS

    if SETTINGS[key].base is bool:
        value = value if value in ("true", "false") else "true"
    is_displayable = (
        value and len(value) <= _VALUE_MAX and redact_secrets(value) == value and "notify." not in key
    )
    return f"--set {shlex.quote(f'{key}={value}') if is_displayable else f'{key}=VALUE'}"


def print_warnings(warnings: Iterable[str]) -> None:
    """Print warnings about arguments or settings to standard error."""
    for warning in warnings:
        terminal.print_error(f"warning: {printable(warning)}", "warning")


class _StoreLast(argparse.Action):
    """Stores an argument as argparse does by default, but warns if that discards an earlier value."""

    _stored_in: argparse.Namespace | None = None

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        option_string: str | None = None,
    ) -> None:
        if option_string and self._stored_in is namespace and getattr(namespace, self.dest) != values:
            assert isinstance(parser, CommandLineParser)
            parser.warn(f"{option_string} is repeated, and only the last counts")
        self._stored_in = namespace
        setattr(namespace, self.dest, values)


class CommandLineParser(argparse.ArgumentParser):
    """An ArgumentParser whose errors are one line without the usage, and exit with status 2.

    Help texts may name the program, files and manual pages as they are in a clone; `adapt_references`
    rewrites them for this installation. `type=float` arguments also accept durations. `actions` lists the
    arguments in the order in which they were added, except to a group; argparse keeps its own list private.
    `warn` receives the warnings about the arguments, which are otherwise printed at once.
    """

    def __init__(self, *args: Any, warn: Callable[[str], None] | None = None, **kwargs: Any) -> None:
        self.warn = warn or (lambda warning: print_warnings([warning]))
        self.actions: list[argparse.Action] = []
        super().__init__(*args, **kwargs)
        self.register("action", None, _StoreLast)
        self.register("type", float, _parse_float_argument)
        self.register("type", int, _parse_int_argument)

    @property
    def option_strings(self) -> list[str]:
        """The names of all options, with their dashes."""
        return [option for action in self.actions for option in action.option_strings]

    def add_argument(self, *args: Any, **kwargs: Any) -> argparse.Action:
        self.actions.append(super().add_argument(*args, **kwargs))
        return self.actions[-1]

    def format_help(self) -> str:
        return adapt_references(super().format_help())

    def print_help(self, file: Any = None) -> None:
        terminal.print_lines_to(file or sys.stdout, [self.format_help().removesuffix("\n")])

    def parse_known_args(  # type: ignore[override]
        self, args: Any = None, namespace: Any = None
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse as argparse does, but first reject known options that are written with the wrong dashes."""
        words = sys.argv[1:] if args is None else list(args)
        names = {option.removeprefix("--") for option in self.option_strings}
        for word in takewhile(lambda word: word != "--", words):
            if suggestion := suggest_option(word, names):
                self.error(f"{word}: {did_you_mean(suggestion)}")
        return super().parse_known_args(words, namespace)

    def parse_args(self, args: Any = None, namespace: Any = None) -> argparse.Namespace:  # type: ignore[override]
        """Parse as argparse does, but suggest a replacement for an unknown option."""
        words = sys.argv[1:] if args is None else list(args)
        found, unknown = self.parse_known_args(words, namespace)
        if unknown:
            for word in unknown:
                if hint := _hint_for_unknown_option(words, word, self.option_strings):
                    self.error(f"{word}: no such option; {hint}")
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        return found

    def exit(self, status: int = 0, message: str | None = None) -> NoReturn:
        if message:
            terminal.print_note(message.removesuffix("\n"), "error")
        sys.exit(status)

    def error(self, message: str) -> NoReturn:
        message = message.replace("ignored explicit argument", "takes no value, found")  # argparse's text
        self.exit(2, f"gossipd: {adapt_commands(printable(message))}; see --help\n")
