"""Detect common typos: misspelt names, separators in tags, `:` for `=`, and typographic quotes."""

import shlex
from collections.abc import Iterable
from typing import Final

from gossip.core.text import TAG_SEPARATORS, normalize_text, printable, split_at_second_tag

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


def find_tag_typo(tag: str, prefix: str | None = None) -> str:
    """Return a hint if the tag or tag filter `KEY=VALUE` looks mistyped, otherwise "".

    `prefix` precedes each tag in the user's command: "--tag " or "". With None, the hint suits any syntax.
    """
    name, equals, value = map(normalize_text, tag.partition("="))
    if (not equals and ":" in name) or value.startswith("="):
        return "a tag is written KEY=VALUE, such as role=web"
    for text in (tag, name, value):
        if _is_quoted(text):
            return f"the quotes {text[0]} are taken literally; remove them"
    intended = _split_tags(name, value)
    if prefix is not None:
        advice = "write " + printable(" ".join(prefix + each for each in intended), 160)
    else:
        advice = f"give {printable(' and '.join(intended), 160)} separately" if intended[1:] else "remove it"
    if intended[1:]:
        return f"this is a single tag; for {'several' if intended[2:] else 'two'} tags, {advice}"
    if value.endswith(tuple(TAG_SEPARATORS)):
        return f'the final "{value[-1]}" is part of the value; {advice}'
    if name.startswith(tuple(TAG_SEPARATORS)):
        return f'the "{name[0]}" is part of the key {printable(name, 160)}; tags need no separator'
    return find_quote_typo(name) or find_quote_typo(value)


def find_filter_typo(word: str, prefix: str | None = None) -> str:
    """Like `find_tag_typo`, for a word of a selection, in which `KEY==VALUE` is valid."""
    return find_tag_typo(word.replace("==", "=", 1), prefix)


def _split_tags(name: str, value: str) -> list[str]:
    """Return each `KEY=VALUE` that a tag seems to consist of, without separators and quoted for a shell."""
    tags = []
    while name:
        first, rest = split_at_second_tag(value) or (value, "")
        first = first.rstrip(f"{TAG_SEPARATORS} ")
        tags.append(f"{name}={first if not first or _is_quoted(first) else shlex.quote(first)}")
        name, _, value = rest.partition("=")
    return tags


def _is_quoted(text: str) -> bool:
    return len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"


def find_quote_typo(text: str) -> str:
    """Return a hint if a word starts or ends with a typographic quote, which quotes nothing; otherwise ""."""
    found = [word[at] for word in text.split() for at in (0, -1) if word[at] in TYPOGRAPHIC_QUOTES]
    return f"{found[0]} is taken literally; quote with \" or '" if found else ""
