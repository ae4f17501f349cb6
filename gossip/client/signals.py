"""Run a cleanup before SIGTERM or SIGHUP terminates the program, and then let the signal take effect.

These signals normally end Python without running `atexit`, so a program's nodes would die instead of leaving.
A handler is installed only where the signal still has its default action, so that a program's own signal
handling is never replaced. uvicorn is a special case, because it re-raises the signal after its own shutdown.
"""

import ctypes
import os
import signal
import threading
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from asyncio import Task

_FATAL_SIGNALS = (signal.SIGTERM, signal.SIGHUP)
_shutdown_tasks: set[Task[None]] = set()  # an event loop holds only weak references to its tasks


def run_before_fatal_signal(cleanup: Callable[[], None]) -> None:
    """Arrange for `cleanup` to run before SIGTERM or SIGHUP ends the program.

    Do nothing for a signal that the program handles or ignores itself, or outside the main thread, where
    Python allows no handlers. `cleanup` runs in a signal handler, so it must not take locks.
    """
    if threading.current_thread() is not threading.main_thread():
        return
    for signum in _FATAL_SIGNALS:
        current: Any = signal.getsignal(signum)
        if current == signal.SIG_DFL and not _is_handled_in_c(signum):
            signal.signal(signum, partial(_clean_up_and_exit, cleanup))
        elif getattr(current, "__module__", "") == "uvicorn.server":
            signal.signal(signum, partial(_exit_after_uvicorn, cleanup, current))


def _is_handled_in_c(signum: int) -> bool:
    """Return whether C code, such as uWSGI, handles or ignores a signal, which `getsignal` cannot see."""
    ctypes.pythonapi.PyOS_getsig.restype = ctypes.c_void_p
    return ctypes.pythonapi.PyOS_getsig(signum) is not None


def _clean_up_and_exit(cleanup: Callable[[], None], signum: int, frame: FrameType | None = None) -> None:
    """Run `cleanup`, then terminate the process by the signal's default action. Never returns."""
    signal.signal(signum, signal.SIG_DFL)  # a second signal ends the program at once
    cleanup()
    signal.raise_signal(signum)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signum})
    os._exit(128 + signum)  # PID 1 of a container is not killed by its own signals


def _exit_after_uvicorn(
    cleanup: Callable[[], None],
    uvicorn_handler: Callable[[int, FrameType | None], None],
    signum: int,
    frame: FrameType | None,
) -> None:
    """Pass a signal to uvicorn, and run `cleanup` and exit when the event loop shuts down.

    After serving its last requests, uvicorn removes its handler and raises the signal again, which would
    skip the cleanup. The signal is therefore blocked until the loop cancels its remaining tasks.
    """
    import asyncio  # imported late: it costs 35 ms and 6 MiB

    async def exit_when_cancelled() -> None:
        try:
            await asyncio.Future()
        finally:
            _clean_up_and_exit(cleanup, signum)

    uvicorn_handler(signum, frame)
    if not _shutdown_tasks:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signum})
        _shutdown_tasks.add(asyncio.get_running_loop().create_task(exit_when_cancelled()))


def _reset_after_fork() -> None:
    """Restore the default actions in a forked child, so that a signal ends it even while it runs C code."""
    for signum in _FATAL_SIGNALS:
        handler = signal.getsignal(signum)
        if isinstance(handler, partial) and handler.func is _clean_up_and_exit:
            signal.signal(signum, signal.SIG_DFL)


os.register_at_fork(after_in_child=_reset_after_fork)
