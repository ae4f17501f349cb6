"""The command registry, and the parser that turns a typed line into a call of a handler.

To add a command, write a function under `@command` in one of the modules that the package
imports. Then list its name in `gossip.common.usage.command_names`. The handler receives the `NodeApi`, the
list of arguments, and each option as a keyword argument of the same name. It returns a `CommandResult` or
raises `CommandError`, and never prints. Help and completion are derived from the registration.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from shlex import quote
from typing import Any, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.presentation.phrases import describe_import_error
from gossip.common.usage.arguments import looks_like_option, suggest_option
from gossip.common.usage.selector import SelectorError
from gossip.common.usage.subcommands import CLI_SUBCOMMANDS
from gossip.common.util.program import program_command
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.text import normalize_text
from gossip.core.wire.address import try_parse_address
from gossip.server.api import NodeApi
from gossip.server.commands import as_text
from gossip.server.commands.completion import ArgumentCompleter, Suggestion
from gossip.server.commands.tokens import (
    Token,
    begins_comment,
    find_unsupported_syntax,
    scan_tokens,
    unquote_word,
)

LINE_MAX = 4096  # characters; only list-valued settings need long lines
type CommandLine = str | Sequence[str]  # a line, or its words already split, which may contain spaces
STATE_RULE = "the state is one digit, 0 to 9"
DETACH_COMMANDS = ("quit", "exit", "q", "detach")  # these leave an attached shell without stopping the node


class CommandResult(Struct, frozen=True):
    """The output and status of a command.

    Attributes:
        lines: the output.
        ok: whether the command succeeded.
        stop: whether the shell should exit.
        is_usage_error: if not `ok`, whether the line is invalid on any node, rather than refused by this one.
        opens: a live view that the shell should open now, such as `watch` or `trace ADDRESS`.
        hint: an extra line for interactive users, such as how to undo the command.
        unsaved: why the change could not be saved, in which case a restart undoes it.
        warning: a line for standard error, also in a script, such as about a word that selects no host.
    """

    lines: tuple[str, ...] = ()
    ok: bool = True
    stop: bool = False
    is_usage_error: bool = False
    opens: str = ""
    hint: str = ""
    unsaved: str = ""
    warning: str = ""


class CommandOption(Struct, frozen=True):
    """An option of a command: the flag `--name` or, if it has a `metavar`, `--name VALUE`.

    The handler receives it as the keyword argument `name`: True, a string or, if `repeatable`, a tuple. The
    value must be one of `choices`. Without `choices`, any non-empty value is accepted and `completer`
    suggests values. An option that `names_one_member` lifts its command's `needs_all_members`. `advise`
    receives a refused value, and returns what to type instead, or "".
    """

    name: str
    description: str
    metavar: str = ""
    choices: tuple[str, ...] = ()
    repeatable: bool = False
    completer: ArgumentCompleter | None = None
    names_one_member: bool = False
    advise: Callable[[str], str] | None = None

    @property
    def usage(self) -> str:
        """The option as `help` shows it, such as `--sort KEY`."""
        return f"--{self.name} {self.metavar}" if self.metavar else f"--{self.name}"


type CommandHandler = Callable[..., CommandResult]

READ_ONLY = "show"
CHANGE = "change"
SHELL = "shell"
GROUPS = (READ_ONLY, CHANGE, SHELL)  # in the order of `help` and Tab

# The minimum and maximum number of arguments, for `Command.arity`.
NONE = (0, 0)
ONE = (1, 1)
MAYBE_ONE = (0, 1)
ANY = (0, LINE_MAX)
SOME = (1, LINE_MAX)


class Command(Struct, frozen=True):
    """A registered command, with everything that parsing, help and completion need.

    Attributes:
        completer: suggests its arguments.
        arity: the minimum and maximum number of arguments.
        help_lists_arguments: whether its help lists the possible arguments with their descriptions.
        group: its section in `help`; `READ_ONLY` also marks it as read-only.
        rare: whether only `help more` lists it.
        is_live: whether the handler takes a `show` callback for lines that it outputs before it returns.
        risk: the dangerous action that the shell asks the user to confirm, such as "stop"; see `risk_of`.
        text_after: if its last arguments are free text or a setting's value, how many come before those.
        takes_toml: whether that text is a setting's value, which keeps its quotes.
        progress: the progress message to show if it is slow; `{}` stands for its first argument.
        needs_all_members: whether its success claims that it has addressed every member, so that the control
            server waits for a complete member list.
        reports: the subject of the notices that would only repeat its output, which the prompt therefore
            hides while it runs: its first argument, this node, or any setting.
    """

    name: str
    usage: str
    summary: str
    handler: CommandHandler
    completer: ArgumentCompleter | None = None
    arity: tuple[int, int] = NONE
    help_lists_arguments: bool = False
    options: tuple[CommandOption, ...] = ()
    example: str = ""
    group: str = READ_ONLY
    rare: bool = False
    is_live: bool = False
    risk: str = ""
    text_after: int | None = None
    takes_toml: bool = False
    progress: str = ""
    needs_all_members: bool = False
    reports: Literal["", "argument", "node", "settings"] = ""

    @property
    def options_by_name(self) -> dict[str, CommandOption]:
        return {option.name: option for option in self.options}

    @property
    def has_free_text(self) -> bool:
        """Whether the last arguments are arbitrary text, such as a reason."""
        return self.text_after is not None and not self.takes_toml

    @property
    def is_slow(self) -> bool:
        """Whether the command may block on other nodes, so that other requests should not queue behind it."""
        return bool(self.progress) and self.group != SHELL

    @property
    def is_redirectable(self) -> bool:
        """Whether the command has output that is worth piping to a program or writing to a file."""
        return self.group == READ_ONLY or "json" in self.options_by_name

    @property
    def is_list(self) -> bool:
        """Whether the command is a read-only listing whose optional arguments only filter it."""
        return self.group == READ_ONLY and self.arity[0] == 0 and self.arity[1] > 0


class ParsedLine(NamedTuple):
    """A typed line, taken apart for execution, redirection and completion.

    Attributes:
        command: the text before the redirection or the comment.
        words: the words of that text, the command's name first.
        last_word_start: where the last of those words begins in the line.
        end: where the line ends without its comment and trailing whitespace.
        operator: `|`, `>` or `>>`, or "" if the output is not redirected.
        target: the program or file after the operator, as it was typed.
        problem: why the line must not be run, or "".
    """

    command: str
    words: Sequence[str] = ()
    last_word_start: int = 0
    end: int = 0
    operator: str = ""
    target: str = ""
    problem: str = ""


class CommandError(Exception):
    """The node refuses a command. The message is the line to show to the user."""


class AccessError(CommandError):
    """The user lacks the rights for a command."""


class UsageError(CommandError):
    """The command line is invalid, and would be on any node."""


REGISTRY: dict[str, Command] = {}
_UNKNOWN = Command("", "", "", CommandResult, group="")
# Names that other tools use for these commands. They are suggested, never run.
_SYNONYMS = {
    **dict.fromkeys(("ls", "list", "nodes", "peers", "who", "ps", "\\d", "\\l"), "members"),
    **dict.fromkeys(("top", "monitor", "tail"), "watch"),
    **dict.fromkeys(("describe", "show", "ping", "why"), "explain"),
    **dict.fromkeys(("info", "whoami", "hostname"), "status"),
    **dict.fromkeys(("bye", "logout", "\\q", ":q"), "quit"),
    **dict.fromkeys(("man", "\\?", "\\h"), "help"),
    **dict.fromkeys(("log", "logs", "events"), "history"),
    "query": "ask",
    **dict.fromkeys(("config", "settings"), "set"),
    "cordon": "drain",
    "uncordon": "undrain",
    **dict.fromkeys(("forget", "force-leave", "remove", "rm", "delete"), "retire"),
}


def register_command(spec: Command) -> None:
    """Add a command to `REGISTRY`. Raise ValueError if its name is already registered."""
    if spec.name in REGISTRY:
        raise ValueError(f"the command {spec.name} is registered twice")
    REGISTRY[spec.name] = spec


def command(
    usage: str, summary: str, *, name: str = "", **more: Any
) -> Callable[[CommandHandler], CommandHandler]:
    """Return a decorator that registers a function as the handler of a command.

    The name defaults to the first word of `usage`, and `more` holds further fields of `Command`. If the
    handler has a keyword-only parameter `json` with a default, the command gets the option `--json`.
    """

    def decorate(handler: CommandHandler) -> CommandHandler:
        new = Command(name or usage.split()[0], usage, summary, handler, **more)
        if "json" in (getattr(handler, "__kwdefaults__", None) or {}) and "json" not in new.options_by_name:
            new = replace(new, options=(*new.options, CommandOption("json", "one line of JSON, for scripts")))
        if new.arity == NONE and len(new.name) > 1 and not new.example:
            new = replace(new, example=new.name)
        register_command(new)
        return handler

    return decorate


def run_command(
    node: NodeApi,
    line: CommandLine,
    show: Callable[[str], None] | None = None,
    call_handler: Callable[[Command, list[str], dict[str, Any]], CommandResult] | None = None,
) -> CommandResult:
    """Parse and run one command line. Invalid input and refusals are returned as a result, not raised.

    `show` receives the lines that a live command outputs before it returns. Without `show`, those lines are
    prepended to the result. Blocks for as long as the handler does. `call_handler` is for `run_audited`.
    """
    length = len(line if isinstance(line, str) else " ".join(line))
    if length > LINE_MAX:
        error = f"the line is too long: {length} characters, at most {LINE_MAX}"
        return CommandResult((error,), ok=False, is_usage_error=True)
    parsed = parse_line(line) if isinstance(line, str) else ParsedLine("", line)
    words = list(parsed.words)
    if not words:
        return CommandResult()
    if words[0].startswith("+") and words[0] != "+":  # as in a line, it is a word of its own
        words[:1] = ["+", words[0][1:]]
    if parsed.operator:  # the prompt removes a redirection before it runs the command
        instead = f"in a script, put it after {program_command()} {words[0]}"
        error = parsed.problem or f"{parsed.operator[0]} works only in a terminal; {instead}"
        return CommandResult((error,), ok=False, is_usage_error=True)
    if parsed.command.rstrip().endswith(";") and command_in_line([words[0].rstrip(";")]).group == READ_ONLY:
        words = split_words(parsed.command.rstrip("; \t"))  # tolerate an SQL-style semicolon
    if words[1:] in (["--help"], ["-h"]):
        words = ["help", words[0]]
    try:
        spec = find_command(words[0], node)
        args, options = parse_arguments(spec, words[1:])
        partial_lines: list[str] = []
        if spec.is_live:
            options["show"] = show or partial_lines.append
        result = call_handler(spec, args, options) if call_handler else spec.handler(node, args, **options)
        return replace(result, lines=(*partial_lines, *result.lines)) if partial_lines else result
    except CommandError as error:
        return CommandResult((str(error),), ok=False, is_usage_error=isinstance(error, UsageError))
    except SelectorError as error:
        return CommandResult((str(error),), ok=False, is_usage_error=True)
    except ImportError as error:  # some modules are imported lazily
        return CommandResult((describe_import_error(error),), ok=False)


def parse_line(line: str, *, is_unfinished: bool = False) -> ParsedLine:
    """Split a line into the words of its command and a redirection, and drop any comment. Never raises.

    The first operator that is not part of an argument ends the command. If the line `is_unfinished`, its last
    word may have an open quote.
    """
    tokens = list(scan_tokens(line, is_unfinished=is_unfinished))
    spec = REGISTRY.get(unquote_word(tokens[0].text), _UNKNOWN) if tokens else _UNKNOWN
    tokens = list(takewhile(lambda token: not begins_comment(token, in_free_text=spec.has_free_text), tokens))
    end = tokens[-1].end if tokens else 0
    typed: list[Token] = []
    redirection = ParsedLine(line[:end])
    for token in tokens:
        if token.is_operator and (role := _classify_operator(spec, typed, token)) != "literal":
            target = line[token.end : end].lstrip()
            problem = _describe_bad_redirection(spec, token.text, target, is_refused=role == "refused")
            if not problem and token.text != "|":
                problem = find_unsupported_syntax(
                    typed[-1].text if token.is_attached else "", token.text, target
                )
            redirection = ParsedLine(line[: token.start], operator=token.text, target=target, problem=problem)
            break
        if token.is_attached:
            typed[-1] = typed[-1]._replace(text=typed[-1].text + token.text)
        else:
            typed.append(token)
    words = [
        word.text if spec.takes_toml and index else unquote_word(word.text, is_unfinished=is_unfinished)
        for index, word in enumerate(typed)
    ]
    return redirection._replace(words=words, last_word_start=typed[-1].start if typed else 0, end=end)


def _classify_operator(
    spec: Command, before: Sequence[Token], operator: Token
) -> Literal["literal", "redirection", "refused"]:
    """Return what an unquoted operator means after the words `before`, which begin with the command's name.

    It is literal inside free text, and inside the word of a `tags KEY=VALUE`. It is refused if the command
    cannot be redirected, and between the words of a setting's value, where it could mean either.
    """
    if spec is _UNKNOWN:
        return "literal"
    words = [word.text for word in before[1:]]
    if spec.text_after is None:
        is_in_value = spec.group != READ_ONLY and operator.is_attached and "=" in before[-1].text
        if is_in_value:
            return "literal"
    elif "--" in words:
        return "literal"
    elif _ends_in_text(spec, words, spec.text_after):
        is_program = words[0].startswith("hooks.run") or any("exec:" in word for word in words)
        return "refused" if spec.takes_toml and not (operator.is_attached or is_program) else "literal"
    if spec.is_redirectable:
        return "redirection"
    return "literal" if operator.is_attached and words else "refused"


def _ends_in_text(spec: Command, words: Sequence[str], text_after: int) -> bool:
    """Return whether the last of a command's words is free text. With `--json`, an operator is never text."""
    arguments = 0
    is_argument = False
    awaits_value = False
    for word in words:
        is_argument = not (awaits_value or word.startswith("--"))
        arguments += is_argument
        option = spec.options_by_name.get(word[2:]) if word.startswith("--") else None
        awaits_value = option is not None and bool(option.metavar)
    return is_argument and arguments > text_after and "--json" not in words


def _describe_bad_redirection(spec: Command, operator: str, target: str, *, is_refused: bool) -> str:
    """Return why a redirection cannot be carried out, or "" if it can."""
    if not is_refused:
        return "" if target else f"expected {'a program' if operator == '|' else 'a file'} after {operator}"
    if spec.takes_toml:
        return f"{operator} in a value needs quotes; to redirect the output, write {spec.name} KEY=VALUE"
    hint = "" if spec.text_after is None else f"; to use {operator} as text, quote it"
    return f"the output of {spec.name} can't be piped or redirected{hint}"


def strip_comment(line: str) -> str:
    """Return the line without a trailing `# comment` or surrounding whitespace."""
    return line[: parse_line(line).end].strip()


def command_in_line(line: CommandLine) -> Command:
    """Return the command that a line starts with, or a placeholder with an empty name if there is none.

    With `--on`, the command waits for other members, and is described accordingly.
    """
    words = split_words(line)
    spec = REGISTRY.get(next(iter(words), ""), _UNKNOWN)
    if "on" in spec.options_by_name and any(word.partition("=")[0] == "--on" for word in words):
        return replace(spec, progress="waiting for more answers", needs_all_members=True)
    return spec


def terminal_required_message(opens: str) -> str:
    """Return the message that the view `opens` needs a terminal, with the command to use instead."""
    name = as_text.escape_input(opens.partition(" ")[0])
    instead = f"call {opens}" if name == "trace" else "attach"
    return f"{name} needs a terminal; use {program_command()} {instead}"


def progress_message(line: CommandLine) -> str:
    """Return a message about what the command in a line is waiting for, to show if it is slow."""
    template = command_in_line(line).progress or "still waiting"
    return template.format(as_text.escape_input(next(iter(split_words(line)[1:]), "")))


def risk_of(line: CommandLine) -> str:
    """Return the dangerous action that a line would perform, such as "stop", or "" if it is harmless.

    A risky command that accepts arguments is harmless without one, or with `off`.
    """
    spec = command_in_line(line)
    is_harmless = spec.arity != NONE and split_words(line)[1:2] in ([], ["off"], ["--json"])
    return "" if is_harmless else spec.risk


def find_command(name: str, node: NodeApi | None = None) -> Command:
    """Return the command with this name, or raise UsageError with a hint at what the user meant.

    If `node` is given, the hint also recognises the names of its members.
    """
    if name in REGISTRY:
        return REGISTRY[name]
    if name.removeprefix("-").isdigit():
        raise UsageError(f"{STATE_RULE}, not {as_text.escape_input(name)}")
    if node is not None and any(view.name == name for view in node.members()):
        hint = f"type explain {as_text.escape_input(name)}"
    elif try_parse_address(name[:64]) is not None:
        hint = f"type +{name} to join it, or explain {name}"
    elif name in CLI_SUBCOMMANDS and name not in _SYNONYMS:
        hint = f"in a terminal, type {program_command()} {name}"
    elif name.startswith("--"):
        hint = "an option comes after a command, as in members --json"
    else:
        close = suggest_command(name) if len(name) > 1 else ""  # one letter is too little to guess from
        hint = f"{did_you_mean(close)} (help lists all commands)" if close else "help lists all commands"
    raise UsageError(f"no such command: {as_text.escape_input(name)}; {hint}")


def suggest_command(name: str, others: Iterable[str] = ()) -> str:
    """Return the command, or one of `others`, that an unknown name most likely means, or "".

    It tries the name in lower case, synonyms from other tools, prefixes, and then similar spellings.
    """
    lower = name.lower()[:40]
    names = [*(spec.name for spec in sorted_commands() if len(spec.name) > 1), *others]
    close = [lower] if lower in names else [_SYNONYMS[lower]] if lower in _SYNONYMS else []
    close += [each for each in names if each.startswith(lower)]
    return close[0] if close else find_similar(lower, names)


def sorted_commands() -> list[Command]:
    """Return all commands in the order of `help`: by group, with the rare ones last in each."""
    return sorted(REGISTRY.values(), key=lambda spec: (GROUPS.index(spec.group), spec.rare))


def suggest_command_names() -> list[Suggestion]:
    """Suggest all commands longer than one character, with a trailing space if an argument should follow."""
    return [
        Suggestion(
            command.name + (" " if command.arity != NONE and not command.is_list else ""), command.summary
        )
        for command in sorted_commands()
        if len(command.name) > 1
    ]


def split_words(line: CommandLine) -> list[str]:
    """Return the words of a line's command, as `parse_line` does. A sequence is taken as already split."""
    return list(parse_line(line).words if isinstance(line, str) else line)


def parse_arguments(spec: Command, words: Sequence[str]) -> tuple[list[str], dict[str, Any]]:
    """Split the words after a command into its arguments and a dict of options; `--` ends the options.

    Raise UsageError for an unknown, repeated or malformed option, or for the wrong number of arguments.
    """
    args: list[str] = []
    given: dict[str, Any] = {}
    rest = list(reversed(words))
    while rest:
        word = rest.pop()
        if not word.startswith("--") or (spec.arity == NONE and not spec.options):
            if suggestion := suggest_option(word, {*spec.options_by_name}):
                raise UsageError(f"{as_text.escape_input(word)}: {did_you_mean(suggestion)}")
            if _is_meant_as_option(spec, args, word, rest[-1] if rest else ""):
                raise _unknown_option_error(spec, word)
            args.append(word)
            continue
        if word == "--":
            args += reversed(rest)
            break
        name, equals, value = word[2:].partition("=")
        if name not in spec.options_by_name:
            raise _unknown_option_error(spec, word)
        option = spec.options_by_name[name]
        if option.name in given and not option.repeatable:
            raise UsageError(f"--{option.name} is given twice")
        if not option.metavar and equals:
            raise UsageError(f"--{option.name} takes no value, got {as_text.escape_input(value)}")
        if option.metavar and not equals:
            value = rest.pop() if rest else ""
        chosen = _check_option_value(option, value) if option.metavar else True
        given[option.name] = (*given.get(option.name, ()), chosen) if option.repeatable else chosen
    _check_argument_count(spec, args)
    return args, given


def _is_meant_as_option(spec: Command, before: Sequence[str], word: str, following: str) -> bool:
    """Return whether a word with a single dash, after the arguments `before`, is an attempt at an option.

    Once a command's text can have begun, such a word belongs to it, as in `ask df -h`. The exception is
    `-c FILE.toml`, unless it is for an `exec:` program: its user means another node than this one.
    """
    if spec.text_after is not None and before:
        names_file = word.startswith("-c") and (following if word == "-c" else word).endswith(".toml")
        return names_file and not any("exec:" in each for each in before)
    return spec.arity != NONE and looks_like_option(word)


def _unknown_option_error(spec: Command, word: str) -> UsageError:
    """Return the error for an option that the command lacks, with a similar option or else all of them."""
    option = word.partition("=")[0]
    close = find_similar(option.lstrip("-").lower(), spec.options_by_name)
    available = ", ".join(f"--{other}" for other in spec.options_by_name)
    hint = did_you_mean(f"--{close}") if close else f"available options: {available or 'none'}"
    if spec.text_after is not None or (spec.arity != NONE and not word.startswith("--")):
        hint += f"{' If' if close else '; if'} it is not an option, put -- before it"
    return UsageError(f"{spec.name} has no option {as_text.escape_input(option)}; {hint}")


def _check_option_value(option: CommandOption, value: str) -> str:
    """Return an option's cleaned value. Raise UsageError if it is empty or not among the choices."""
    value = normalize_text(value)
    is_valid = value in option.choices if option.choices else bool(value)
    if not is_valid:
        got = as_text.escape_input(value) if value else "nothing"
        choices = f", one of {', '.join(option.choices)}" if option.choices else ""
        problem = f"expected {option.usage}{choices}; got {got}"
        if option.advise is not None and (advice := option.advise(value)):
            problem += f"; {advice}"
        raise UsageError(problem)
    return value


def _check_argument_count(spec: Command, args: Sequence[str]) -> None:
    """Raise UsageError unless the command accepts this number of arguments."""
    if spec.arity[0] <= len(args) <= spec.arity[1]:
        return
    if spec.arity == NONE:
        problem = f"{spec.name} takes no arguments, got {as_text.escape_input(' '.join(args))}"
        if "on" in spec.options_by_name:
            options = " ".join(f"--on {quote(as_text.escape_input(word))}" for word in args)
            problem += f"; to read other hosts, use {spec.name} {options}"
        raise UsageError(problem)
    got = as_text.escape_input(" ".join(args)) if args else "nothing"
    is_name = len(args) > 1 and spec.usage.endswith("ADDRESS") and not any(":" in word for word in args)
    hint = ": give one node at a time, and quote a name that contains spaces" if is_name else ""
    raise UsageError(f"expected {spec.usage}, got {got} after {spec.name}{hint}")
