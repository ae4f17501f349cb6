"""Generate docs/COMMANDS.md from the argument parsers and the shell's command registry.

Each subcommand builds its parser inside its entry point. The generator therefore starts the entry point and
intercepts the parser before it parses anything. The page is rendered from the parser's actions rather than by
argparse, whose layout depends on the terminal.
"""

import argparse
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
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
    render_terms,
    render_text,
    render_title,
)

PAGE_FILE: Final = DOCS_DIR / "COMMANDS.md"

_MODES: Final = {"sim": ("--scorecard",)}  # options that select a separate parser
_LAB_GROUP: Final = "test and learn"  # the page only names most options of these commands
_DEFAULT: Final = re.compile(r"\(default.*?\)")
_FORMAT: Final = re.compile(r"[\d_]")  # a range, an example or a name
type _Argument = tuple[str, str]  # as the user types it, and its description
_SHELL_HEADINGS: Final = {
    READ_ONLY: "Read-only commands",
    CHANGE: "Commands that change state",
    SHELL: "Session commands",
}
_INTRODUCTION: Final = """\
`gossipd --help` and the shell's `help COMMAND` also show examples.

## Shared options

Commands below only name these options. `--json` prints JSON, for scripts.
"""
_LAB_INTRODUCTION: Final = "`gossipd COMMAND --help` explains all options of these commands.\n"
_SHELL_INTRODUCTION: Final = """\
## Shell commands

Type these commands in a node's [shell](SHELL.md), or run them as `gossipd COMMAND`, with `--socket` if the
host has several nodes. `quit`, `clear` and `detach` work only in a shell.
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
    groups = {group: _capture_group(group) for group in group_subcommands()}
    counts = Counter(
        argument
        for group, parsers in groups.items()
        for parser in parsers.values()
        for argument in _list_arguments(parser)
        if group != _LAB_GROUP
    )
    shared = [argument for argument, count in counts.items() if count > 1 and argument[0] != "--json"]
    lines = [*render_title("Commands"), _INTRODUCTION, *_render_arguments(shared)]
    for group, parsers in groups.items():
        lines += [f"## {group.capitalize()}", ""]
        if group == _LAB_GROUP:
            lines.append(_LAB_INTRODUCTION)
        for name, parser in parsers.items():
            lines += _render_subcommand(name, parser, shared, is_brief=group == _LAB_GROUP)
    lines.append(_SHELL_INTRODUCTION)
    for group, heading in _SHELL_HEADINGS.items():
        lines += [f"### {heading}", ""]
        lines += _render_shell_commands([spec for spec in sorted_commands() if spec.group == group])
    return join_page(lines)


def _capture_group(group: str) -> dict[str, CommandLineParser]:
    """Return the parsers of a group's subcommands, by the words that start them."""
    argvs: list[list[str]] = [[]] if group == "run a node" else []
    for name in (command.name for command in group_subcommands()[group]):
        if name in CLI_SUBCOMMANDS:
            argvs += [[name], *([name, option] for option in _MODES.get(name, ()))]
    return {" ".join(["gossipd", *argv]): capture_parser(argv) for argv in argvs}


def _render_subcommand(
    name: str, parser: CommandLineParser, shared: Collection[_Argument], *, is_brief: bool
) -> list[str]:
    """Return a subcommand's section. Shared arguments are only named.

    If `is_brief`, so is any argument whose description has no format or limit, but with its default.
    """
    description = parser.description or ""
    epilog = parser.epilog or ""
    if name == "gossipd":  # the rest of its help lists the other commands, and examples
        description = description.partition("\n\n")[0]
        epilog = ""
    described = []
    named = []
    for usage, text in _list_arguments(parser):
        if (usage, text) in shared or usage == "--json":
            named.append(code(usage))
        elif is_brief and not _FORMAT.search(_DEFAULT.sub("", text)):
            named.append(" ".join([code(usage), *map(escape, _DEFAULT.findall(text))]))
        else:
            described.append((usage, text))
    lines = [
        f"### {name}",
        "",
        *_render_usage(parser),
        *render_text(description),
        *_render_arguments(described),
    ]
    if named:
        lines += [f"{'Also' if described else 'Arguments'}: {', '.join(named)}.", ""]
    return [*lines, *render_text(epilog)]


def _render_usage(parser: CommandLineParser) -> list[str]:
    """Return the parser's own usage, or else its required arguments, as a code block; or nothing."""
    shown = [each for each in _visible_actions(parser) if each.required or each.nargs == "*"]
    required = [*map(_format_action, shown)]
    usage = parser.usage or (" ".join([parser.prog, *required, "[options]"]) if required else "")
    return [*(f"    {line.strip()}" for line in usage.splitlines()), ""] if usage else []


def _list_arguments(parser: CommandLineParser) -> list[_Argument]:
    return [(_format_action(each), (each.help or "") % vars(each)) for each in _visible_actions(parser)]


def _render_arguments(arguments: Sequence[_Argument]) -> list[str]:
    return render_terms((code(usage), escape(text)) for usage, text in arguments)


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
        takes_json = " [--json]" if any(option.usage == "--json" for option in spec.options) else ""
        yield f"- {code(spec.usage + takes_json)}: {escape(spec.summary)}"
        for option in spec.options:
            if option.usage != "--json":
                is_listed = option.choices and not option.usage.endswith("DIGIT")
                choices = f" ({', '.join(option.choices)})" if is_listed else ""
                yield f"  - {code(option.usage)}: {escape(option.description)}{choices}"
    yield ""
