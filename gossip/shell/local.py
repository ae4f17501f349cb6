"""What a prompt gets its results, news and log lines from, and the shell without a terminal.

`LocalShell` is the shell of a node in this process; `RemoteShell` in `control/remote_shell.py` is that of
another process.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from time import time

from gevent.queue import Full, Queue

from gossip.api import Console
from gossip.commands import as_text, overview
from gossip.commands.arguments import address
from gossip.commands.completion import Candidate
from gossip.commands.line_completion import candidates
from gossip.commands.overview import Picture
from gossip.commands.registry import Result, run
from gossip.commands.trace import traced
from gossip.core.events import Event
from gossip.util.slices import work_in_slices

_LINES_MAX = 500  # that wait to be shown; more are dropped and counted


class Lines:
    """Lines between a greenlet that mustn't wait and a terminal that may stand still."""

    def __init__(self) -> None:
        self._lost = 0
        self._queue: Queue[str | None] = Queue(_LINES_MAX)

    def put(self, line: str | None) -> None:
        """Add a line, or count it as lost if there is no room. None makes `show` return."""
        if line is None and self._queue.full():
            self._queue.get_nowait()
        try:
            self._queue.put_nowait(line)
        except Full:
            self._lost += 1

    def show(self, show: Callable[[str], None]) -> None:
        for line in iter(self._queue.get, None):
            show(line)
            if self._lost and self._queue.empty():
                lost, self._lost = self._lost, 0
                show(f"({lost} lines left out)")


class LocalShell:
    """The shell of a node in this process; the node stops when the shell ends.

    KeyboardInterrupt ends `run` and `trace`.
    """

    is_own = True

    def __init__(self, console: Console) -> None:
        self._console = console

    def run(self, line: str, show: Callable[[str], None] | None = None) -> Result:
        """Run a command and wait for its result.

        `show` gets the lines that a command has before it ends; without it, they are part of the Result.
        """
        work_in_slices()
        return run(self._console, line, show)

    def trace(self, about: str, show: Callable[[str], None], *, json: bool = False) -> None:
        own, found, lines = self._console.status().own.address, address(about), Lines()

        def take(event: Event) -> None:
            line = traced(event, time(), found, own, json=json)
            if line is not None:
                lines.put(line)

        unwatch = self._console.watch(take)
        try:
            lines.show(show)
        finally:
            unwatch()

    def candidates(self, text: str) -> Sequence[Candidate]:
        return candidates(self._console, text)

    def name(self) -> str:  # what people call the node, or else its address
        return overview.own_title(self._console)

    def toolbar(self) -> str:  # never waits
        return as_text.toolbar(self._console.status())

    def look(self) -> Picture | None:  # None if the node doesn't answer within seconds
        work_in_slices()
        return overview.take(self._console)

    def leave(self) -> None:  # stops the node, or only the connection to it
        self._console.stop()


class AbovePrompt:
    """A sink that shows the lines of the log above the prompt, if the log goes to the prompt's terminal."""

    def __init__(self) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self._early: list[str] = []
        self._tell: Callable[[str], None] = self._early.append  # until there is a prompt

    def write(self, line: bytes) -> None:
        """Show a line, or keep it until there is a prompt."""
        self._tell(as_text.Line(line.decode("ascii").rstrip("\n"), as_text.DATA))

    def show_by(self, tell: Callable[[str], None]) -> None:
        """Show the lines kept so far, and all later ones, by calling `tell`."""
        self._tell = tell
        for text in self._early:
            tell(text)
