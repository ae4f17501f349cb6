"""TODO: split from gossip/control/client.py."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Timer

from gossip.util.terminal import print_note

# Says what a program waits for if it takes more than a second. Nobody knows otherwise that it still runs.

PROGRESS_DELAY_S = 1.0


@contextmanager
def progress_note(what: Callable[[], str]) -> Iterator[Callable[[], None]]:
    """Say at a terminal what is going on, unless the block ends soon or calls what it gets."""
    timer = Timer(PROGRESS_DELAY_S, lambda: print_note(f"{what()}; Ctrl-C ends that"))
    timer.daemon = True
    if sys.stderr is not None and sys.stderr.isatty():  # a script has a log, and nobody who waits
        timer.start()
    try:
        yield timer.cancel
    finally:
        timer.cancel()
