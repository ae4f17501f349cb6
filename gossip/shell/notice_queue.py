"""TODO: split from gossip/shell/output.py."""

from __future__ import annotations

import time
from collections import deque

from gossip.commands.as_text import DATA, StyledLine, line_kind

# The news above the prompt, each line with its time.

_LINES_MAX = 500  # older ones are dropped and counted


def add_timestamp(line: str, at: float | None = None) -> str:
    """Put the time before a line of news, by default the present; a line of the log has its own."""
    if line_kind(line) == DATA:
        return line
    return StyledLine(f"{time.strftime('%H:%M:%S', time.localtime(at))} {line}", line_kind(line))


class NoticeQueue:
    """A bounded queue of lines; one with the date comes before the first line of a day."""

    def __init__(self) -> None:
        self._lines: deque[str] = deque(maxlen=_LINES_MAX)
        self._lost = 0
        self._day = time.strftime("%F")

    def add(self, line: str, at: float | None = None) -> None:
        """Add a line that happened `at` this Unix time, or now; never waits."""
        day = time.strftime("%F", time.localtime(at))
        if day != self._day:
            self._day = day
            self._add(f"{day}:")
        self._add(add_timestamp(line, at))

    def drain(self) -> list[str]:
        lines = [f"({self._lost} lines of news left out)"] if self._lost else []
        lines += self._lines
        self._lines.clear()
        self._lost = 0
        return lines

    def _add(self, line: str) -> None:
        self._lost += len(self._lines) == _LINES_MAX
        self._lines.append(line)
