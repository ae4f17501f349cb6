"""Warn about shell operators in a command that runs without a shell.

In `a && b`, the program `a` receives `&&` and `b` as arguments, and may succeed although `b` never runs.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from gossip.common.util.password_redaction import redact_passwords

_OPERATOR: Final = r"\|\|?|&&?|;|[<>]{1,2}|\$\(|`|(?<=[\s=:/])\$(?=\{?[A-Za-z_])"
# Quoted and escaped text is matched only so that it is skipped. So is the `&` in a URL's query, `?a=1&b=2`.
_TOKEN: Final = re.compile(
    rf"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|(?P<in_url>(?<=[^\s&])&(?=[\w.-]+=))|(?P<operator>{_OPERATOR})""",
    re.DOTALL,
)
_OPERATOR_WORD: Final = re.compile(r"\|\|?|&&?|;|[\d&]?[<>]{1,2}(?:&\d|/[\w./-]+)?")
_SPECIAL_IN_DOUBLE_QUOTES: Final = frozenset('"$`\\!')


def find_shell_operator_warning(command: str, prefix: str = "", *, is_public: bool = False) -> str:
    """Return a warning with the `sh -c` form if `command` has an unquoted shell operator, otherwise "".

    `prefix` is what precedes the command in its setting, such as `exec:`. The command is repeated only if it
    `is_public`, as an argument of this process is, and does not seem to contain a password.
    """
    operator = next(
        (token["operator"] for token in _TOKEN.finditer(command.lstrip()) if token["operator"]), ""
    )
    if not operator:
        return ""
    script = _TOKEN.sub(lambda token: r"\&" if token["in_url"] else token[0], command).strip()
    is_displayable = is_public and command.isprintable() and command == redact_passwords(command, ())
    return (
        f"{operator} is passed to the program as text, because no shell interprets it; "
        f"for a shell, write: {prefix}sh -c {_quote_script(script if is_displayable else 'YOUR COMMAND')}"
    )


def find_shell_operator_warning_in_words(words: Sequence[str], prefix: str = "") -> str:
    """Like `find_shell_operator_warning`, for a command that the user's shell has already split.

    Its quotes are gone, so only a word that is nothing but an operator or a redirection counts.
    """
    literal = {";"} if "find" in words else set()  # ends `find -exec`
    quoted = (
        word if _OPERATOR_WORD.fullmatch(word) and word not in literal else shlex.quote(word)
        for word in words
    )
    return find_shell_operator_warning(" ".join(quoted), prefix, is_public=True)


def _quote_script(script: str) -> str:
    """Quote `script` as one word, in double quotes if that avoids escaping its single quotes."""
    if "'" in script and _SPECIAL_IN_DOUBLE_QUOTES.isdisjoint(script):
        return f'"{script}"'
    return shlex.quote(script)
