"""A progress bar on standard error, for long-running commands such as `load` and `sim`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress

from gossip.common.util.terminal import make_encodable

_BAR_WIDTH = 30
_CLEAR_LINE = "\r\x1b[K"


class ProgressLine:
    """A status line on standard error that is redrawn in place. It is silent unless that is a terminal."""

    def __init__(self) -> None:
        self.is_terminal = sys.stderr.isatty()
        self._current_text = ""

    def draw(self, text: str) -> None:
        """Replace the line by `text`. An empty text clears the line."""
        if self.is_terminal and text != self._current_text:
            self._current_text = text
            with suppress(OSError):  # the terminal has gone, but the results may go to a file
                sys.stderr.write(_CLEAR_LINE + make_encodable(text, sys.stderr.encoding))
                sys.stderr.flush()


def format_progress_bar(share: float, text: str) -> str:
    """Return a bar filled to `share` (0 to 1), followed by the percentage and `text`."""
    share = min(1.0, share)
    full = int(_BAR_WIDTH * share)
    return f"{'█' * full}{'░' * (_BAR_WIDTH - full)} {share:4.0%}  {text}"


def make_progress_callback(runs: int) -> Callable[[int, float], None]:
    """Return a callback `(done, share)` that draws the progress of `runs` runs.

    `done` counts finished runs, and `share` (0 to 1) is the progress of the current one. `done == runs`
    clears the line.
    """
    line = ProgressLine()

    def paint(done: int, share: float) -> None:
        line.draw(
            ""
            if done == runs
            else format_progress_bar((done + min(1.0, share)) / runs, f"run {done + 1} of {runs}")
        )

    return paint
