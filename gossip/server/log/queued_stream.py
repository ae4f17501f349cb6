"""Standard streams that never block, for what a running node prints besides its log.

A write to a stopped terminal or a full pipe blocks the whole process, and the other members would declare the
node dead. These streams queue each write for a LogWriter's thread instead. A full queue drops writes.
"""

import io
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr
from typing import Any, TextIO

from gossip.server.log.destinations import VerbatimDestination
from gossip.server.log.writer import LogWriter

_QUEUED_WRITES_MAX = 1_000
_DRAIN_S = 1.0


class ForwardingStream(io.RawIOBase):
    """The bytes underneath a text stream. Stands in for the descriptor `fd`, but writes through `forward`."""

    def __init__(self, fd: int, forward: Callable[[bytes], None]) -> None:
        self.name = fd
        self._forward = forward

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.name

    def isatty(self) -> bool:
        return os.isatty(self.name)

    def write(self, data: Any, /) -> int:
        self._forward(bytes(data))
        return len(data)


class QueuedStream(io.TextIOWrapper):
    """Writes to the descriptor of `stream` without blocking. `drain_s` limits every wait for the queue."""

    def __init__(self, stream: TextIO, drain_s: float) -> None:
        fd = stream.fileno()
        self._drain_s = drain_s
        self._writer = LogWriter(VerbatimDestination(os.dup(fd)), _QUEUED_WRITES_MAX)
        self._writer.render_dropped = lambda count: f"gossipd: {count} messages were dropped\n".encode()
        raw: Any = ForwardingStream(fd, self._writer.write)
        super().__init__(raw, stream.encoding, "backslashreplace", line_buffering=True)

    def drain(self) -> None:
        """Block this greenlet until the queued output is written, so that other output comes after it."""
        self.flush()
        self._writer.wait_until_written(self._drain_s)

    def stop(self) -> None:
        """Write the queued output and end the thread. Later writes are discarded."""
        self.flush()
        self._writer.close(self._drain_s)


@contextmanager
def queue_standard_error() -> Iterator[QueuedStream]:
    """Queue all writes to `sys.stderr` within the block, and wait briefly for the queue at its end.

    This also covers what Python and our dependencies print, such as a DeprecationWarning.
    """
    queued = QueuedStream(sys.stderr, _DRAIN_S)
    try:
        with redirect_stderr(queued):
            yield queued
    finally:
        queued.stop()
