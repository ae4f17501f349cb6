"""Output redirection at the prompt: `members | grep web`, `members > file`, and the pager."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from prompt_toolkit.input.vt100 import cooked_mode

from gossip.commands.registry import READ_ONLY, command_in_line, strip_comment

_REDIRECTION = re.compile(r"""((?:[^|>"']|"[^"]*"|'[^']*')+)(\||>>|>)\s*(\S.*)""")
# Redirectable besides the read-only commands: `help`, `set` without a value, and `ask` without a text.
_ALSO_REDIRECTABLE = re.compile(r"(help|set)(\s+\S+)?|ask\s+[^\s-]\S*(\s+--\S+(\s+[^\s-]\S*)?)*")


class RedirectedLine(NamedTuple):
    """A typed line, split into its command, an operator (`|`, `>`, `>>` or "" for none) and a target."""

    command: str
    operator: str = ""
    target: str = ""


def parse_redirection(line: str) -> RedirectedLine:
    """Split a line at its first unquoted `|`, `>` or `>>`, if its command produces a listing.

    In other commands, such as an event's text or a setting's value, these characters are literal.
    """
    match = _REDIRECTION.fullmatch(strip_comment(line))
    if match is None:
        return RedirectedLine(line)
    is_list = command_in_line(match[1]).group == READ_ONLY or _ALSO_REDIRECTABLE.fullmatch(match[1].strip())
    return RedirectedLine(*match.groups()) if is_list else RedirectedLine(line)


def redirect_output(lines: Sequence[str], redirection: RedirectedLine) -> str:
    """Pipe lines to a shell command or write them to a file. Return an error message, or "" on success.

    A pipe blocks until the command exits. Status 1 is not an error, because `grep` uses it for no match.
    """
    text = "".join(f"{line}\n" for line in lines)
    if redirection.operator == "|":
        with cooked_mode(sys.stdin.fileno()):
            process = subprocess.run(["sh", "-c", redirection.target], input=text.encode(), check=False)
        return (
            f"{redirection.target} exited with status {process.returncode}" if process.returncode > 1 else ""
        )
    try:
        (path,) = shlex.split(redirection.target)
    except ValueError:
        return f"expected one file after {redirection.operator}, got {redirection.target}"
    try:
        with open(
            os.path.expanduser(path), "a" if redirection.operator == ">>" else "w", encoding="utf-8"
        ) as file:
            file.write(text)
    except OSError as error:
        return f"{path}: can't be written ({error.strerror})"
    return ""


def pager_command() -> str:
    """Return the shell command for the user's pager, or "" if PAGER is empty or not installed.

    As with git, `less` leaves its text on the screen. It runs in secure mode, unable to start programs or
    write files, because it may receive keys that were typed before it opened.
    """
    chosen = os.environ.get("PAGER", "less")
    if not chosen or not shutil.which(shlex.split(chosen)[0]):
        return ""
    return f"LESSSECURE=1 LESS=${{LESS-FRX}} {chosen}"
