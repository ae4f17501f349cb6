"""Decide what SIGHUP means: an operator asks for a reload, or the node's terminal has gone.

The signal is the same, so the terminal's state decides. The two do not change at the same instant: some
terminal emulators send the signal first and close afterwards. A node that outlives its terminal without a
signal, as after `disown`, no longer depends on that terminal.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from math import inf
from time import monotonic

import gevent

_POLL_S = 0.5
_TOGETHER_S = 2.0  # the signal and the loss of the terminal belong together if they are this close


class HangupHandler:
    """Calls `reload` or `stop` for each SIGHUP. `terminal` is the descriptor to watch, if there is one."""

    def __init__(self, terminal: int | None, *, reload: Callable[[], None], stop: Callable[[], None]) -> None:
        self._terminal = terminal
        self._reload = reload
        self._stop = stop
        self._signalled_at = -inf
        self._is_controlling = terminal is not None and _is_controlling_terminal(terminal)
        if terminal is not None:
            gevent.spawn(self._watch_terminal)

    def handle_signal(self) -> None:
        """Stop if the terminal has just gone, and otherwise reload."""
        self._signalled_at = monotonic()
        if self._is_terminal_closed():
            self._stop()
        else:
            self._reload()

    def _watch_terminal(self) -> None:
        """Once the terminal has gone, stop if the signal came first, and forget it if none follows."""
        while not self._is_terminal_closed():
            gevent.sleep(_POLL_S)
        if monotonic() - self._signalled_at < _TOGETHER_S:
            self._stop()
        gevent.sleep(_TOGETHER_S)
        self._terminal = None

    def _is_terminal_closed(self) -> bool:
        """Return whether the terminal was closed, or its session has ended."""
        if self._terminal is None:
            return False
        return not (_is_controlling_terminal if self._is_controlling else os.isatty)(self._terminal)


def _is_controlling_terminal(fd: int) -> bool:
    with suppress(OSError):
        os.tcgetpgrp(fd)
        return True
    return False
