"""The notices that wait to be printed above the prompt, each with its time."""

from __future__ import annotations

import time
from collections import deque

from gossip.commands.as_text import DATA, StyledLine, line_kind

_LINES_MAX = 500  # older ones are dropped and counted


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
