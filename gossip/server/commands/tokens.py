"""The tokens of a shell line: words, the operators `|`, `>` and `>>`, and the start of a comment.

This module knows only characters. `registry.parse_line` decides what the tokens mean for a command.

A word, or the part after its `=`, may be quoted. Other quotes stay in the word, but still protect what they
enclose, as in `["a | b"]`. A quote that follows a letter, or is never closed, is an ordinary character.
"""

import re
import shlex
from collections.abc import Iterator
from typing import Final, NamedTuple

from gossip.core.text import printable

_KEY: Final = r"""[^\s"'=|>]+="""
_CLOSED: Final = rf"""(?:{_KEY})?(?:'.*?'|".*?(?<!\\)")(?![^\s|>])"""
_UNCLOSED: Final = rf"""(?:{_KEY})?(?:'[^']*|"[^"]*)$"""
_PLAIN: Final = r"""(?:(?<!\w)(?:'[^']*'|"(?:\\.|[^"\\])*")|[^\s|>])+"""
_OPERATOR: Final = r"(?P<operator>\||>>?)"
_TOKEN: Final = re.compile(rf"{_OPERATOR}|{_CLOSED}|{_PLAIN}")
_TOKEN_WHILE_TYPING: Final = re.compile(rf"{_OPERATOR}|{_CLOSED}|{_UNCLOSED}|{_PLAIN}")
_QUOTED_WORD: Final = re.compile(rf"""({_KEY})?(["'])(.*)\2""")
_UNCLOSED_WORD: Final = re.compile(rf"""({_KEY})?(["'])((?:(?!\2).)*)""")
# What a Unix shell would interpret in a file's name. Quoted and escaped text is matched only to skip it.
_SHELL_SYNTAX: Final = re.compile(
    r"""'[^']*'|\\.|"(?:\\.|[^"\\$`])*(?:"|(?P<expansion>[$`]))|(?P<other>[$`|&;<>*?]|^[(!])"""
)
_STREAM_SELECTORS: Final = ("1", "2", "&")  # as in `2>FILE`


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


def find_unsupported_syntax(attached_word: str, operator: str, target: str) -> str:
    """Return why the `target` of `>` or `>>` is not simply one file, or "" if it is.

    `attached_word` is the word that directly precedes the operator, if any.
    """
    if attached_word in _STREAM_SELECTORS:
        return f"{attached_word}{operator} is not supported; for the output, put a space before {operator}"
    for found in _SHELL_SYNTAX.finditer(target):
        if syntax := found["expansion"] or found["other"]:
            return (
                f"{syntax} is not supported after {operator}; put the file's name in single quotes, "
                f"or let a shell interpret it: | cat {operator} {printable(target)}"
            )
    try:
        is_one_word = len(shlex.split(target)) == 1
    except ValueError:  # a quote is not closed
        is_one_word = False
    return "" if is_one_word else f"expected one file after {operator}, got {printable(target)}"


def unquote_word(text: str, *, is_unfinished: bool = False) -> str:
    """Remove the quotes around a word, or around the part after its `=`."""
    found = _QUOTED_WORD.fullmatch(text) or (_UNCLOSED_WORD.fullmatch(text) if is_unfinished else None)
    return (found[1] or "") + found[3] if found else text
