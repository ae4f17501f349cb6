"""What a prompt gets its results, news and log lines from, and the shell without a terminal.

`LocalShell` is the shell of a node in this process; `RemoteShell` in `control/remote_shell.py` is that of
another process.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from time import time

from gevent.queue import Full, Queue

from gossip.api import NodeApi
from gossip.commands import as_text, overview
from gossip.commands.arguments import parse_address_argument
from gossip.commands.completion import Suggestion
from gossip.commands.line_completion import complete_line
from gossip.commands.overview import NodeOverview
from gossip.commands.registry import CommandResult, run_command
from gossip.commands.trace import format_traced_event
from gossip.core.events import Event
from gossip.util.slices import enable_time_slicing

_LINES_MAX = 500  # that wait to be shown; more are dropped and counted


class LineQueue:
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

    def consume(self, show: Callable[[str], None]) -> None:
        for line in iter(self._queue.get, None):
            show(line)
            if self._lost and self._queue.empty():
                lost, self._lost = self._lost, 0
                show(f"({lost} lines left out)")


class LocalShell:
    """The shell of a node in this process; the node stops when the shell ends.

    KeyboardInterrupt ends `run` and `trace`.
    """

    is_local = True

    def __init__(self, console: NodeApi) -> None:
        self._console = console

    def run(self, line: str, show: Callable[[str], None] | None = None) -> CommandResult:
        """Run a command and wait for its result.

        `show` gets the lines that a command has before it ends; without it, they are part of the Result.
        """
        enable_time_slicing()
        return run_command(self._console, line, show)

    def trace(self, about: str, show: Callable[[str], None], *, json: bool = False) -> None:
        own, found, lines = self._console.status().own.address, parse_address_argument(about), LineQueue()

        def take(event: Event) -> None:
            line = format_traced_event(event, time(), found, own, json=json)
            if line is not None:
                lines.put(line)

        unwatch = self._console.watch(take)
        try:
            lines.consume(show)
        finally:
            unwatch()

    def complete(self, text: str) -> Sequence[Suggestion]:
        return complete_line(self._console, text)

    def name(self) -> str:  # what people call the node, or else its address
        return overview.local_display_name(self._console)

    def toolbar(self) -> str:  # never waits
        return as_text.format_toolbar(self._console.status())

    def fetch_overview(self) -> NodeOverview | None:  # None if the node doesn't answer within seconds
        enable_time_slicing()
        return overview.build_overview(self._console)

    def leave(self) -> None:  # stops the node, or only the connection to it
        self._console.stop()


class PromptLogSink:
    """A sink that shows the lines of the log above the prompt, if the log goes to the prompt's terminal."""

    def __init__(self) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self._buffered: list[str] = []
        self._notify: Callable[[str], None] = self._buffered.append  # until there is a prompt

    def write(self, line: bytes) -> None:
        """Show a line, or keep it until there is a prompt."""
        self._notify(as_text.StyledLine(line.decode("ascii").rstrip("\n"), as_text.DATA))

    def attach(self, tell: Callable[[str], None]) -> None:
        """Show the lines kept so far, and all later ones, by calling `tell`."""
        self._notify = tell
        for text in self._buffered:
            tell(text)
