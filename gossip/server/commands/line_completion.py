"""Help with a half-typed command line: Tab completion, and a hint at the arguments that may follow."""

import re
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from gossip.common.util.slices import in_slices
from gossip.server.api import NodeApi
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import (
    NONE,
    Command,
    CommandOption,
    command_in_line,
    parse_line,
    suggest_command_names,
)

_UNQUOTED = ("+", "set")  # commands whose arguments cannot be quoted
_TAG_OPERATOR = re.compile(r"[^=]+?(!=|==|!$)")
_PLACEHOLDER = re.compile(r"\[.*?\]|\S+(?: \.\.\.)?")  # in a usage: `[NAME ...]`, `NAME ...` or `NAME`


def complete_line(node: NodeApi, text: str) -> list[Suggestion]:
    """Return the suggestions for the last word of `text`, which is the line up to the cursor.

    Each suggestion is quoted if necessary, and its `replaces` covers the whole word. Nothing is suggested in
    a comment, or after a redirection: its files are those of the shell's process, not the node's.
    """
    parsed = parse_line(text, is_unfinished=True)
    if parsed.operator or text[parsed.end :].strip():
        return []
    words = list(parsed.words)
    is_in_word = bool(words) and parsed.end == len(text) and words != ["+"]
    last = words.pop() if is_in_word else ""
    try:
        suggestions = (
            _complete_word(node, words, last) if words else _keep_matching(suggest_command_names(), last)
        )
    except ImportError:  # the names of the attacks are loaded on first use; running the command reports this
        return []
    quotes = "" if words and words[0] in _UNQUOTED else "'\""
    quoted = (_quote_suggestion(suggestion, quotes) for suggestion in in_slices(suggestions))
    replaces = len(text) - parsed.last_word_start if is_in_word else 0
    return [replace(suggestion, replaces=replaces) for suggestion in quoted if suggestion.text]


def hint_arguments(text: str) -> str:
    """Return what to display after the line `text`: the arguments in its command's usage that it lacks."""
    parsed = parse_line(text, is_unfinished=True)
    if parsed.operator or text[parsed.end :].strip():
        return ""
    command = command_in_line(parsed.words)
    args, _, pending_option = _classify_words(command, parsed.words[1:])
    expected = _PLACEHOLDER.findall(command.usage.partition(" ")[2])
    if pending_option is not None:
        expected = [pending_option.metavar]
    elif command.arity == NONE or (command.takes_toml and "=" in text):  # as in `set KEY=VALUE`
        expected = []
    else:
        del expected[: sum(not word.startswith("-") for word in args)]
    hint = "".join(f" {placeholder}" for placeholder in expected)
    return hint.lstrip() if text.endswith(" ") else hint


def _complete_word(node: NodeApi, words: Sequence[str], last: str) -> list[Suggestion]:
    """Complete the word `last` after a command's `words`. `--option=` and `set KEY=` count as a word."""
    command = command_in_line(words)
    before = list(words[1:])
    key, equals, value = last.partition("=")
    if not (equals and (key.startswith("--") or command.takes_toml)):
        return _keep_matching(_suggest_next_word(node, command, before, last), last)
    option = command.options_by_name.get(key.removeprefix("--"))
    if key.startswith("--") and not (option and option.metavar):
        return []
    values = _keep_matching(_suggest_next_word(node, command, [*before, key], value), value)
    return [
        replace(each, text=f"{key}={each.text}", address=each.address and f"{key}={each.address}")
        for each in values
        if not each.text.startswith("--")
    ]


def _quote_suggestion(suggestion: Suggestion, quotes: str) -> Suggestion:
    """Quote a suggestion that contains a space or starts with a quote, using a character from `quotes`.

    If none of them is usable, suggest the node's address instead, which is empty for anything but a node.
    """
    text = suggestion.text.rstrip()
    if not (" " in text or text.startswith(("'", '"'))):
        return suggestion
    quote = next((quote for quote in quotes if quote not in text), "")
    return replace(suggestion, text=f"{quote}{text}{quote}" if quote else suggestion.address)


def _classify_words(
    command: Command, words: Sequence[str]
) -> tuple[list[str], list[CommandOption], CommandOption | None]:
    """Return the arguments in `words`, the options that may follow, and an option that awaits its value."""
    by_name = {f"--{name}": option for name, option in command.options_by_name.items()}
    args: list[str] = []
    given: set[str] = set()
    pending_option: CommandOption | None = None
    for word in words:
        name, equals, _ = word.partition("=")
        if pending_option is not None:
            pending_option = None
        elif name in by_name:
            given.add(name)
            pending_option = by_name[name] if by_name[name].metavar and not equals else None
        else:
            args.append(word)
    unused = [option for name, option in by_name.items() if option.repeatable or name not in given]
    return args, unused, pending_option


def _suggest_next_word(
    node: NodeApi, command: Command, before: Sequence[str], last: str
) -> Iterable[Suggestion]:
    """Suggest what may follow the words `before`: an option's value, an argument or an unused option.

    `last` is the word being typed. If it starts with `-`, arguments are not suggested.
    """
    args, unused, pending_option = _classify_words(command, before)
    if pending_option is not None:
        if pending_option.completer:
            return pending_option.completer(node, args)
        return [Suggestion(one, "") for one in pending_option.choices]
    options = [Suggestion(f"--{one.name}" + (" " if one.metavar else ""), one.description) for one in unused]
    if command.completer is None or len(args) >= command.arity[1] or last.startswith("-"):
        return options
    return [*command.completer(node, args), *(options if command.is_list else ())]


def _keep_matching(suggestions: Iterable[Suggestion], word: str) -> list[Suggestion]:
    """Keep the suggestions whose text or address starts with `word`.

    Failing that, keep those whose port starts with it or, as a last resort, whose text contains it.
    """
    suggestions = list(suggestions)
    if typed := _TAG_OPERATOR.match(word):
        operator = f"{typed[1][0]}="
        terms = [each for each in suggestions if each.is_tag_term]
        suggestions += [replace(each, text=each.text.replace("=", operator, 1)) for each in terms]
    addresses = [replace(each, text=each.address) for each in in_slices(suggestions) if word and each.address]
    matches = [each for each in (*suggestions, *addresses) if each.text.startswith(word)]
    if not matches and word.isdigit():
        addresses = [replace(each, text=each.address or each.text) for each in suggestions]
        matches = [each for each in addresses if each.text.rpartition(":")[2].startswith(word)]
    return matches or [each for each in suggestions if word.lower() in each.text.lower()]
