"""A dedicated native thread on which greenlets run blocking calls, such as disk I/O."""

import _thread  # noqa: TID251 - `Thread.start` would wait for the thread
import signal
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue  # noqa: TID251 - only the thread waits on it
from typing import Any

from gevent import get_hub
from gevent.hub import Waiter


class WorkerThread:
    """Runs functions one at a time, in order of submission, on its own native thread.

    The thread starts with the object, because the process may be unable to start threads later.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], object], Any] | None] = SimpleQueue()
        self._results: deque[tuple[Any, object, BaseException | None]] = deque()
        self._pending = 0
        self._has_results = get_hub().loop.async_()
        _thread.start_new_thread(self._run, ())

    def call[T](self, function: Callable[[], T]) -> T:
        """Run `function` in the thread; return its result or raise its error. Blocks only this greenlet."""
        waiter = Waiter()
        if not self._pending:
            self._has_results.start(self._deliver)
        self._pending += 1
        self._calls.put((function, waiter))
        return waiter.get()  # type: ignore[no-any-return]

    def wait_until_idle(self) -> None:
        """Block this greenlet until all calls submitted so far have finished."""
        self.call(lambda: None)

    def stop(self) -> None:
        """Make the thread exit after the pending calls. Does not wait."""
        self._calls.put(None)

    def _run(self) -> None:
        """In the thread: run submitted functions and signal each result to the hub."""
        # With `stty tostop`, a background job's write to the terminal would otherwise stop the whole process.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        while (call := self._calls.get()) is not None:
            function, waiter = call
            try:
                self._results.append((waiter, function(), None))
            except BaseException as error:  # noqa: BLE001 - raised again where it was called
                self._results.append((waiter, None, error))
            self._has_results.send()

    def _deliver(self) -> None:
        """In the hub: resume each greenlet whose call has finished."""
        while self._results:
            waiter, value, error = self._results.popleft()
            self._pending -= 1
            if not self._pending:
                self._has_results.stop()
            if error is None:
                waiter.switch(value)
            else:
                waiter.throw(error)
