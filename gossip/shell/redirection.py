"""TODO: split from gossip/shell/output.py."""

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

from gossip.commands.registry import LOOK, command_in_line, strip_comment

_REDIRECTION = re.compile(r"""((?:[^|>"']|"[^"]*"|'[^']*')+)(\||>>|>)\s*(\S.*)""")
# Beside the commands that only show something; a question may have a text, which comes last.
_ALSO_REDIRECTABLE = re.compile(r"(help|set)(\s+\S+)?|ask\s+[^\s-]\S*(\s+--\S+(\s+[^\s-]\S*)?)*")


class RedirectedLine(NamedTuple):
    """A line: its command, and where the result goes by `|`, `>` or `>>`, or nothing."""

    command: str
    operator: str = ""
    target: str = ""


def parse_redirection(line: str) -> RedirectedLine:
    """Split a line at `|` or `>` outside of quotes; in a text for others or a setting, they are text."""
    found = _REDIRECTION.fullmatch(strip_comment(line))
    if found is None:
        return RedirectedLine(line)
    is_list = command_in_line(found[1]).group == LOOK or _ALSO_REDIRECTABLE.fullmatch(found[1].strip())
    return RedirectedLine(*found.groups()) if is_list else RedirectedLine(line)


def redirect_output(lines: Sequence[str], to: RedirectedLine) -> str:
    """Send lines to a program or a file, and return what went wrong, or nothing."""
    text = "".join(f"{line}\n" for line in lines)
    if to.operator == "|":
        with cooked_mode(sys.stdin.fileno()):
            ended = subprocess.run(["sh", "-c", to.target], input=text.encode(), check=False)
        return f"{to.target} ended with status {ended.returncode}" if ended.returncode > 1 else ""
    try:
        (path,) = shlex.split(to.target)
    except ValueError:
        return f"expected one file after {to.operator}, got {to.target}"
    try:
        with open(os.path.expanduser(path), "a" if to.operator == ">>" else "w", encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        return f"{path}: can't be written ({error.strerror})"
    return ""


def pager_command() -> str:
    """Return the user's pager, or nothing.

    `less` leaves its text on the screen, as git has it. It neither runs programs nor writes files, because it
    may get a command that was typed before it opened.
    """
    chosen = os.environ.get("PAGER", "less")
    if not chosen or not shutil.which(shlex.split(chosen)[0]):
        return ""
    return f"LESSSECURE=1 LESS=${{LESS-FRX}} {chosen}"
