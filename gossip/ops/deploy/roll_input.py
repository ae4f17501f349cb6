"""Notice input that is meant for a roll's command, as in `-- bash <deploy.sh`. The command never gets it.

Forwarding would consume the input. `roll` would then end a `while read host` loop after its first host, or
swallow the rest of a CI script that comes through a pipe. Refusing all input would break those uses too. So
only a file that nobody has read from is refused. Otherwise a host fails if its command tries to read.
"""

from __future__ import annotations

import fcntl
import os
import select
import stat
import termios
import time
from threading import Event
from typing import Final

INPUT_ADVICE: Final = (
    'standard input is not passed to the command; run a local script with -- "$(cat deploy.sh)", '
    "or add </dev/null if the input is not meant for the command"
)
_SLOW_WRITER_S: Final = 20.0
_POLL_INTERVAL_S: Final = 0.1


def is_fresh_file() -> bool:
    """Return whether standard input is a file with data, of which nothing has been read."""
    return _has_data() and stat.S_ISREG(os.fstat(0).st_mode) and os.lseek(0, 0, os.SEEK_CUR) == 0


class StandardInput:
    """Watches standard input without reading it. `is_open` is true if it has data, or may yet get some."""

    def __init__(self) -> None:
        self.is_open = _is_silent_pipe() or _has_data()
        self._deadline = time.monotonic() + _SLOW_WRITER_S

    def wait_for_data(self, stopped: Event) -> bool:
        """Return whether there is data, after allowing for a slow writer, as in `curl URL | gossipd roll`.

        The wait is limited, because CI runners and `ssh HOST gossipd roll` keep a pipe open and never write.
        """
        while _is_silent_pipe() and time.monotonic() < self._deadline and not stopped.is_set():
            stopped.wait(_POLL_INTERVAL_S)
        return _has_data()


def _has_data() -> bool:
    try:
        return not os.isatty(0) and any(fcntl.ioctl(0, termios.FIONREAD, bytes(4)))
    except OSError:  # closed, or /dev/null
        return False


def _is_silent_pipe() -> bool:
    try:
        return not os.isatty(0) and not select.select([0], [], [], 0)[0]
    except OSError:  # closed
        return False
