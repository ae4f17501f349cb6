"""Generate docs/COMMANDS.md from the argument parsers and the shell's command registry.

Each subcommand builds its parser inside its entry point. The generator therefore starts the entry point and
intercepts the parser before it parses anything. The page is rendered from the parser's actions rather than by
argparse, whose layout depends on the Python version and on the terminal.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator, Sequence
from typing import Final, NoReturn
from unittest import mock

from gossip.cli.main import main
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.subcommands import CLI_SUBCOMMANDS, group_subcommands
from gossip.server.commands.registry import CHANGE, READ_ONLY, SHELL, Command, sorted_commands
from tools.reference.markdown import (
    DOCS_DIR,
    code,
    escape,
    join_page,
    link,
    render_table,
    render_text,
    render_title,
)

PAGE_FILE: Final = DOCS_DIR / "COMMANDS.md"

_MODES: Final = {"sim": ("--scorecard",)}  # options that select a separate parser
_HELP_REFERENCE: Final = re.compile(r"`([\w -]+) --help`")  # becomes a link to that command's section
_SHELL_HEADINGS: Final = {
    READ_ONLY: "Read-only commands",
    CHANGE: "Commands that change state",
    SHELL: "Session commands",
}
_INTRODUCTION: Final = """\
This page lists the subcommands of `gossipd` and the commands of its shell. `make install` installs the
`gossipd` command. [SETTINGS.md](SETTINGS.md) lists the keys that `--set` accepts.
"""
_SHELL_INTRODUCTION: Final = """\
## Shell commands

Type these commands in a node's [shell](SHELL.md), or run them as `gossipd COMMAND`. If several nodes run on
the host, `--socket NODE` selects one by its name, port, ip:port or control socket. `quit`, `clear` and
`detach` work only in a shell.
"""


class _InterceptedError(Exception):
    """Carries a subcommand's parser out of its entry point."""

    def __init__(self, parser: CommandLineParser) -> None:
        self.parser = parser


def capture_parser(argv: Sequence[str]) -> CommandLineParser:
    """Return the parser that `gossipd ARGV` uses, without running the command."""

    def intercept(parser: CommandLineParser, *_: object) -> NoReturn:
        raise _InterceptedError(parser)

    with mock.patch.object(CommandLineParser, "parse_known_args", intercept):
        try:
            main([*argv, "--help"])
        except _InterceptedError as intercepted:
            return intercepted.parser
    raise AssertionError(f"gossipd {' '.join(argv)} did not use a CommandLineParser")


def render_page() -> str:
    """Return the text of docs/COMMANDS.md."""
    lines = [*render_title("Commands"), _INTRODUCTION, *_render_overview()]
    for group, commands in group_subcommands().items():
        lines += [f"## {group.capitalize()}", ""]
        if group == "run a node":
            lines += _render_node_command()
        for name in (command.name for command in commands):
            if name in CLI_SUBCOMMANDS:
                lines += _render_subcommand([name])
                for option in _MODES.get(name, ()):
                    lines += _render_subcommand([name, option])
    lines.append(_SHELL_INTRODUCTION)
    for group, heading in _SHELL_HEADINGS.items():
        lines += [f"### {heading}", ""]
        lines += _render_shell_commands([spec for spec in sorted_commands() if spec.group == group])
    text = join_page(lines)
    return _HELP_REFERENCE.sub(lambda found: link(code(found[1]), f"gossipd {found[1]}"), text)


def _render_overview() -> list[str]:
    """Return a table of all commands in `--help`, each linked to its section."""
    rows = []
    for group, commands in group_subcommands().items():
        for command in commands:
            anchor = f"gossipd-{command.name}" if command.name in CLI_SUBCOMMANDS else "shell-commands"
            rows.append((group, f"[`{command.name}`](#{anchor})", escape(command.summary)))
    return render_table(("Group", "Command", "Purpose"), rows)


def _render_node_command() -> list[str]:
    """Return the section on starting a node. The overview replaces the description's list of commands."""
    parser = capture_parser([])
    description = (parser.description or "").partition("\n\n")[0]
    examples = [line.strip() for line in (parser.epilog or "").splitlines() if line.startswith("  ")]
    return [
        *("### gossipd", ""),
        *_render_usage(parser),
        *render_text(description),
        *_render_arguments(parser),
        *("Examples:", "", *(f"    {example}" for example in examples), ""),
    ]


def _render_subcommand(argv: Sequence[str]) -> list[str]:
    parser = capture_parser(argv)
    lines = [f"### gossipd {' '.join(argv)}", "", *_render_usage(parser)]
    if parser.description:
        lines += render_text(parser.description)
    lines += _render_arguments(parser)
    if parser.epilog:
        lines += render_text(parser.epilog)
    return lines


def _render_usage(parser: CommandLineParser) -> list[str]:
    """Return the parser's own usage, or else one derived from its arguments, as a code block."""
    actions = _visible_actions(parser)
    words = [parser.prog]
    words += [_format_action(action) for action in actions if action.required or not action.option_strings]
    if any(action.option_strings and not action.required for action in actions):
        words.append("[options]")
    usage = parser.usage or " ".join(words)
    return [*(f"    {line.strip()}" for line in usage.splitlines()), ""]


def _render_arguments(parser: CommandLineParser) -> list[str]:
    rows = [
        (code(_format_action(action)), escape((action.help or "") % vars(action)))
        for action in _visible_actions(parser)
    ]
    return render_table(("Argument", "Description"), rows)


def _visible_actions(parser: CommandLineParser) -> list[argparse.Action]:
    return [each for each in parser.actions if each.help != argparse.SUPPRESS and each.dest != "help"]


def _format_action(action: argparse.Action) -> str:
    """Return an argument as the user types it, such as `-c, --config FILE` or `[HOST...]`."""
    names = ", ".join(action.option_strings)
    if action.nargs == 0:
        return names
    value = action.metavar or "|".join(map(str, action.choices or ())) or action.dest.upper()
    template = {"?": "[{}]", "*": "[{}...]", "+": "{}..."}.get(str(action.nargs), "{}")
    return f"{names} {template.format(value)}".strip()


def _render_shell_commands(specs: Sequence[Command]) -> Iterator[str]:
    """Yield a list of shell commands with their options. Commands with the same usage appear once."""
    for spec in {(spec.usage, spec.summary): spec for spec in specs}.values():
        yield f"- {code(spec.usage)}: {escape(spec.summary)}"
        for option in spec.options:
            choices = f" ({', '.join(option.choices)})" if option.choices else ""
            yield f"  - {code(option.usage)}: {escape(option.description)}{choices}"
        if spec.example and spec.example != spec.name:
            yield f"  - Example: {code(spec.example)}"
    yield ""
