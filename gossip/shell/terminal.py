"""The user's terminal: reads its keys, keeps it from showing them twice, and leaves it for a while."""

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

_LOCAL_MODES, _CONTROL_KEYS = 3, 6  # indices in the result of tcgetattr
_LINE_MAX_BYTES = 65_536
_LOW_ROWS = 2  # of the prompt and the line under it
_LINE_ENDS = ("\r", "\n", "\x04")  # Ctrl-D leaves the shell


def _bytes_available(source: int) -> int:
    """Return how many bytes can be read at once; none if the terminal is gone."""
    try:
        return int(struct.unpack("i", fcntl.ioctl(source, termios.FIONREAD, bytes(4)))[0])
    except OSError:
        return 0


class _LineReader(PosixStdinReader):
    """Reads to the end of a line at most: what was typed after the last one is for the login shell."""

    def read(self, count: int = 1024) -> str:
        text = ""
        for _ in range(min(max(_bytes_available(self.stdin_fd), 1), count)):
            text += super().read(1)
            if text.endswith(_LINE_ENDS):
                break
        return text


class _RawInput(Vt100Input):
    """A terminal that stays raw while news is printed.

    prompt_toolkit would switch the echo on meanwhile, and the terminal would show typed keys amid the news.
    """

    def __init__(self, stdin: TextIO) -> None:
        super().__init__(stdin)
        self.stdin_reader = _LineReader(self.fileno(), encoding=stdin.encoding)

    def cooked_mode(self) -> AbstractContextManager[None]:
        return nullcontext()


def open_keyboard() -> Input:
    made = create_input()
    return _RawInput(made.stdin) if type(made) is Vt100Input else made


def consume_interrupt(keyboard: Input) -> bool:
    """Tell whether the user pressed Ctrl-C while no prompt was open; if so, drop all keys before it.

    The next prompt gets the other keys. It would run pasted lines before it came to the Ctrl-C.
    """
    if is_dumb_terminal():
        return False  # the terminal keeps the lines
    keys = [*get_typeahead(keyboard), *keyboard.read_keys()]
    while isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()):
        keys += keyboard.read_keys()
    at = max((number for number, key in enumerate(keys, 1) if key.key == Keys.ControlC), default=0)
    store_typeahead(keyboard, keys[at:])
    return at > 0


def has_typeahead(keyboard: Input) -> bool:
    """Tell whether more was typed or pasted than the last line, which another program mustn't get."""
    keys = get_typeahead(keyboard)
    store_typeahead(keyboard, keys)
    return bool(keys) or (isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()) > 0)


def suspend() -> None:
    """Stop this process and all of its job, until the login shell continues them."""
    with cooked_mode(sys.stdin.fileno()):
        os.kill(0, signal.SIGTSTP)


async def read_plain_line() -> str:
    """Wait for a line where nothing can be drawn again: the terminal edits and echoes it, or Emacs does.

    Raise EOFError if there will be none.
    """
    source, loop = sys.stdin.fileno(), asyncio.get_running_loop()
    has_come = asyncio.Event()
    loop.add_reader(source, has_come.set)
    try:
        await has_come.wait()
    finally:
        loop.remove_reader(source)
    line = os.read(source, _LINE_MAX_BYTES)
    if not line:
        raise EOFError
    return line.decode("utf-8", "surrogateescape").rstrip("\n")


def is_echoing() -> bool:
    """Tell whether the terminal may show half a line, which news would tear; Emacs keeps it."""
    return bool(termios.tcgetattr(sys.stdin)[_LOCAL_MODES] & termios.ECHO)


@contextmanager
def no_echo(*, may_suspend: bool) -> Iterator[None]:
    """Don't let the terminal echo keys while no prompt is open, because the next prompt shows them.

    Unless the process `may_suspend`, Ctrl-Z does nothing meanwhile.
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

    def go_on(*_: object) -> None:
        """Set the modes again after `fg`, which leaves those of the login shell."""
        with suppress(OSError, termios.error):
            is_front = os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
            if is_front and termios.tcgetattr(sys.stdin)[_LOCAL_MODES] & termios.ICANON:
                termios.tcsetattr(sys.stdin, termios.TCSANOW, modes)

    continued = signal.signal(signal.SIGCONT, go_on)
    try:
        termios.tcsetattr(sys.stdin, termios.TCSANOW, modes)
        yield
    finally:
        signal.signal(signal.SIGCONT, continued)
        with suppress(termios.error):  # the terminal is gone
            termios.tcsetattr(sys.stdin, termios.TCSANOW, before)


def keep_toolbar_visible(session: PromptSession[str]) -> None:
    """Show the line under the prompt at once if that was at the bottom of the screen, where it mostly is."""
    renderer, was_low = session.app.renderer, False
    report = renderer.report_absolute_cursor_row

    def note() -> None:
        nonlocal was_low
        if renderer.height_is_known:
            was_low = renderer.output.get_size().rows - renderer.rows_above_layout <= _LOW_ROWS

    def note_answer(row: int) -> None:
        report(row)
        note()  # news that has waited for this answer is printed before the prompt is drawn again

    session.app.after_render += lambda _: note()
    renderer.report_absolute_cursor_row = note_answer  # type: ignore[method-assign]
    shown = ~is_done & Condition(lambda: was_low or renderer.height_is_known)
    for container in session.layout.walk():
        if isinstance(container, ConditionalContainer) and isinstance(container.content, Window):
            is_toolbar = container.content.style == "class:bottom-toolbar"
            container.filter = shown if is_toolbar else container.filter
