"""A command in a real terminal: a pty with a terminal emulator."""

import os
import re
import select
import termios
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pyte

from tests.support import launch
from tests.support.processes import DEADLINE_S, ROOT, environment

ROWS, COLUMNS = 200, 160
PROMPT = re.compile(r"(?!search)[\w.:\[\]-]+> ")  # `web-1> `, or the address of a node without a name


class _Screen(pyte.Screen):
    """A screen that replies to cursor position requests, as real terminals do."""

    def __init__(self, answer: Callable[[str], None], rows: int, columns: int) -> None:
        self._rows: dict[int, str] = {}
        super().__init__(columns, rows)
        self.answer = answer

    @property
    def display(self) -> list[str]:
        """Return the rows. Only changed rows are rebuilt, so that a busy host keeps up."""
        for row in self.dirty:
            self._rows[row] = "".join(self.buffer[row][column].data for column in range(self.columns))
        self.dirty.clear()
        return [self._rows[row] for row in range(self.lines)]

    def write_process_input(self, data: str) -> None:
        self.answer(data)


class Terminal:
    """A command running in an emulated terminal, by default tall enough that nothing scrolls away."""

    def __init__(
        self,
        home: Path,
        command: Sequence[str],
        *,
        rows: int = ROWS,
        columns: int = COLUMNS,
        **variables: str,
    ) -> None:
        home.mkdir(parents=True, exist_ok=True)
        self._fd, theirs = os.openpty()
        termios.tcsetwinsize(self._fd, (rows, columns))
        self._device = os.ttyname(theirs)
        self.modes_before = self.modes()
        self.child = launch.start(
            command,
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=environment(home) | variables,
            cwd=ROOT,
            owns_terminal=True,
        )
        os.close(theirs)
        self.seen: list[str] = []  # every distinct line that has been on the screen
        self.raw = b""  # all bytes that the command has written
        self._screen = _Screen(self.type, rows, columns)
        self._stream = pyte.ByteStream(self._screen)

    def modes(self) -> list[Any]:
        """Return the terminal's modes, which outlive the process."""
        return termios.tcgetattr(self._fd)[:4]

    def lines(self) -> list[str]:
        return [line.rstrip() for line in self._screen.display if line.strip()]

    def row(self, number: int) -> str:
        """Return a row of the screen as it is now, the last one for -1."""
        return str(self._screen.display[number]).rstrip()

    def resize(self, rows: int, columns: int) -> None:
        self._screen.resize(rows, columns)
        termios.tcsetwinsize(self._fd, (rows, columns))

    def prompt(self) -> str | None:
        """Return the text typed at the open prompt, or None if the cursor is not at a prompt.

        The prompt hides the cursor while it draws, and one frame may take several reads.
        """
        line = self._screen.display[self._screen.cursor.y]
        found = PROMPT.match(line)
        return line[found.end() :].rstrip() if found and not self._screen.cursor.hidden else None

    def read(self) -> bool:
        """Feed pending output to the screen. Return False once the terminal is closed."""
        if not select.select([self._fd], [], [], 0.05)[0]:
            return True
        try:
            data = os.read(self._fd, 65_536)
        except OSError:  # EIO: every process has closed it
            return False
        self.raw += data
        self._stream.feed(data)
        self.seen += [line for line in self.lines() if line not in self.seen]
        return True

    def wait(self, is_so: Callable[[], bool]) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while not is_so():
            assert time.monotonic() < deadline, "\n".join(self.lines())
            self.read()

    def wait_line(self, pattern: str) -> re.Match[str]:
        """Wait for a line that matches as a whole; one that has since disappeared counts too."""
        self.wait(lambda: any(re.fullmatch(pattern, line) for line in self.seen))
        return next(m for line in self.seen if (m := re.fullmatch(pattern, line)))

    def is_child_in_foreground(self) -> bool:
        """Return whether the command itself, not a job that it started, is in the foreground."""
        return os.tcgetpgrp(self._fd) == self.child.pid

    def type(self, text: str) -> None:
        self.send(text.encode())

    def send(self, data: bytes) -> None:
        os.write(self._fd, data)

    def wait_exit(self) -> int:
        """Return the exit status once the process has ended, less than 0 if a signal ended it."""
        self.wait(lambda: self.child.poll() is not None)
        self.wait(lambda: not self.read())  # drain the remaining output
        return self.child.wait()

    def set_output_stopped(self, is_stopped: bool) -> None:
        """Stop or resume taking output, as Scroll Lock does."""
        fd = os.open(self._device, os.O_RDWR | os.O_NOCTTY)
        termios.tcflow(fd, termios.TCOOFF if is_stopped else termios.TCOON)
        os.close(fd)

    def hold_cursor_reports(self) -> list[str]:
        """Withhold cursor position reports from now on, and return the list that collects them."""
        held: list[str] = []
        self._screen.answer = held.append
        return held

    def hang_up_and_wait(self) -> int:
        """Close the terminal, as the end of its window does, and return how the process ended."""
        self._hang_up()
        return self.child.wait(DEADLINE_S)

    def close(self) -> None:
        """Close the terminal, and end what still runs in it."""
        self._hang_up()
        self.child.kill()
        self.child.wait()

    def _hang_up(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
