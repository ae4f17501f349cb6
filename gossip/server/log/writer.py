"""Write log lines without blocking the event loop, using a bounded queue, a greenlet and a native thread.

- `write` never blocks and never raises, and lines keep their order.
- When the queue is full, new lines are dropped and counted. One line reports the count once there is room.
- After a failed write, such as to a full disk or a pipe without a reader, the lines wait and are retried.
- `close` returns the number of lines that were neither written nor reported.
- Lines are written whole. The only exception is a line longer than PIPE_BUF (a huge traceback) if the process
  exits while the reader is stalled. A partial line left by an earlier process is terminated first.
"""

from collections import deque
from collections.abc import Callable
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
# A full queue still takes this rare event, which would otherwise count as one lost line instead of thousands.
_SPOOL_DROPPED = b'"level":"error","event":"spool_dropped","node"'


class LineSink(Protocol):
    """Receives rendered lines. The EventLog sets `render_dropped`, which renders a report of drops."""

    render_dropped: Callable[[int], bytes] | None

    def write(self, line: bytes) -> None:
        """Accept one line, including its newline, without blocking."""


class LogOpenError(Exception):
    """A log destination cannot be opened. The message is one line for the user."""


class _DropReport(bytes):
    """A queued line that reports `lost` dropped lines."""

    lost: int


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
        self._failure: OSError | None = None  # why the queued lines are stuck
        self._on_failure_change: Callable[[OSError | None], object] = lambda _: None
        self.render_dropped: Callable[[int], bytes] | None = None  # None: drops are counted, not reported
        self.dropped = 0  # since the start
        self.dropped_while_failing = 0  # the rest was dropped because the destination was too slow
        self._unreported = 0
        self._written = 0
        self._destination = (
            DescriptorDestination(destination) if isinstance(destination, int) else destination
        )
        self._max_events = max_events
        self._linger_s = linger_s
        self._on_written = on_written
        self._queue: deque[bytes] = deque()
        self._wake = Flag()
        self._idle = Flag()
        self._closing = self._abandoned = False
        self._skip_delay = Flag()
        # Not the hub's thread pool: name lookups can hang there, which is when the log is needed most.
        self._thread = WorkerThread()
        self.greenlet = Greenlet.spawn(self._run)

    def write(self, line: bytes) -> None:
        """Queue one line, including its newline, or drop it if the queue is full or closed. Never blocks."""
        if self._closing or (len(self._queue) >= self._max_events and _SPOOL_DROPPED not in line):
            self.dropped += 1
            self.dropped_while_failing += self._failure is not None
            self._unreported += 1
            return
        if text := self._line_format(line):
            self._report_drops()
            self._queue.append(text)
            self._wake.set()

    def report_earlier_drops(self, count: int) -> None:
        """Queue a report of lines that an earlier process has lost."""
        self._unreported += count
        self._report_drops()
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
        """Block this greenlet until the queue is empty or a write fails, for at most `timeout_s`."""
        if self._queue and self._failure is None:
            self._idle.clear()
            self._idle.wait(timeout_s)

    def close(self, timeout_s: float) -> int:
        """Write the queued lines until an error or for `timeout_s`, and stop.

        Returns how many lines are lost without a written report; a second call returns 0. The process can
        exit even if the thread is stuck in a write; the descriptor is closed once that write returns.
        """
        if self._closing:
            return 0
        self._closing = True
        self._wake.set()
        self._skip_delay.set()
        self.greenlet.join(timeout_s)
        self._abandoned = True
        written_of_batch = max(0, self._destination.written - self._written)
        for line in islice(self._queue, written_of_batch, None):
            if isinstance(line, _DropReport):
                self._unreported += line.lost
            else:
                self._unreported += 1
                self.dropped += 1
                self.dropped_while_failing += self._failure is not None
        return self._unreported

    def _run(self) -> None:
        """Write batches until the writer is closed, then close the destination."""
        while not self._abandoned and (self._queue or not self._closing):
            is_last_try = self._closing
            if not self._queue:
                self._idle.set()
                self._wake.clear()
                self._wake.wait()
                if self._linger_s and not self._closing:
                    gevent.sleep(self._linger_s)
            elif not self._write_batch():
                if is_last_try:
                    break
                self._idle.set()
                self._skip_delay.wait(_RETRY_S)
        self._thread.call(self._destination.close)
        self._thread.stop()

    def _write_batch(self) -> bool:
        """Write one batch from the head of the queue. Return False after an error; the rest stays queued."""
        batch = list(islice(self._queue, _BATCH_LINES))  # still in the queue, to count towards its limit
        watch = HangWatch(self._record_result)

        def is_stopped() -> bool:
            watch.note_progress()  # a destination asks between its writes
            return self._abandoned

        with watch if self._is_on_disk else nullcontext():
            written, error = self._thread.call(lambda: self._destination.put(batch, is_stopped))
        self._written += written
        for _ in range(written):
            self._queue.popleft()
        self._on_written()
        if error is None:
            self._report_drops()
        if not self._abandoned:
            self._record_result(error)
        return error is None

    def _record_result(self, error: OSError | None) -> None:
        before = self._failure
        self._failure = error
        if (before and before.args) != (error and error.args):
            self._on_failure_change(error)

    def _report_drops(self) -> None:
        """Queue a report of the lines dropped since the last report, if there are any."""
        if self._unreported and self.render_dropped is not None:
            report = _DropReport(self._line_format(self.render_dropped(self._unreported)))
            report.lost = self._unreported
            self._queue.append(report)
            self._unreported = 0
