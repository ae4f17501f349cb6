"""TODO: split from gossip/commands/registry.py."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from gossip.api import NodeApi
from gossip.commands.completion import Suggestion
from gossip.commands.registry import (
    NONE,
    Command,
    CommandOption,
    command_in_line,
    sorted_commands,
    split_words,
)

# The last word of a line that isn't complete; its quote may still be open.
_LAST_WORD = re.compile(r"""(?:(?<=\s)|^)(?:([^\s"'=]+=)?(["'])((?:(?!\2).)*)\2?|\S*)$""")
_UNQUOTED = ("+", "set")  # commands that take quotes as they are


def suggest_command_names() -> list[Suggestion]:
    return [
        Suggestion(found.name + (" " if found.takes != NONE and not found.is_list else ""), found.summary)
        for found in sorted_commands()
        if len(found.name) > 1
    ]


def complete_line(console: NodeApi, text: str) -> list[Suggestion]:
    """Return what could complete the last word of the text before the cursor."""
    text = re.sub(r"^\s*\+", "+ ", text)
    typed = _LAST_WORD.search(text)
    assert typed is not None  # even nothing is a word
    name, *before = split_words(text[: typed.start()]) or [""]
    last = typed[0] if typed[2] is None else (typed[1] or "") + typed[3]
    found = command_in_line([name])
    offers = _filter_by_prefix(
        _suggest_next_word(console, found, before, last) if name else suggest_command_names(), last
    )
    quoted = (_quote_suggestion(offer, "" if name in _UNQUOTED else "'\"") for offer in offers)
    return [replace(offer, replaces=len(typed[0])) for offer in quoted if offer.text]


def _quote_suggestion(offer: Suggestion, quotes: str) -> Suggestion:
    """Put a text with spaces in one of these quotes; if it has them all, offer the address instead."""
    text = offer.text.rstrip()
    if not (" " in text or text.startswith(("'", '"'))):
        return offer
    quote = next((quote for quote in quotes if quote not in text), "")
    return replace(offer, text=f"{quote}{text}{quote}" if quote else offer.address)


def _suggest_next_word(
    console: NodeApi, found: Command, before: Sequence[str], last: str
) -> Iterable[Suggestion]:
    """Return what may come next after a command: an option's value, an argument, or an option."""
    by_name = {f"--{name}": option for name, option in found.options_by_name.items()}
    args: list[str] = []
    given: set[str] = set()
    wanted: CommandOption | None = None  # the option whose value comes next
    for word in before:
        name, equals, _ = word.partition("=")
        if wanted is not None:
            wanted = None
        elif name in by_name:
            given.add(name)
            wanted = by_name[name] if by_name[name].metavar and not equals else None
        else:
            args.append(word)
    if wanted is not None:
        return (
            wanted.completer(console, args)
            if wanted.completer
            else [Suggestion(one, "") for one in wanted.choices]
        )
    left = [option for name, option in by_name.items() if option.repeatable or name not in given]
    options = [Suggestion(f"--{one.name}" + (" " if one.metavar else ""), one.description) for one in left]
    if found.arguments is None or len(args) >= found.takes[1] or last.startswith("-"):
        return options
    return [*found.arguments(console, args), *(options if found.is_list else ())]


def _filter_by_prefix(offers: Iterable[Suggestion], word: str) -> list[Suggestion]:
    offers = list(offers)
    found = [offer for offer in offers if offer.text.startswith(word)]
    if word:  # the address of a node whose name is offered
        found += [replace(offer, text=offer.address) for offer in offers if offer.address.startswith(word)]
    if not found and word.isdigit():  # the port of an address
        addresses = [replace(offer, text=offer.address or offer.text) for offer in offers]
        found = [offer for offer in addresses if offer.text.rpartition(":")[2].startswith(word)]
    return found
