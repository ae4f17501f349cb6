"""Join the lines of a command that is continued with a backslash, at the prompt and in scripts.

Only a backslash that stands alone at the end of a line continues it, and not in a comment. Unlike in a Unix
shell, the next line must add something. Otherwise a blank line in pasted text, or a script that was cut off,
would send an event without its `--tag` to every host.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Final

from gossip.core.text import is_encodable
from gossip.server.commands.registry import LINE_MAX, parse_line, strip_comment

NOT_CONTINUED: Final = "the command ends with a backslash, but is not continued on the next line"


class ScriptFault(Enum):
    """Why a command in a script must not run."""

    TOO_LONG = auto()
    NOT_UTF8 = auto()
    NOT_CONTINUED = auto()


def is_continued(text: str) -> bool:
    """Return whether the command `text` continues on the next line."""
    text = text.rstrip()
    return text.split()[-1:] == ["\\"] and parse_line(text, is_unfinished=True).end == len(text)


def strip_backslash(text: str) -> str:
    """Return the start of a command that `is_continued`, for `join_line`."""
    return text.rstrip().removesuffix("\\")


def join_line(start: str, line: str) -> str:
    """Append a line, without its indentation, to the `start` of a command, which is "" for the first line."""
    return start + line.lstrip() if start else line


def is_abandoned(start: str, joined: str) -> bool:
    """Return whether the line that was `joined` to the `start` of a command is blank or only a comment."""
    return bool(start.strip()) and strip_comment(joined) == strip_comment(start)


def read_script(lines: Iterable[bytes | None]) -> Iterator[tuple[int, str | ScriptFault]]:
    """Yield each command as soon as it is complete, after the number of its first line.

    `lines` are those of `split_lines`. A fault in any line of a command replaces the whole command.
    """
    numbered = enumerate(lines, 1)
    for number, first in numbered:
        yield number, _read_command(first, (line for _, line in numbered))


def _read_command(line: bytes | None, following: Iterator[bytes | None]) -> str | ScriptFault:
    start = ""
    while line is not None:
        text = join_line(start, line.decode("utf-8", "surrogateescape"))
        if is_continued(text):
            start = strip_backslash(text)
            if len(start) > LINE_MAX:  # read on, or the remaining lines would run as commands
                start = " " * (LINE_MAX + 1)
            line = next(following, b"")
        elif len(text) > LINE_MAX:
            break
        elif is_abandoned(start, text):
            return ScriptFault.NOT_CONTINUED
        else:
            return text if is_encodable(text) else ScriptFault.NOT_UTF8
    return ScriptFault.TOO_LONG
