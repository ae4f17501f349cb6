"""Terminal modes for the prompt: echo, suspending, and line input on a dumb terminal.

Modes change with TCSANOW only. The other options wait for pending output, which would block the node.
"""

import asyncio
import os
import signal
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from prompt_toolkit.input.vt100 import cooked_mode

from gossip.features.shell.toolkit import is_dumb_terminal

# Indices in the result of tcgetattr.
_LOCAL_MODES = 3
_CONTROL_KEYS = 6
_LINE_MAX_BYTES = 65_536


def suspend() -> None:
    """Suspend this process group, as Ctrl-Z does, with the terminal in cooked mode until it is resumed."""
    with cooked_mode(sys.stdin.fileno()):
        os.kill(0, signal.SIGTSTP)


async def read_plain_line() -> str:
    """Read one line from a dumb terminal, leaving editing and echo to the terminal driver or to Emacs.

    Raise EOFError at end of input.
    """
    source = sys.stdin.fileno()
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(source, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(source)
    line = os.read(source, _LINE_MAX_BYTES)
    if not line:
        raise EOFError
    return line.decode("utf-8", "surrogateescape").rstrip("\n")


def is_echoing() -> bool:
    """Return whether the terminal echoes input, so that a notice could split a half-typed line.

    Emacs turns echo off and keeps the unfinished line itself.
    """
    return bool(termios.tcgetattr(sys.stdin)[_LOCAL_MODES] & termios.ECHO)


@contextmanager
def no_echo(*, may_suspend: bool) -> Iterator[None]:
    """Turn off echo for the block, because the next prompt displays keys that were typed ahead.

    A dumb terminal keeps its echo. Unless `may_suspend` is set, the keys that suspend or quit a process
    are disabled too. Does nothing if standard input is not a terminal.
    """
    try:
        before = termios.tcgetattr(sys.stdin)
    except termios.error, ValueError:  # not a terminal
        yield
        return
    modes = termios.tcgetattr(sys.stdin)
    if not is_dumb_terminal():
        modes[_LOCAL_MODES] &= ~(termios.ECHO | termios.ICANON)
    if not may_suspend:
        for key in (termios.VSUSP, termios.VQUIT):
            modes[_CONTROL_KEYS][key] = os.fpathconf(sys.stdin.fileno(), "PC_VDISABLE")

    def on_continue(*_: object) -> None:
        """Set the modes again after `fg`, which leaves those of the login shell."""
        with suppress(OSError, termios.error):
            is_foreground = os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
            if is_foreground and termios.tcgetattr(sys.stdin)[_LOCAL_MODES] & termios.ICANON:
                termios.tcsetattr(sys.stdin, termios.TCSANOW, modes)

    previous_handler = signal.signal(signal.SIGCONT, on_continue)
    try:
        termios.tcsetattr(sys.stdin, termios.TCSANOW, modes)
        yield
    finally:
        signal.signal(signal.SIGCONT, previous_handler)
        with suppress(termios.error):  # the terminal is gone
            termios.tcsetattr(sys.stdin, termios.TCSANOW, before)
