"""The commands of the shell itself: `help`, `quit`, `stop`, `leave`, `clear` and `detach`."""

from functools import partial
from typing import Any

from gossip.common.util.tables import align_columns
from gossip.server.api import NodeApi
from gossip.server.commands import as_json, as_text
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import (
    GROUPS,
    MAYBE_ONE,
    SHELL,
    Command,
    CommandError,
    CommandResult,
    command,
    find_command,
    sorted_commands,
    suggest_command_names,
)

_SHORT = "one character"
_MORE = "more"  # the second page of `help`

_shell_command = partial(command, group=SHELL)


@_shell_command(
    "help [COMMAND|more]",
    "list the commands, or explain one",
    arity=MAYBE_ONE,
    completer=lambda node, before: [*suggest_command_names(), Suggestion(_MORE, "the other commands")],
    example="help members",
)
def _help(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `help`: list the everyday commands, list the others (`help more`), or describe one command."""
    is_more = args == [_MORE]
    specs = [find_command(args[0])] if args and not is_more else sorted_commands()
    if json:
        return CommandResult((as_json.encode_line([_command_fields(spec) for spec in specs]),))
    if is_more or not args:
        hint = "help COMMAND explains one; Tab completes; Ctrl-R searches"
        lines = _format_command_list(is_more=is_more)
        last = f"{hint} earlier commands" if is_more else f"see also help {_MORE}; {hint}"
        return CommandResult((*lines, last))
    return CommandResult((f"{specs[0].usage}  {specs[0].summary}", *_format_command_details(node, specs[0])))


def _format_command_list(*, is_more: bool) -> list[str]:
    """List the everyday commands by group or, with `is_more`, the rare and one-character commands.

    Each list fits 80 columns, and the first also fits 24 lines.
    """
    # Keyed by usage, so that the ten digits share one line.
    grouped: dict[str, dict[str, str]] = {group: {} for group in (*GROUPS, _SHORT)}
    long_usages = {spec.usage for spec in sorted_commands() if len(spec.name) > 1}
    for spec in sorted_commands():
        is_short = spec.usage not in long_usages
        if (spec.rare or is_short) is is_more:
            grouped[_SHORT if is_short else spec.group][spec.usage] = spec.summary
    rows = []
    for group, members in grouped.items():
        rows += [(f"{group}:", "")] if members else []
        rows += [(f"  {usage}", summary) for usage, summary in members.items()]
    return [
        as_text.StyledLine(line, "" if line.startswith(" ") else as_text.HEADER)
        for line in align_columns(rows)
    ]


def _format_command_details(node: NodeApi, spec: Command) -> list[str]:
    """Format the body of `help COMMAND`: its options, its arguments if it lists them, and an example."""
    rows = [
        (f"  {option.usage}", ": ".join(filter(None, [option.description, ", ".join(option.choices)])))
        for option in spec.options
    ]
    if spec.help_lists_arguments and spec.completer is not None:
        rows += [(f"  {suggestion.text}", suggestion.description) for suggestion in spec.completer(node, ())]
    return [*align_columns(rows), *([f"example: {spec.example}"] if spec.example else [])]


def _command_fields(spec: Command) -> dict[str, Any]:
    """Return the JSON object that describes a command in `help --json`."""
    options = [
        {"name": f"--{option.name}", "meaning": option.description, "choices": option.choices}
        for option in spec.options
    ]
    named = {"name": spec.name, "usage": spec.usage, "summary": spec.summary}
    return {**named, "options": options, "example": spec.example or None}


_quit_command = partial(_shell_command, "quit, exit, q", "leave the shell; stops the node unless attached")
_stop_command = partial(
    _shell_command,
    "stop, leave",
    "leave the cluster and stop the node",
    rare=True,
    risk="stop",
    progress="waiting for the node to stop",
)


@_stop_command(name="leave")
@_stop_command(name="stop")
@_quit_command(name="q")
@_quit_command(name="exit")
@_quit_command(name="quit")
def _quit(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `quit`, `exit`, `q`, `stop` or `leave`: begin a graceful stop of the node and end the shell.

    For attached shells, the control server intercepts the first three, and the node keeps running.
    """
    node.stop()
    return CommandResult(stop=True)


_shell_command("clear", "clear the screen", rare=True)(lambda node, args: CommandResult(opens="clear"))


@_shell_command("detach", "leave an attached shell; the node keeps running", rare=True)
def _detach(node: NodeApi, args: list[str]) -> CommandResult:
    """Refuse `detach` in the node's own shell. For attached shells, the control server handles it."""
    raise CommandError("can't detach: this shell runs inside the node; quit exits and stops the node")
