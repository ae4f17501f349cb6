"""The register of commands: runs and completes a line of text.

A new command is one function under `@command`: in `show.py` if it only shows something, in `change.py` if it
changes something. The function gets the console, the words after the command and, by keyword, the options. It
returns a Result and never prints. Help and completion come from the registration.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from gossip.api import NodeApi
from gossip.commands import as_text
from gossip.commands.completion import ArgumentCompleter
from gossip.config.arguments import suggest_option
from gossip.core.text import normalize_text
from gossip.core.wire.address import try_parse_address
from gossip.util.command_names import CLI_SUBCOMMANDS
from gossip.util.program import program_command as program

LINE_MAX = 4096  # characters; only a list of settings needs more than a few
CommandLine = str | Sequence[str]  # a line, or its words, which may have spaces then
STATE_RULE = "the state is one digit, 0 to 9"
DETACH_COMMANDS = ("quit", "exit", "q", "detach")  # leave an attached shell


class CommandResult(Struct, frozen=True):
    """What a command shows; `stop` ends the shell, `opens` is what the shell shows live from now on.

    If it isn't `ok`, `is_misuse` says that no node could run such a line; otherwise this node refused it.
    `hint`: what somebody may want to know who has typed that by mistake; programs don't get it.
    `unsaved`: why a restart would undo what the command did.
    """

    lines: tuple[str, ...] = ()
    ok: bool = True
    stop: bool = False
    is_usage_error: bool = False
    opens: str = ""
    hint: str = ""
    unsaved: str = ""


class CommandOption(Struct, frozen=True):
    """`--name`, or `--name VALUE` if it has a `value`. The handler gets it as a keyword argument.

    Without `choices` the value can be any word, and `offers` completes it. An option that can be given `many`
    times is a tuple.
    """

    name: str
    description: str
    metavar: str = ""
    choices: tuple[str, ...] = ()
    repeatable: bool = False
    completer: ArgumentCompleter | None = None

    @property
    def usage(self) -> str:
        return f"--{self.name} {self.metavar}" if self.metavar else f"--{self.name}"


CommandHandler = Callable[..., CommandResult]
GROUPS = LOOK, CHANGE, SHELL = "show", "change", "shell"  # in the order of `help` and Tab
# How many words a command takes, at least and at most.
NONE, ONE, MAYBE_ONE, ANY, SOME = (0, 0), (1, 1), (0, 1), (0, LINE_MAX), (1, LINE_MAX)


class Command(Struct, frozen=True):
    """A command that `takes` so many arguments; `arguments` completes them.

    `explained`: its help lists them with their meanings. `rare`: only `help more` lists the command.
    `is_live`: its handler calls `show` with each line that it has before it ends.
    `risk`: what it does to the node, if people should think twice; `off` and no argument do nothing of that.
    `doing`: what it waits for if it is slow; {} is its first argument.
    `has_text`: its last arguments are a text for people, which may have a word such as #42.
    """

    name: str
    usage: str
    summary: str
    handler: CommandHandler
    arguments: ArgumentCompleter | None = None
    takes: tuple[int, int] = NONE
    explained: bool = False
    options: tuple[CommandOption, ...] = ()
    example: str = ""
    group: str = LOOK
    rare: bool = False
    is_live: bool = False
    risk: str = ""
    has_text: bool = False
    doing: str = ""

    @property
    def options_by_name(self) -> dict[str, CommandOption]:
        return {option.name: option for option in self.options}

    @property
    def is_slow(self) -> bool:
        """Whether it may wait for other nodes, which nothing else should wait for."""
        return bool(self.doing) and self.group != SHELL

    @property
    def is_list(self) -> bool:
        """Whether it shows all without an argument, and arguments only narrow that."""
        return self.group == LOOK and self.takes[0] == 0 < self.takes[1]


class CommandError(Exception):
    """The node refuses a command; the text is the line to show."""


class UsageError(CommandError):
    """No node could run the line as typed."""


REGISTRY: dict[str, Command] = {}
_UNKNOWN = Command("", "", "", CommandResult, group="")
# What other tools call our commands.
_SYNONYMS = {
    **dict.fromkeys(("ls", "list", "nodes", "peers", "who", "ps", "\\d", "\\l"), "members"),
    **dict.fromkeys(("top", "monitor", "tail"), "watch"),
    **dict.fromkeys(("describe", "show", "ping", "why"), "explain"),
    **dict.fromkeys(("info", "whoami", "hostname"), "status"),
    **dict.fromkeys(("bye", "logout", "leave", "\\q", ":q"), "quit"),
    **dict.fromkeys(("man", "\\?", "\\h"), "help"),
    **dict.fromkeys(("log", "logs", "events"), "history"),
    "query": "ask",
    **dict.fromkeys(("config", "settings"), "set"),
    "cordon": "drain",
    "uncordon": "undrain",
    **dict.fromkeys(("forget", "force-leave", "remove", "rm", "delete"), "retire"),
}
_WORD = re.compile(r"""([^\s"'=]+=)?(["'])(.*?)\2(?=\s|$)|\S+""")
_QUOTED_OR_COMMENT = re.compile(r"""(?<!\w)(["']).*?\1|(?<!\S)#(\s|$)?""")


def register_command(new: Command) -> None:
    """Add a command; raise ValueError if its name is taken, which is our bug."""
    if new.name in REGISTRY:
        raise ValueError(f"the command {new.name} is registered twice")
    REGISTRY[new.name] = new


def command(
    usage: str, summary: str, *, name: str = "", **more: Any
) -> Callable[[CommandHandler], CommandHandler]:
    """Register the decorated function as the handler of a command; `more` are further fields of Command.

    The usage begins with the name, or it is for several commands. A handler that takes `json` gives the
    command its `--json`.
    """

    def decorate(handler: CommandHandler) -> CommandHandler:
        new = Command(name or usage.split()[0], usage, summary, handler, **more)
        if "json" in (getattr(handler, "__kwdefaults__", None) or {}) and "json" not in new.options_by_name:
            new = replace(new, options=(*new.options, CommandOption("json", "one line of JSON, for scripts")))
        if new.takes == NONE and len(new.name) > 1 and not new.example:
            new = replace(new, example=new.name)
        register_command(new)
        return handler

    return decorate


def run_command(
    console: NodeApi, line: CommandLine, show: Callable[[str], None] | None = None
) -> CommandResult:
    """Run one line, and return a Result whatever the line says.

    `show` gets the lines that a live command has before it ends; without it, they are part of the Result.
    """
    length = len(line if isinstance(line, str) else " ".join(line))
    if length > LINE_MAX:
        error = f"the line is too long: {length} characters, at most {LINE_MAX}"
        return CommandResult((error,), ok=False, is_usage_error=True)
    words = split_words(line)
    if not words:
        return CommandResult()
    if (
        isinstance(line, str)
        and words[-1].endswith(";")
        and command_in_line([words[0].rstrip(";")]).group == LOOK
    ):
        words = split_words(strip_comment(line).rstrip("; "))  # as people type who use SQL
    if words[1:] in (["--help"], ["-h"]):
        words = ["help", words[0]]
    try:
        found = find_command(words[0], console)
        args, options = _parse_arguments(found, words[1:])
        early: list[str] = []
        if found.is_live:
            options["show"] = show or early.append
        result = found.handler(console, args, **options)
        return replace(result, lines=(*early, *result.lines)) if early else result
    except CommandError as error:
        return CommandResult((str(error),), ok=False, is_usage_error=isinstance(error, UsageError))
    except ImportError as error:  # some are loaded when they are needed
        why = f"a part of the program can't be loaded: {as_text.escape_text(str(error))}"
        return CommandResult((f"{why}; if its files were replaced, restart this node",), ok=False)


def strip_comment(line: str) -> str:
    """Return a line without the comment that may end it, as in a runbook; in quotes a # is text."""
    has_text = command_in_line(line.split(maxsplit=1)).has_text
    for found in _QUOTED_OR_COMMENT.finditer(line):
        if found[1] is None and (found[2] is not None or not has_text):
            return line[: found.start()].strip()
    return line.strip()


def command_in_line(line: CommandLine) -> Command:
    """Return the command in a line; if there is none, one without a name."""
    return REGISTRY.get(next(iter(split_words(line)), ""), _UNKNOWN)


def terminal_required_message(opens: str) -> str:
    """Say that a command needs a terminal, and what to use without one."""
    name = as_text.escape_input(opens.partition(" ")[0])
    instead = f"call {opens}" if name == "trace" else "attach"
    return f"{name} needs a terminal; use {program()} {instead}"


def progress_message(line: CommandLine) -> str:
    """Say what a command waits for that takes a while."""
    doing = command_in_line(line).doing or "still waiting"
    return doing.format(as_text.escape_input(next(iter(split_words(line)[1:]), "")))


def risk_of(line: CommandLine) -> str:
    """Return what a line does to its node if that ends or endangers it, or nothing."""
    found = command_in_line(line)
    is_harmless = found.takes != NONE and split_words(line)[1:2] in ([], ["off"], ["--json"])
    return "" if is_harmless else found.risk


def find_command(name: str, console: NodeApi | None = None) -> Command:
    """Return a command; raise UsageError with a suggestion if there is none, or if it is a node's name."""
    if name in REGISTRY:
        return REGISTRY[name]
    if name.removeprefix("-").isdigit():
        raise UsageError(f"{STATE_RULE}, not {as_text.escape_input(name)}")
    if console is not None and any(view.name == name for view in console.members()):
        hint = f"type explain {as_text.escape_input(name)}"
    elif try_parse_address(name[:64]) is not None:
        hint = f"type +{name} to join it, or explain {name}"
    elif name in CLI_SUBCOMMANDS and name not in _SYNONYMS:
        hint = f"in a terminal, type {program()} {name}"
    elif name.startswith("--"):
        hint = "an option comes after a command, as in members --json"
    else:
        close = (
            suggest_command(name) if len(name) > 1 else ""
        )  # nobody is led to what one key does, such as lying
        hint = f"did you mean {close}? (help lists all)" if close else "help lists all"
    raise UsageError(f"no such command: {as_text.escape_input(name)}; {hint}")


def suggest_command(name: str, others: Iterable[str] = ()) -> str:
    """Return the command, or one of these others, that somebody probably means by an unknown name."""
    lower = name.lower()[:40]
    known = [*(found.name for found in sorted_commands() if len(found.name) > 1), *others]
    close = [lower] if lower in known else [_SYNONYMS[lower]] if lower in _SYNONYMS else []
    close += [each for each in known if each.startswith(lower)]
    close += difflib.get_close_matches(lower, known, 1)
    return close[0] if close else ""


def sorted_commands() -> list[Command]:
    """Return the commands by group, the rare ones of each last."""
    return sorted(REGISTRY.values(), key=lambda found: (GROUPS.index(found.group), found.rare))


def split_words(line: CommandLine) -> list[str]:
    """Split a line into words, the command first; `+` needs no space after it.

    A word, or what follows its `=`, may be in quotes and then have spaces. What `set` gets is TOML.
    """
    if not isinstance(line, str):
        return list(line)
    stripped = strip_comment(line)
    if stripped.startswith("+"):
        return ["+", *stripped[1:].split()]
    if stripped.startswith("set "):
        return stripped.split()
    return [word[0] if word[2] is None else (word[1] or "") + word[3] for word in _WORD.finditer(stripped)]


def _parse_arguments(found: Command, words: Sequence[str]) -> tuple[list[str], dict[str, Any]]:
    """Split the words after a command into arguments and options; what comes after `--` is no option."""
    args: list[str] = []
    given: dict[str, Any] = {}
    rest = list(reversed(words))
    while rest:
        word = rest.pop()
        if found.group == LOOK and word.startswith(("|", ">")):
            instead = f"in a script, put it after {program()} {found.name}"
            raise UsageError(f"{word[0]} works at a terminal; {instead}")
        if not word.startswith("--") or (found.takes == NONE and not found.options):
            if meant := suggest_option(word, {*found.options_by_name}):
                raise UsageError(f"{as_text.escape_input(word)}: did you mean {meant}?")
            args.append(word)
            continue
        if word == "--":
            args += reversed(rest)
            break
        name, equals, value = word[2:].partition("=")
        if name not in found.options_by_name:
            close = difflib.get_close_matches(name.lower()[:40], found.options_by_name, 1)
            listed = ", ".join(f"--{other}" for other in found.options_by_name)
            hint = f"did you mean --{close[0]}?" if close else f"it has {listed or 'none'}"
            raise UsageError(f"{found.name} has no option {as_text.escape_input('--' + name)}; {hint}")
        option = found.options_by_name[name]
        if option.name in given and not option.repeatable:
            raise UsageError(f"--{option.name} is given twice")
        if not option.metavar and equals:
            raise UsageError(f"--{option.name} takes no value, got {as_text.escape_input(value)}")
        if option.metavar and not equals:
            value = rest.pop() if rest else ""
        chosen = _check_option_value(option, value) if option.metavar else True
        given[option.name] = (*given.get(option.name, ()), chosen) if option.repeatable else chosen
    _check_argument_count(found, args)
    return args, given


def _check_option_value(option: CommandOption, value: str) -> str:
    value = normalize_text(value)
    if value not in option.choices if option.choices else not value:
        got = as_text.escape_input(value) if value else "nothing"
        choices = f", one of {', '.join(option.choices)}" if option.choices else ""
        raise UsageError(f"expected {option.usage}{choices}; got {got}")
    return value


def _check_argument_count(found: Command, args: Sequence[str]) -> None:
    if found.takes[0] <= len(args) <= found.takes[1]:
        return
    if found.takes == NONE:
        raise UsageError(f"{found.name} takes no arguments, got {as_text.escape_input(' '.join(args))}")
    got = as_text.escape_input(" ".join(args)) if args else "nothing"
    is_name = len(args) > 1 and found.usage.endswith("ADDRESS") and not any(":" in word for word in args)
    hint = ": one node at a time, and a name with spaces in quotes" if is_name else ""
    raise UsageError(f"expected {found.usage}, got {got} after {found.name}{hint}")
