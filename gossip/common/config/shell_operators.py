"""Split the commands that gossipd runs without a shell, and refuse those that were written for one.

In `a && b`, the program `a` would receive `&&` and `b` as arguments, and may succeed although `b` never runs.
Inside a word, the same characters are often text, as in a URL or a password, so they only get a hint.
A `;` at the end of a command separates nothing, and `find -exec` needs it.
"""

import re
import shlex
from collections.abc import Sequence
from typing import Final

from gossip.common.util.password_redaction import redact_passwords

_QUOTED: Final = r"""(?s:'[^']*'|"(?:\\.|[^"\\])*"|\\.)"""
_IN_DOUBLE_QUOTES: Final = r'(?s)(\$[\w{(]|["`])|\\?.'  # group 1 keeps its meaning
_HOME_IN_PROGRAM: Final = r'^\s*("?)\$(?:HOME|\{HOME\})(?=/)'  # `expand_path` expands it
# The next two patterns apply to the result of `_mask_quoted`.
_REFUSED: Final = r'(?a)(?<!\S)(?:[|&]+|;(?=\S)|\d*[<>]+|\$(?=[{A-Za-z_])|"?(?:\$\(|`))|;(?=\s)'
_HINTED: Final = (
    r"[|&;<>`*(]|\$(?=[\w{(?$@])|(?<=\s)[~#]"
    r"|\s/[^\s=]*[?[{](?!\S*=)"  # a wildcard in a path, but not the query in `/health?full=1`
    r"|\n(?=\s*[^\s-])"  # a further line, unless it begins with an option
)
_OPERATOR_WORD: Final = re.compile(r"\|\|?|&&?|;|[\d&]?[<>]{1,2}(?:&\d|/[\w./-]+)?")
_TEXT_IN_WORD: Final = rf"({_QUOTED})|(?<=[^\s&<>])[&;](?=[^\s&>])"
_NEEDS_SHELL: Final = "needs a shell, but the command runs without one"
_ADVICE: Final = "put it in single quotes if it is text, or write the command as: sh -c"


def split_command(command: str, *, is_public: bool = False) -> list[str]:
    """Split a command with a shell's quoting. Raises ValueError for an open quote or clear shell syntax.

    The error repeats the command only if it `is_public`, as an argument of this process is. An error about
    a setting reaches the log and `status`.
    """
    command = _join_lines(command)
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ValueError(f"{error} in the program's arguments".lower()) from None
    if found := re.search(_REFUSED, _mask_quoted(command)):
        syntax = found[0].lstrip('"')
        script = _quote_script(command if is_public else "")
        raise ValueError(f"{syntax} {_NEEDS_SHELL}; {_ADVICE} {script}")
    return words


def find_shell_hint(command: str) -> str:
    """Return a hint if an accepted command has other shell syntax, or "". The hint quotes no argument."""
    if not (found := re.search(_HINTED, _mask_quoted(_join_lines(command)))):
        return ""
    syntax = found[0][-1].strip() or "a second line"
    return f"{syntax} has no special meaning, because gossipd starts no shell; {_ADVICE} {_quote_script('')}"


def check_split_command(words: Sequence[str]) -> None:
    """Raise ValueError for a whole operator in a command whose quotes the user's shell has removed."""
    if found := next(filter(_OPERATOR_WORD.fullmatch, words[:-1] if words[-1] == ";" else words), ""):
        script = " ".join(word if _OPERATOR_WORD.fullmatch(word) else shlex.quote(word) for word in words)
        advice = "quote it inside the script if it is text, and write the command as: sh -c"
        raise ValueError(f"{found} {_NEEDS_SHELL}; {advice} {_quote_script(script)}")


def _join_lines(command: str) -> str:
    return re.sub(_QUOTED, lambda part: "" if part[0] == "\\\n" else part[0], command)


def _mask_quoted(command: str) -> str:
    """Replace quoted text by dots, except what a shell expands inside double quotes."""
    text = re.sub(_HOME_IN_PROGRAM, r"\1", command).strip()
    text = re.sub(_QUOTED, lambda part: part[0] if part[0].startswith('"') else ".", text)
    return re.sub(_QUOTED, lambda part: re.sub(_IN_DOUBLE_QUOTES, lambda each: each[1] or ".", part[0]), text)


def _quote_script(command: str) -> str:
    """Return `command` as the argument of `sh -c`, or a placeholder if it is empty or may have a password."""
    if not command or not command.isprintable() or command != redact_passwords(command, ()):
        return "'YOUR COMMAND'"
    script = re.sub(_TEXT_IN_WORD, lambda part: part[1] or f"\\{part[0]}", command.strip())  # as a URL's `&`
    if "'" in script and set(script).isdisjoint('"$`\\!'):  # double quotes avoid escaping the single ones
        return f'"{script}"'
    return shlex.quote(script)
