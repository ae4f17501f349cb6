"""The shell backend for a node in this process, and the buffers that feed lines to the prompt.

`RemoteShell` in `remote.py` offers the same methods for a node in another process.
"""

from collections.abc import Callable, Sequence
from time import time

from gevent.queue import Full, Queue

from gossip.common.util.slices import enable_time_slicing
from gossip.core.events import Event
from gossip.server.api import NodeApi
from gossip.server.commands import as_text, overview
from gossip.server.commands.arguments import parse_address_argument
from gossip.server.commands.audit import identify_own_user, run_audited
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.overview import NodeOverview
from gossip.server.commands.registry import CommandResult
from gossip.server.commands.status import is_ready
from gossip.server.commands.trace import format_traced_event

_LINES_MAX = 500  # queued lines; further ones are dropped and counted


class LineQueue:
    """A bounded queue between a producer that must not block and a terminal that may stall."""

    def __init__(self) -> None:
        self._lost = 0
        self._queue: Queue[str | None] = Queue(_LINES_MAX)

    def put(self, line: str | None) -> None:
        """Queue a line without blocking, or count it as lost if the queue is full. None ends `consume`."""
        if line is None and self._queue.full():
            self._queue.get_nowait()
        try:
            self._queue.put_nowait(line)
        except Full:
            self._lost += 1

    def consume(self, show: Callable[[str], None]) -> None:
        """Pass each line to `show` until None is queued. Report lost lines when the queue runs empty."""
        for line in iter(self._queue.get, None):
            show(line)
            if self._lost and self._queue.empty():
                lost = self._lost
                self._lost = 0
                show(f"({lost} lines dropped)")


class LocalShell:
    """The backend of a node's own shell. The node stops when the shell ends.

    KeyboardInterrupt ends `run` and `trace`.
    """

    is_local = True

    def __init__(self, node: NodeApi) -> None:
        self._node = node

    def run(self, line: str, show: Callable[[str], None] | None = None) -> CommandResult:
        """Run a command and return its result.

        `show` receives the lines that a live command outputs before it ends. Without `show`, they are part of
        the result.
        """
        enable_time_slicing()
        return run_audited(self._node, line, identify_own_user("shell"), show)

    def trace(self, address: str, show: Callable[[str], None], *, json: bool = False) -> None:
        """Pass each event about `address` to `show` until interrupted. A bad address raises UsageError."""
        own = self._node.status().own.address
        traced_address = parse_address_argument(address)
        lines = LineQueue()

        def on_event(event: Event) -> None:
            line = format_traced_event(event, time(), traced_address, own, json=json)
            if line is not None:
                lines.put(line)

        unwatch = self._node.watch(on_event)
        try:
            lines.consume(show)
        finally:
            unwatch()

    def complete(self, text: str) -> Sequence[Suggestion]:
        """Return the completions for the last word of `text`."""
        return complete_line(self._node, text)

    preview = complete  # only an attached shell treats the two differently

    def is_connected(self) -> bool:
        return True

    def name(self) -> str:
        """Return the node's escaped name, or its address if it has none."""
        return overview.local_display_name(self._node)

    def toolbar(self) -> str:
        """Return the status line under the prompt. Never blocks."""
        return as_text.format_toolbar(self._node.status(), is_ready=is_ready(self._node))

    def fetch_overview(self) -> NodeOverview | None:
        """Return the node's overview. Only `RemoteShell` ever returns None."""
        enable_time_slicing()
        return overview.build_overview(self._node)

    def leave(self) -> None:
        """Begin a graceful stop of the node, because its shell is ending."""
        self.run("quit")


class PromptLogSink:
    """A log sink that prints above the prompt, for a log that would go to the prompt's terminal."""

    def __init__(self) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self._buffered: list[str] = []
        self._notify: Callable[[str], None] = self._buffered.append  # until there is a prompt

    def write(self, line: bytes) -> None:
        """Show a log line, or buffer it until `attach` is called."""
        self._notify(as_text.StyledLine(line.decode().rstrip("\n"), as_text.DATA))

    def attach(self, notify: Callable[[str], None]) -> None:
        """Pass the buffered lines, and all later ones, to `notify`."""
        self._notify = notify
        for text in self._buffered:
            notify(text)
