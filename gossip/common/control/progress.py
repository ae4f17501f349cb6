"""A progress note for command-line tools that wait for a node, so that they do not appear to hang."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Timer

from gossip.common.util.terminal import print_note

PROGRESS_DELAY_S = 1.0


@contextmanager
def progress_note(describe: Callable[[], str]) -> Iterator[Callable[[], None]]:
    """Print `describe()` to standard error if the block runs for over a second and that is a terminal.

    The context manager yields a function that cancels the note.
    """
    timer = Timer(PROGRESS_DELAY_S, lambda: print_note(f"{describe()}; press Ctrl-C to stop waiting"))
    timer.daemon = True
    if sys.stderr is not None and sys.stderr.isatty():  # keep the note out of scripts' logs
        timer.start()
    try:
        yield timer.cancel
    finally:
        timer.cancel()
