"""Give the terminal to a pager or an editor, so that its job control signals cannot reach the node.

The terminal sends the signals of keys to its whole foreground process group, and editors that read Ctrl-Z
themselves stop their whole group too, some with SIGSTOP. As in a Unix shell, the program therefore gets a
process group of its own. There is no `fg` to return to it, so a job that stops is continued at once.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from subprocess import Popen
from typing import Any

import gevent


@contextmanager
def start_foreground_job(start: Callable[..., Popen[Any]]) -> Iterator[Popen[Any]]:
    """Yield the process that `start` creates, as the terminal's foreground job until the block ends.

    `start` takes further arguments of `Popen`. Without a controlling terminal, the process is an ordinary
    child. Call this in the main thread.
    """
    terminal = sys.stdin.fileno()
    if not _is_in_foreground(terminal):
        yield start()
        return

    def take_terminal() -> None:
        """In the child, before the program can read a key."""
        os.setpgid(0, 0)
        own_terminal = os.open(os.ctermid(), os.O_RDWR)  # standard input may be a pipe by now
        os.tcsetpgrp(own_terminal, os.getpid())
        os.close(own_terminal)
        signal.signal(signal.SIGTTOU, signal.SIG_DFL)

    with ExitStack() as stack:
        # SIGTTOU would stop a background process that takes the terminal, or writes under `stty tostop`.
        stack.callback(signal.signal, signal.SIGTTOU, signal.signal(signal.SIGTTOU, signal.SIG_IGN))
        stack.callback(_take_terminal_back, terminal)
        process = start(preexec_fn=take_terminal)
        stack.enter_context(_continue_when_stopped(process.pid))
        yield process


def _is_in_foreground(terminal: int) -> bool:
    with suppress(OSError):  # it is not the controlling terminal
        return os.tcgetpgrp(terminal) == os.getpgrp()
    return False


def _take_terminal_back(terminal: int) -> None:
    with suppress(OSError):  # the terminal is gone
        os.tcsetpgrp(terminal, os.getpgrp())


@contextmanager
def _continue_when_stopped(leader: int) -> Iterator[None]:
    """For the block, continue the process group of the child `leader` whenever that child stops."""

    def resume() -> None:
        with suppress(OSError):  # the job has ended
            os.killpg(leader, signal.SIGCONT)

    watcher = gevent.get_hub().loop.child(leader, trace=True)
    watcher.start(lambda: resume() if os.WIFSTOPPED(watcher.rstatus) else None)
    resume()  # it may have stopped before the watcher began
    try:
        yield
    finally:
        watcher.stop()
        watcher.close()
