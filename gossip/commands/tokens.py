"""The tokens of a shell line: words, the operators `|`, `>` and `>>`, and the start of a comment.

This module knows only characters. `registry.parse_line` decides what the tokens mean for a command.

A word, or the part after its `=`, may be quoted. Other quotes stay in the word, but still protect what they
enclose, as in `["a | b"]`. A quote that follows a letter, or is never closed, is an ordinary character.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_KEY: Final = r"""[^\s"'=|>]+="""
_CLOSED: Final = rf"""(?:{_KEY})?(?:'.*?'|".*?(?<!\\)")(?![^\s|>])"""
_UNCLOSED: Final = rf"""(?:{_KEY})?(?:'[^']*|"[^"]*)$"""
_PLAIN: Final = r"""(?:(?<!\w)(?:'[^']*'|"(?:\\.|[^"\\])*")|[^\s|>])+"""
_OPERATOR: Final = r"(?P<operator>\||>>?)"
_TOKEN: Final = re.compile(rf"{_OPERATOR}|{_CLOSED}|{_PLAIN}")
_TOKEN_WHILE_TYPING: Final = re.compile(rf"{_OPERATOR}|{_CLOSED}|{_UNCLOSED}|{_PLAIN}")
_QUOTED_WORD: Final = re.compile(rf"""({_KEY})?(["'])(.*)\2""")
_UNCLOSED_WORD: Final = re.compile(rf"""({_KEY})?(["'])((?:(?!\2).)*)""")


class Token(NamedTuple):
    """A word or an operator as it was typed, and its position in the line.

    `is_attached` is set if no whitespace separates it from the previous token.
    """

    text: str
    start: int
    is_operator: bool = False
    is_attached: bool = False

    @property
    def end(self) -> int:
        return self.start + len(self.text)


def scan_tokens(line: str, *, is_unfinished: bool = False) -> Iterator[Token]:
    """Yield the tokens of a line. A leading `+` is a word of its own, and a comment is ordinary words.

    If the line `is_unfinished`, its last word may have an open quote.
    """
    position = len(line) - len(line.lstrip())
    if line.startswith("+", position):
        yield Token("+", position)
        position += 1
    previous_end = None
    for found in (_TOKEN_WHILE_TYPING if is_unfinished else _TOKEN).finditer(line, position):
        yield Token(found[0], found.start(), bool(found["operator"]), found.start() == previous_end)
        previous_end = found.end()


def begins_comment(token: Token, *, in_free_text: bool) -> bool:
    """Return whether a token begins a comment. In free text only a lone `#` does, so `#42` is literal."""
    return not token.is_attached and (token.text == "#" if in_free_text else token.text.startswith("#"))


def unquote_word(text: str, *, is_unfinished: bool = False) -> str:
    """Remove the quotes around a word, or around the part after its `=`."""
    found = _QUOTED_WORD.fullmatch(text) or (_UNCLOSED_WORD.fullmatch(text) if is_unfinished else None)
    return (found[1] or "") + found[3] if found else text
