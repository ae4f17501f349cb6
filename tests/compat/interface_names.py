"""Print the settings, commands, options and schemes of whichever gossipd is on the path, one per line.

The names come from the program's own tables and parsers, so hidden options count too. This file must also
run with the previous release, whose archive has neither `tools` nor `tests`.
"""

from collections.abc import Iterator
from contextlib import suppress
from pkgutil import resolve_name
from typing import get_args, get_type_hints
from unittest import mock

from gossip.common.config import checks, receivers
from gossip.common.config.loader import SETTINGS
from gossip.common.config.setting_types import CHECK_KEYS, SERVICE_KEYS
from gossip.common.presentation.health_words import STATE_WORDS
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.subcommands import SUBCOMMANDS
from gossip.core.sink_schemes import SCHEMES
from gossip.server.commands.registry import REGISTRY


def list_settings() -> Iterator[str]:
    yield from (f"setting {key}" for key in SETTINGS)
    yield from (f"setting checks.NAME.{key}" for key in CHECK_KEYS)
    yield from (f"setting services.NAME.{key}" for key in SERVICE_KEYS)


def list_command_line() -> Iterator[str]:
    yield from _list_options("gossipd", "gossip.cli.node:parse_node_arguments")
    for name, subcommand in SUBCOMMANDS.items():
        yield f"gossipd {name}"
        if subcommand.entry_point:
            yield from _list_options(f"gossipd {name}", subcommand.entry_point)
    yield from _list_options("gossipd sim --scorecard", SUBCOMMANDS["sim"].entry_point, "--scorecard")


def _list_options(command: str, entry_point: str, *arguments: str) -> list[str]:
    """Start an entry point, and stop it as soon as its parser is complete."""
    intercept = mock.patch.object(
        CommandLineParser, "parse_known_args", autospec=True, side_effect=SystemExit
    )
    with intercept as parse, suppress(SystemExit):
        resolve_name(entry_point)([*arguments, "--help"])
    parser = parse.call_args.args[0]
    return [f"{command} {option}" for option in parser.option_strings]


def list_shell() -> Iterator[str]:
    for name, command in REGISTRY.items():
        yield f"shell {name}"
        yield from (f"shell {name} --{option.name}" for option in command.options)
    yield from (f"health word {word}" for word in STATE_WORDS)


def list_schemes() -> Iterator[str]:
    for name, scheme in SCHEMES.items():
        yield f"sink scheme {name}"
        yield from (f"sink scheme {name}, option {option}" for option in scheme.options)
    yield from (f"check scheme {name}" for name in get_args(get_type_hints(checks.CheckSpec)["kind"]))
    yield from (f"check option {name}" for name in checks._URL_OPTIONS)
    yield from (f"receiver scheme {name}" for name in receivers._SCHEMES)


if __name__ == "__main__":
    print(*list_settings(), *list_command_line(), *list_shell(), *list_schemes(), sep="\n")
