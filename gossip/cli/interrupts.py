"""Ctrl-C and SIGTERM during start-up, before the node has installed its handlers."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def defer_interrupt() -> Iterator[None]:
    """Block SIGINT in this thread; a signal that arrives meanwhile is handled when the block ends.

    msgspec can crash if its import is interrupted.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def accept_sigterm() -> None:
    """Let SIGTERM end a starting node, including one that arrived while the node restarted at a new address.

    A container's first process needs a handler, because the kernel gives PID 1 no default action.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(128 + signal.SIGTERM))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
