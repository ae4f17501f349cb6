"""Split the commands that gossipd runs without a shell, and refuse those that were written for one.

In `a && b`, the program `a` would receive `&&` and `b` as arguments, and may succeed although `b` never runs.
The same characters are often meant as text, though: in a URL, in a pattern, or for a shell that the command
starts itself. Such commands work as they are, and are accepted.
"""

import re
import shlex
from collections.abc import Sequence
from os.path import basename
from typing import Final

from gossip.common.util.password_redaction import redact_passwords

_QUOTED: Final = r"""'[^']*'|"(?:\\.|[^"\\])*"|\\."""
_WORD: Final = re.compile(rf"(?:{_QUOTED}|[^ \t\r\n])+", re.DOTALL)
_QUOTED_PART: Final = re.compile(_QUOTED, re.DOTALL)
# A variable, but not the `$` in `pa$word`.
_VARIABLE: Final = r"\$(?=\{[A-Za-z_]|GOSSIPD_|SERF_)|(?:^|(?<=[=:/@])|(?<=^-\w))\$(?=[A-Za-z_])"
_OPERATOR: Final = re.compile(rf"\|\|?|&&?|;|[<>]{{1,2}}|\$\(|`|{_VARIABLE}")
# `a=1&b=2`, `host=db;port=1`, `/page?a&b` and `http://host/$metadata`.
_TEXT_IN_WORD: Final = r"(?<=[^&;])[&;](?=[\w.$%\[\]-]+=)"
_TEXT_IN_URL: Final = r"(?<!&)&(?=\w)|(?<=\w/)\$(?=[a-z])"
# Double quotes keep operators from a shell, but not these. Any other `$` may be text, as awk's `$NF` is.
_EXPANSION_IN_QUOTES: Final = re.compile(
    r'"(?:\$(?:\(|\{[A-Za-z_]|(?!N[FR]\b|ARGV|ENV\b)[A-Z_]{2})'
    r'|(?:\\.|[^"\\])*?(?:\$(?:\{[A-Z]|GOSSIPD_|SERF_)|[ =:/@]\$(?!N[FR]\b|ARGV|ENV\b)[A-Z_]{2}))'
)
_HOME_IN_PROGRAM: Final = re.compile(r'^"?\$(?:HOME|\{HOME\})(?=/)')  # `expand_path` expands it
_SHELL: Final = re.compile(r"(?:a|ba|da|k|z)?sh|su|runuser|flock|ssh|check_by_ssh")
_ALTERNATIVES: Final = re.compile(r"[^|&;<>`]+(?:\|[^|&;<>`]+)+")
_FILTERS: Final = (
    "grep",
    "egrep",
    "wc",
    "head",
    "tail",
    "awk",
    "sed",
    "cut",
    "tr",
    "sort",
    "uniq",
    "xargs",
    "jq",
)
_PATTERN_TOOLS: Final = ("grep", "egrep", "pgrep", "pkill")
# Other programs, such as find and rsync, may expand `~` and `*` themselves, or take them as a pattern.
_FILE_TOOLS: Final = ("test", "[", "ls", "cat", "grep", "stat", "df", "du", "rm", "cp", "mv", "touch")
_PATH_EXPANSION: Final = re.compile(r"~(?=/)|/.*?(?<!\.)(\*)")
_PROGRAM: Final = re.compile(r"[A-Za-z_./~][\w./-]*")
_OPERATOR_WORD: Final = re.compile(r"\|\|?|&&?|;|[\d&]?[<>]{1,2}(?:&\d|/[\w./-]+)?")
_SPECIAL_IN_DOUBLE_QUOTES: Final = frozenset('"$`\\!')


def split_command(command: str, *, is_public: bool = False) -> list[str]:
    """Split a command with a shell's quoting. Raises ValueError for an open quote or other shell syntax.

    The error repeats the command only if it `is_public`, as an argument of this process is, and does not seem
    to contain a password. An error about a setting reaches the log and `status`.
    """
    command = _QUOTED_PART.sub(lambda part: "" if part[0] == "\\\n" else part[0], command)
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise ValueError(f"{error} in the program's arguments".lower()) from None
    if syntax := _find_shell_syntax(command):
        script = "YOUR COMMAND"
        if is_public and command.isprintable() and command == redact_passwords(command, ()):
            script = _WORD.sub(lambda word: _mask_text(word[0], r"\\\g<0>"), command).strip()
        raise ValueError(
            f"{syntax} needs a shell, but the command runs without one; "
            f"put it in single quotes if it is text, or write the command as: sh -c {_quote_script(script)}"
        )
    return words


def check_split_command(words: Sequence[str]) -> None:
    """Raise ValueError as `split_command` does, for a command that the user's shell has already split.

    Its quotes are gone, so only a word that is nothing but an operator or a redirection counts.
    """
    quoted = (word if _OPERATOR_WORD.fullmatch(word) else shlex.quote(word) for word in words)
    split_command(" ".join(quoted), is_public=True)


def _find_shell_syntax(command: str) -> str:
    """Return the first thing in `command` that is meant for a shell but will not reach one, or ""."""
    words = _WORD.findall(_HOME_IN_PROGRAM.sub(lambda home: home[0].replace("$", ""), command.lstrip()))
    for index, word in enumerate(words):
        syntax = _find_syntax_in_word(word, words[:index])
        if syntax and not _is_argument(word, words[:index], words[index + 1 :]):
            return syntax
    return "a second line" if _has_second_command(command) else ""


def _is_argument(word: str, before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether the place of a word shows that a program is meant to receive it as it is."""
    operands = [basename(each) for each in before if not each.startswith("-")]
    if not operands:
        return False
    if "ssh" in operands[:-1] and operands[0] in ("ssh", "sshpass", "sudo", "timeout", "env"):
        return True  # the remote shell interprets all of it
    if not after and re.fullmatch(r"-\w*c", before[-1]) and any(map(_SHELL.fullmatch, operands)):
        return True
    ended = sum(map(before.count, (";", r"\;", "';'", "+")))
    if word == ";" and before.count("-exec") + before.count("-execdir") > ended:
        return True  # for find
    if word in ("|", ";", "&"):  # as in `cut -d ; -f 1`: no command begins with a dash
        return bool(after) and after[0].startswith("-")
    if basename(word.rpartition("|")[2]) in _FILTERS:  # as in `pgrep nginx|wc -l`
        return False
    return operands[-1] in _PATTERN_TOOLS and bool(_ALTERNATIVES.fullmatch(word))


def _find_syntax_in_word(word: str, before: Sequence[str]) -> str:
    """Return the first operator or expansion in a word that still has its quotes, or ""."""
    unquoted = _QUOTED_PART.sub("''", _mask_text(word, "_"))
    if operator := _OPERATOR.search(unquoted):
        return operator[0]
    has_shell = any(_SHELL.fullmatch(basename(each)) for each in before)
    if has_shell and any(re.fullmatch(r"-\w*[cC]|--command.*", each) for each in (*before, word)):
        return ""
    if any(map(_EXPANSION_IN_QUOTES.match, _QUOTED_PART.findall(word))):
        return "$"
    if before and basename(before[0]) in _FILE_TOOLS and (path := _PATH_EXPANSION.match(unquoted)):
        return path[1] or "~"
    return ""


def _mask_text(word: str, replacement: str) -> str:
    """Replace the operators in a word that are part of a URL or of a list of options."""
    text = f"{_TEXT_IN_WORD}|{_TEXT_IN_URL}" if "://" in word else _TEXT_IN_WORD
    return re.sub(
        f"{_QUOTED}|(?P<text>{text})",
        lambda part: part.expand(replacement) if part["text"] else part[0],
        word,
    )


def _has_second_command(command: str) -> bool:
    """Return whether a later line begins with a program. An indented line continues the one before."""
    lines = [line for line in _QUOTED_PART.sub("''", command).split("\n") if line.strip()]
    indents = [len(line) - len(line.lstrip()) for line in lines]
    return any(
        indent <= indents[0] and _PROGRAM.fullmatch(line.split()[0])
        for line, indent in zip(lines[1:], indents[1:], strict=True)
    )


def _quote_script(script: str) -> str:
    """Quote `script` as one word, in double quotes if that avoids escaping its single quotes."""
    if "'" in script and _SPECIAL_IN_DOUBLE_QUOTES.isdisjoint(script):
        return f'"{script}"'
    return shlex.quote(script)
