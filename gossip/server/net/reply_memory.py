"""Limit the memory that replies occupy while their clients read slowly.

Most clients share the same buffers, because the member table is encoded once per change. But a slow client
keeps its buffers alive after the table has changed, so many slow clients can each hold a different copy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from gevent import Greenlet, getcurrent

REPLY_BYTES_MAX = 64 * 1024 * 1024


class ReplyMemory:
    """Count the bytes of unsent replies, a shared buffer once. Over the limit, kill the oldest senders."""

    def __init__(self) -> None:
        self._buffers: dict[Greenlet, Sequence[bytes]] = {}  # by the greenlet that sends them, oldest first
        self._references: Counter[int] = Counter()  # by the id() of a buffer
        self._total_bytes = 0

    @contextmanager
    def holding(self, buffers: Sequence[bytes]) -> Iterator[None]:
        """Account for the buffers that the current greenlet sends. Entering never kills that greenlet."""
        # The greenlet stays out of this frame: if it is killed, its traceback would form a reference cycle
        # that keeps the buffers alive until the next garbage collection.
        self._add(getcurrent(), buffers)
        try:
            yield
        finally:
            self._release(getcurrent())

    def _add(self, sender: Greenlet, buffers: Sequence[bytes]) -> None:
        """Count the buffers of `sender`, and kill older senders while the total exceeds the limit."""
        self._buffers[sender] = buffers
        for buffer in buffers:
            if not self._references[id(buffer)]:
                self._total_bytes += len(buffer)
            self._references[id(buffer)] += 1
        while self._total_bytes > REPLY_BYTES_MAX and len(self._buffers) > 1:
            oldest = next(iter(self._buffers))
            self._release(oldest)
            oldest.kill(block=False)

    def _release(self, sender: Greenlet) -> None:
        """Stop counting the buffers of `sender`. Does nothing if they were already released."""
        for buffer in self._buffers.pop(sender, ()):
            self._references[id(buffer)] -= 1
            if not self._references[id(buffer)]:
                del self._references[id(buffer)]
                self._total_bytes -= len(buffer)
