"""Detect common typos: misspelt names, two tags in one, `:` for `=`, and typographic quotes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from gossip.core.text import printable, split_at_second_tag

TYPOGRAPHIC_QUOTES: Final = frozenset(
    "“”„‟‘’‚‛«»‹›`´′″＂＇"
)  # no shell or file format treats these as quotes
_COMPARED_CHARS_MAX: Final = 100  # the comparison takes quadratic time


def find_similar(word: str, known: Iterable[str], cutoff: float = 0.6) -> str:
    """Return the `known` name that is most like `word`, or "" if no similarity, 0 to 1, reaches `cutoff`."""
    from difflib import get_close_matches  # only an error needs it

    return "".join(get_close_matches(word[:_COMPARED_CHARS_MAX], [*known], 1, cutoff))


def did_you_mean(suggestion: str, otherwise: str = "") -> str:
    """Return the hint for an error message: a question if there is a `suggestion`, else `otherwise`."""
    return f"did you mean {suggestion}?" if suggestion else otherwise


def find_tag_typo(tag: str) -> str:
    """Return a hint if the tag or tag filter `KEY=VALUE` looks mistyped, otherwise ""."""
    name, equals, value = tag.partition("=")
    if (not equals and ":" in name) or value.startswith("="):
        return "a tag is written KEY=VALUE, such as role=web"
    for text in (tag, name, value):
        if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
            return f"the quotes {text[0]} are taken literally; remove them"
    if two := split_at_second_tag(value):
        both = f"--tag {name}={two[0]} --tag {two[1]}"
        return f"this is a single tag; for two tags, write {printable(both, 160)}"
    return find_quote_typo(name) or find_quote_typo(value)


def find_quote_typo(text: str) -> str:
    """Return a hint if a word starts or ends with a typographic quote, which quotes nothing; otherwise ""."""
    found = [word[at] for word in text.split() for at in (0, -1) if word[at] in TYPOGRAPHIC_QUOTES]
    return f"{found[0]} is taken literally; quote with \" or '" if found else ""
