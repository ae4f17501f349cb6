"""Low-level terminal handling for the prompt: raw input, type-ahead, echo, suspending, and the toolbar.

Much of this adapts prompt_toolkit to a prompt that prints notices while the user types.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
import struct
import sys
import termios
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import TextIO

from prompt_toolkit import PromptSession
from prompt_toolkit.filters import Condition, is_done
from prompt_toolkit.input import Input, create_input
from prompt_toolkit.input.posix_utils import PosixStdinReader
from prompt_toolkit.input.typeahead import get_typeahead, store_typeahead
from prompt_toolkit.input.vt100 import Vt100Input, cooked_mode
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout import ConditionalContainer, Window
from prompt_toolkit.utils import is_dumb_terminal

# Indices in the result of tcgetattr.
_LOCAL_MODES = 3
_CONTROL_KEYS = 6
_LINE_MAX_BYTES = 65_536
_LOW_ROWS = 2  # the prompt and the toolbar
_LINE_ENDS = ("\r", "\n", "\x04")  # Ctrl-D leaves the shell


def _bytes_available(source: int) -> int:
    """Return how many bytes can be read from a descriptor without blocking, or 0 if the terminal is gone."""
    try:
        return int(struct.unpack("i", fcntl.ioctl(source, termios.FIONREAD, bytes(4)))[0])
    except OSError:
        return 0


class _LineReader(PosixStdinReader):
    """A reader that stops at the end of a line, so that input typed after `quit` reaches the login shell."""

    def read(self, count: int = 1024) -> str:
        """Read at most `count` available bytes, one at a time, stopping after Enter or Ctrl-D."""
        text = ""
        for _ in range(min(max(_bytes_available(self.stdin_fd), 1), count)):
            text += super().read(1)
            if text.endswith(_LINE_ENDS):
                break
        return text


class _RawInput(Vt100Input):
    """Terminal input that stays in raw mode while notices are printed.

    prompt_toolkit would turn echo on meanwhile, and keystrokes would appear among the notices.
    """

    def __init__(self, stdin: TextIO) -> None:
        super().__init__(stdin)
        self.stdin_reader = _LineReader(self.fileno(), encoding=stdin.encoding)

    def cooked_mode(self) -> AbstractContextManager[None]:
        return nullcontext()


def open_keyboard() -> Input:
    """Return prompt_toolkit's input for standard input, as a `_RawInput` if it is a VT100 terminal."""
    default = create_input()
    return _RawInput(default.stdin) if type(default) is Vt100Input else default


def consume_interrupt(keyboard: Input) -> bool:
    """Return whether Ctrl-C was typed while no prompt was open, and discard all keys up to the last one.

    Otherwise the next prompt would run pasted lines before it reached the Ctrl-C. Later keys are kept for it.
    """
    if is_dumb_terminal():
        return False  # the terminal driver buffers the lines
    keys = [*get_typeahead(keyboard), *keyboard.read_keys()]
    while isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()):
        keys += keyboard.read_keys()
    at = max((number for number, key in enumerate(keys, 1) if key.key == Keys.ControlC), default=0)
    store_typeahead(keyboard, keys[at:])
    return at > 0


def has_typeahead(keyboard: Input) -> bool:
    """Return whether typed or pasted input is waiting, which a pager must not receive. Consumes nothing."""
    keys = get_typeahead(keyboard)
    store_typeahead(keyboard, keys)
    return bool(keys) or (isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()) > 0)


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

    A dumb terminal keeps its echo. Unless `may_suspend` is set, Ctrl-Z is disabled too. Does nothing if
    standard input is not a terminal.
    """
    try:
        before = termios.tcgetattr(sys.stdin)
    except (termios.error, ValueError):  # not a terminal
        yield
        return
    modes = termios.tcgetattr(sys.stdin)
    if not is_dumb_terminal():
        modes[_LOCAL_MODES] &= ~(termios.ECHO | termios.ICANON)
    if not may_suspend:
        modes[_CONTROL_KEYS][termios.VSUSP] = os.fpathconf(sys.stdin.fileno(), "PC_VDISABLE")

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


def keep_toolbar_visible(session: PromptSession[str]) -> None:
    """Draw the toolbar at once if the prompt was last at the bottom of the screen, as it usually is.

    By default, prompt_toolkit hides the toolbar until the terminal has reported the cursor position, which
    makes it flicker.
    """
    renderer = session.app.renderer
    was_at_bottom = False
    report = renderer.report_absolute_cursor_row

    def remember_position() -> None:
        nonlocal was_at_bottom
        if renderer.height_is_known:
            was_at_bottom = renderer.output.get_size().rows - renderer.rows_above_layout <= _LOW_ROWS

    def on_cursor_report(row: int) -> None:
        report(row)
        remember_position()  # notices that waited for this report are printed before the next render

    session.app.after_render += lambda _: remember_position()
    renderer.report_absolute_cursor_row = on_cursor_report  # type: ignore[method-assign]
    is_visible = ~is_done & Condition(lambda: was_at_bottom or renderer.height_is_known)
    for container in session.layout.walk():
        if isinstance(container, ConditionalContainer) and isinstance(container.content, Window):
            is_toolbar = container.content.style == "class:bottom-toolbar"
            container.filter = is_visible if is_toolbar else container.filter
