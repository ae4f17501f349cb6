"""Write log lines without blocking the event loop, using a bounded queue, a greenlet and a native thread.

- `write` never blocks and never raises, and lines keep their order.
- When the queue is full, new lines are dropped and counted. One line reports the count once there is room.
- After a failed write, such as to a full disk or a pipe without a reader, that report is retried regularly.
- Lines are written whole. The only exception is a line longer than PIPE_BUF (a huge traceback) if the process
  exits while the reader is stalled. A partial line left by an earlier process is terminated first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from itertools import islice
from typing import Protocol

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag

from gossip.server.log.destinations import DescriptorDestination, Destination
from gossip.server.log.hang_watch import HangWatch
from gossip.server.log.local_format import LineFormat, keep_json
from gossip.server.log.worker_thread import WorkerThread

_BATCH_LINES = 512  # a round trip to the thread costs about 40 us, so lines are batched
_RETRY_S = 1.0


class LineSink(Protocol):
    """Receives rendered lines. The EventLog sets `render_dropped`, which renders a report of drops."""

    render_dropped: Callable[[int], bytes] | None

    def write(self, line: bytes) -> None:
        """Accept one line, including its newline, without blocking."""


class LogOpenError(Exception):
    """A log destination cannot be opened. The message is one line for the user."""


class LogWriter:
    """Queues lines and writes them from a native thread to a Destination or file descriptor, which it owns.

    At most `max_events` lines are queued. A line may wait `linger_s` so that several lines are written
    together. `on_written` is called after each batch. `name` is the destination's display name.
    `line_format` is applied to each line when it is queued. With `is_on_disk`, a write that hangs counts as
    a failure until it ends. A pipe or a terminal may be paused on purpose.
    """

    def __init__(
        self,
        destination: Destination | int,
        max_events: int,
        linger_s: float = 0.0,
        on_written: Callable[[], object] = lambda: None,
        name: str = "",
        line_format: LineFormat = keep_json,
        is_on_disk: bool = False,
    ) -> None:
        self._is_on_disk = is_on_disk
        self.name = name
        self._line_format = line_format
        self._failure: OSError | None = None  # why the last lines were lost, or are stuck
        self._on_failure_change: Callable[[OSError | None], object] = lambda _: None
        self.render_dropped: Callable[[int], bytes] | None = None  # None: drops are counted, not reported
        self.dropped = 0  # since the start
        self._unreported = 0
        self._destination = (
            DescriptorDestination(destination) if isinstance(destination, int) else destination
        )
        self._max_events = max_events
        self._linger_s = linger_s
        self._on_written = on_written
        self._queue: deque[bytes | int] = deque()  # an int is a pending report of that many drops
        self._wake = Flag()
        self._idle = Flag()
        self._closing = self._abandoned = False
        # Not the hub's thread pool: name lookups can hang there, which is when the log is needed most.
        self._thread = WorkerThread()
        self.greenlet = Greenlet.spawn(self._run)

    def write(self, line: bytes) -> None:
        """Queue one line, including its newline, or drop it if the queue is full or closed. Never blocks."""
        if self._closing or len(self._queue) >= self._max_events:
            self.dropped += 1
            self._unreported += 1
            return
        if text := self._line_format(line):
            self._report_drops()
            self._queue.append(text)
            self._wake.set()

    def reopen(self) -> None:
        """Make the destination reopen its file before the next line."""
        self._destination.reopen()

    def watch_failures(self, on_change: Callable[[OSError | None], object]) -> None:
        """Call `on_change` whenever writes fail with another error, and with None when they succeed again.

        If writes are already failing, `on_change` is called immediately.
        """
        self._on_failure_change = on_change
        if self._failure is not None:
            on_change(self._failure)

    def wait_until_written(self, timeout_s: float) -> None:
        """Block this greenlet until the queue is empty, for at most `timeout_s`."""
        if self._queue:
            self._idle.clear()
            self._idle.wait(timeout_s)

    def close(self, timeout_s: float) -> None:
        """Write the queued lines for at most `timeout_s`, drop the rest, and stop.

        The process can exit even if the thread is stuck in a write; the descriptor is closed once that write
        returns.
        """
        self._closing = True
        self._wake.set()
        self.greenlet.join(timeout_s)
        self._abandoned = True

    def _run(self) -> None:
        """Write batches until the writer is closed, then close the destination."""
        while self._queue or not self._closing:
            if self._queue:
                self._write_batch()
            else:
                self._idle.set()
                self._wake.clear()
                if not self._wake.wait(None if self._failure is None else _RETRY_S):
                    self._report_drops()
                if self._linger_s and not self._closing:
                    gevent.sleep(self._linger_s)
        self._report_drops()
        self._put(list(self._queue), lambda: False)  # also completes a partially written line
        self._queue.clear()
        self._thread.call(self._destination.close)
        self._thread.stop()

    def _write_batch(self) -> None:
        """Write one batch from the head of the queue; count the lines that an error leaves unwritten as
        dropped.
        """
        batch = list(islice(self._queue, _BATCH_LINES))  # still in the queue, to count towards its limit
        watch = HangWatch(self._record_result)

        def is_stopped() -> bool:
            watch.note_progress()  # a destination asks between its writes
            return self._abandoned

        with watch if self._is_on_disk else nullcontext():
            taken, error = self._put(batch, is_stopped)
        for _ in range(taken):
            self._queue.popleft()
        if self._abandoned:
            self._discard(len(self._queue))
            return
        if error is not None:
            # The next event or retry reports these drops. A report now would loop on a full disk.
            self._discard(len(batch) - taken)
        else:
            self._report_drops()
        self._record_result(error)

    def _record_result(self, error: OSError | None) -> None:
        before = self._failure
        self._failure = error
        if (before and before.args) != (error and error.args):
            self._on_failure_change(error)

    def _put(self, batch: Sequence[bytes | int], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write queue items in the thread; return how many were taken, and any error."""
        lines = [item if isinstance(item, bytes) else self._render_drop_report(item) for item in batch]
        result = self._thread.call(lambda: self._destination.put(lines, stopped))
        self._on_written()
        return result

    def _report_drops(self) -> None:
        """Queue a report of the lines dropped since the last report, if there are any."""
        if self._unreported and self.render_dropped is not None:
            self._queue.append(self._unreported)
            self._unreported = 0

    def _render_drop_report(self, dropped: int) -> bytes:
        assert self.render_dropped is not None, "a report is queued only when it can be rendered"
        return self._line_format(self.render_dropped(dropped))

    def _discard(self, count: int) -> None:
        """Drop the first `count` queue items. The count in a dropped report carries over to the next one."""
        for _ in range(count):
            item = self._queue.popleft()
            self.dropped += isinstance(item, bytes)
            self._unreported += 1 if isinstance(item, bytes) else item
