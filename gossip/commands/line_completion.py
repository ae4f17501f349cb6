"""TODO: split from gossip/commands/registry.py."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from gossip.api import Console
from gossip.commands.completion import Candidate
from gossip.commands.registry import NONE, Command, Option, command_of, listed, words_of

# The last word of a line that isn't complete; its quote may still be open.
_LAST = re.compile(r"""(?:(?<=\s)|^)(?:([^\s"'=]+=)?(["'])((?:(?!\2).)*)\2?|\S*)$""")
_UNQUOTED = ("+", "set")  # commands that take quotes as they are


def command_names() -> list[Candidate]:
    return [
        Candidate(found.name + (" " if found.takes != NONE and not found.is_list else ""), found.summary)
        for found in listed()
        if len(found.name) > 1
    ]


def candidates(console: Console, text: str) -> list[Candidate]:
    """Return what could complete the last word of the text before the cursor."""
    text = re.sub(r"^\s*\+", "+ ", text)
    typed = _LAST.search(text)
    assert typed is not None  # even nothing is a word
    name, *before = words_of(text[: typed.start()]) or [""]
    last = typed[0] if typed[2] is None else (typed[1] or "") + typed[3]
    found = command_of([name])
    offers = _matching(_next(console, found, before, last) if name else command_names(), last)
    quoted = (_quoted(offer, "" if name in _UNQUOTED else "'\"") for offer in offers)
    return [replace(offer, replaces=len(typed[0])) for offer in quoted if offer.text]


def _quoted(offer: Candidate, quotes: str) -> Candidate:
    """Put a text with spaces in one of these quotes; if it has them all, offer the address instead."""
    text = offer.text.rstrip()
    if not (" " in text or text.startswith(("'", '"'))):
        return offer
    quote = next((quote for quote in quotes if quote not in text), "")
    return replace(offer, text=f"{quote}{text}{quote}" if quote else offer.address)


def _next(console: Console, found: Command, before: Sequence[str], last: str) -> Iterable[Candidate]:
    """Return what may come next after a command: an option's value, an argument, or an option."""
    by_name = {f"--{name}": option for name, option in found.by_name.items()}
    args: list[str] = []
    given: set[str] = set()
    wanted: Option | None = None  # the option whose value comes next
    for word in before:
        name, equals, _ = word.partition("=")
        if wanted is not None:
            wanted = None
        elif name in by_name:
            given.add(name)
            wanted = by_name[name] if by_name[name].value and not equals else None
        else:
            args.append(word)
    if wanted is not None:
        return (
            wanted.offers(console, args) if wanted.offers else [Candidate(one, "") for one in wanted.choices]
        )
    left = [option for name, option in by_name.items() if option.many or name not in given]
    options = [Candidate(f"--{one.name}" + (" " if one.value else ""), one.meaning) for one in left]
    if found.arguments is None or len(args) >= found.takes[1] or last.startswith("-"):
        return options
    return [*found.arguments(console, args), *(options if found.is_list else ())]


def _matching(offers: Iterable[Candidate], word: str) -> list[Candidate]:
    offers = list(offers)
    found = [offer for offer in offers if offer.text.startswith(word)]
    if word:  # the address of a node whose name is offered
        found += [replace(offer, text=offer.address) for offer in offers if offer.address.startswith(word)]
    if not found and word.isdigit():  # the port of an address
        addresses = [replace(offer, text=offer.address or offer.text) for offer in offers]
        found = [offer for offer in addresses if offer.text.rpartition(":")[2].startswith(word)]
    return found
