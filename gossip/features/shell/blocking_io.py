"""Blocking I/O for a shell that shares its process with a node.

A write to a stopped terminal, a FIFO or a hung file system would block every greenlet, and the other members
would declare the node dead. Such calls run in a native thread instead. The calling greenlet waits for the
thread, so a shell that cannot write produces no more output, and nothing piles up or is lost.
"""

import asyncio
import io
import os
import signal
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TextIO

import gevent
from gevent.event import Event as Flag
from gevent.os import make_nonblocking, nb_read
from gevent.selectors import GeventSelector

from gossip.server.log.destinations import VerbatimDestination
from gossip.server.log.queued_stream import ForwardingStream
from gossip.server.log.worker_thread import WorkerThread

_WAKEUP_BYTES = 512


def call_in_thread[T](function: Callable[[], T], timeout_s: float | None = None) -> T:
    """Run `function` in a new native thread; return its result or raise its error. Blocks only this greenlet.

    Raise TimeoutError after `timeout_s`, and OSError if no thread can be started. After a timeout or an
    interrupt the function runs on, but does not keep the process from exiting.
    """
    try:
        thread = WorkerThread()
    except RuntimeError as error:
        raise OSError(str(error)) from None
    try:
        with gevent.Timeout(timeout_s, TimeoutError("the file system does not respond")):
            return thread.call(function)
    finally:
        thread.stop()


def run_coroutine[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but the loop waits in gevent's hub, so that other greenlets run meanwhile."""
    return asyncio.run(coroutine, loop_factory=lambda: asyncio.SelectorEventLoop(GeventSelector()))  # noqa: TID251


@contextmanager
def open_wakeup_pipe() -> Iterator[int]:
    """Yield a descriptor for `signal.set_wakeup_fd` that wakes gevent's loop.

    Python runs a signal's handler only when the main thread runs. Without the pipe, a signal that arrives
    just before the loop sleeps, or in another thread, would wait until something else wakes the loop.
    """
    reader, writer = os.pipe()
    make_nonblocking(reader)
    make_nonblocking(writer)

    def drain() -> None:
        while nb_read(reader, _WAKEUP_BYTES):
            pass
        os.close(reader)

    gevent.spawn(drain)
    try:
        yield writer
    finally:
        signal.set_wakeup_fd(-1)
        os.close(writer)


class TerminalWriter(ForwardingStream):
    """Writes to the descriptor of `stream`, in order, blocking only the greenlet that writes.

    A failed write is discarded and calls `on_failure`, because it means that the terminal is gone.
    """

    def __init__(self, stream: TextIO, on_failure: Callable[[], None]) -> None:
        super().__init__(stream.fileno(), self._write)
        self._encoding = stream.encoding
        self._on_failure = on_failure
        self._destination = VerbatimDestination(self.name)
        self._thread = WorkerThread()
        self._abandoned = Flag()
        self._is_waiting = False

    def as_text(self) -> TextIO:
        """Return an unbuffered text stream on this writer, which several greenlets may share."""
        raw: Any = self
        return io.TextIOWrapper(raw, self._encoding, "replace", write_through=True)

    def _write(self, data: bytes) -> None:
        """Write `data`. After `start_waiting`, wait for the terminal unless the writer is abandoned."""
        writing = gevent.spawn(self._write_in_thread, data)
        if self._is_waiting:
            gevent.wait([writing, self._abandoned], count=1)

    def start_waiting(self) -> None:
        """Make later writes wait. Earlier ones do not: creating a prompt writes, and cannot be cancelled."""
        self._is_waiting = True

    def abandon_after(self, grace_s: float) -> None:
        """Stop waiting for the terminal after `grace_s`, so that a shell that is closing can end."""
        gevent.spawn_later(grace_s, self._abandoned.set)

    def stop(self) -> None:
        """End the thread after the pending writes, without waiting. The descriptor stays open."""
        self._abandoned.set()
        self._thread.stop()

    def _write_in_thread(self, data: bytes) -> None:
        _, error = self._thread.call(lambda: self._destination.put([data], self._abandoned.is_set))
        if error is not None:
            self._on_failure()
