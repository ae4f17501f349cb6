"""A progress bar on standard error, for long-running commands such as `load` and `sim`."""

import os
import sys
from collections.abc import Callable
from contextlib import suppress

from gossip.common.util.terminal import make_encodable

_BAR_WIDTH = 30
_BAR_WIDTH_MIN = 5
_DEFAULT_COLUMNS = 80
_CLEAR_LINE = "\r\x1b[K"


class ProgressLine:
    """A status line on standard error that is redrawn in place. It is silent unless that is a terminal."""

    def __init__(self) -> None:
        self.is_terminal = sys.stderr.isatty()
        self._current_text = ""

    @property
    def columns(self) -> int:
        """The room for text. A line that reached the last column could wrap, and then not be redrawn."""
        width = 0
        with suppress(OSError):
            width = os.get_terminal_size(sys.stderr.fileno()).columns
        return (width or _DEFAULT_COLUMNS) - 1

    def draw(self, text: str) -> None:
        """Replace the line by `text`, cut to fit. An empty text clears the line."""
        if self.is_terminal and text != self._current_text:
            self._current_text = text
            with suppress(OSError):  # the terminal has gone, but the results may go to a file
                sys.stderr.write(_CLEAR_LINE + make_encodable(text, sys.stderr.encoding)[: self.columns])
                sys.stderr.flush()


def format_progress_bar(share: float, text: str, room: int = _BAR_WIDTH) -> str:
    """Return a bar of at most `room` columns, filled to `share` (0 to 1), the percentage and `text`."""
    share = min(1.0, share)
    if room < _BAR_WIDTH_MIN:
        return f"{share:.0%}  {text}"
    width = min(room, _BAR_WIDTH)
    full = int(width * share)
    return f"{'█' * full}{'░' * (width - full)} {share:4.0%}  {text}"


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
