"""The notices that wait to be printed above the prompt, each with its time."""

import io
import os
import time
from collections import deque
from collections.abc import Callable

from gossip.server.commands.as_text import DATA, StyledLine, line_kind

_LINES_MAX = 500  # older ones are dropped and counted
_UNFINISHED_MAX_CHARS = 4096


def add_timestamp(line: str, at: float | None = None) -> str:
    """Prefix a notice with the local time of `at`, or of now. Log lines have their own and are unchanged."""
    if line_kind(line) == DATA:
        return line
    return StyledLine(f"{time.strftime('%H:%M:%S', time.localtime(at))} {line}", line_kind(line))


class NoticeQueue:
    """A bounded queue of notices that drops the oldest, and inserts the date when the day changes."""

    def __init__(self) -> None:
        self._lines: deque[str] = deque(maxlen=_LINES_MAX)
        self._lost = 0
        self._day = time.strftime("%F")

    def __len__(self) -> int:
        return len(self._lines)

    def add(self, line: str, at: float | None = None) -> None:
        """Queue a notice that happened at the Unix time `at`, or now. Never blocks."""
        day = time.strftime("%F", time.localtime(at))
        if day != self._day:
            self._day = day
            self._add(f"{day}:")
        self._add(add_timestamp(line, at))

    def drain(self) -> list[str]:
        """Remove and return all queued lines, preceded by a count of any that were dropped."""
        lines = [f"({self._lost} notices dropped)"] if self._lost else []
        lines += self._lines
        self._lines.clear()
        self._lost = 0
        return lines

    def _add(self, line: str) -> None:
        self._lost += len(self._lines) == _LINES_MAX
        self._lines.append(line)


class NoticeStream(io.TextIOBase):
    """Replaces `sys.stdout` and `sys.stderr` under the prompt, and passes each line to `notify`.

    A stray warning or traceback then neither tears the prompt nor waits for the terminal. `fd` is the
    descriptor of the terminal.
    """

    encoding = "utf-8"

    def __init__(self, notify: Callable[[str], None], fd: int) -> None:
        self._fd = fd
        self._notify = notify
        self._unfinished = ""

    def fileno(self) -> int:
        return self._fd

    def isatty(self) -> bool:
        return os.isatty(self._fd)

    def write(self, text: str, /) -> int:
        """Queue each complete line as a notice. Never blocks."""
        *lines, self._unfinished = (self._unfinished + text).split("\n")
        if len(self._unfinished) > _UNFINISHED_MAX_CHARS:
            lines.append(self._unfinished)
            self._unfinished = ""
        for line in lines:
            self._notify(StyledLine(line, DATA))
        return len(text)
