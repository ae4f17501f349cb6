"""How the laboratory shows what it finds: a bar while it measures, and a table in a page of the manual."""

from __future__ import annotations

import sys
from collections.abc import Callable

from gossip.util.terminal import make_encodable

_BAR_WIDTH = 30
_CLEAR_LINE = "\r\x1b[K"


class ProgressLine:
    """One line on standard error, if that is a terminal; drawing it again replaces it."""

    def __init__(self) -> None:
        self.is_terminal = sys.stderr.isatty()
        self._current_text = ""

    def draw(self, text: str) -> None:
        """Show this text. An empty one clears the line."""
        if self.is_terminal and text != self._current_text:
            self._current_text = text
            sys.stderr.write(_CLEAR_LINE + make_encodable(text, sys.stderr.encoding))
            sys.stderr.flush()


def format_progress_bar(share: float, text: str) -> str:
    share = min(1.0, share)
    full = int(_BAR_WIDTH * share)
    return f"{'█' * full}{'░' * (_BAR_WIDTH - full)} {share:4.0%}  {text}"


def make_progress_callback(runs: int) -> Callable[[int, float], None]:
    """Return a function that draws how many runs are done, and how far the next one is."""
    line = ProgressLine()

    def paint(done: int, share: float) -> None:
        line.draw(
            ""
            if done == runs
            else format_progress_bar((done + min(1.0, share)) / runs, f"run {done + 1} of {runs}")
        )

    return paint
