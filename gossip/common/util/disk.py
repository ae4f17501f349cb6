"""Limit the wait for a file system that may hang, such as a frozen disk or a share whose server has gone.

Such a system call cannot be interrupted, and in the event loop it would stop the whole node. So `call_disk`
makes the call in a thread, which it can leave behind. Each path has at most one such thread.

Only a running node, `doctor` and `follow` set the limit. A start waits, because a share may be slow to mount.
"""

import _thread
import errno
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import get_native_id
from typing import Any, Final

HUNG_S = 10.0  # a disk that answers sooner is merely slow
HUNG: Final = "the disk does not respond"
_NEXT_HUNG_S: Final = 2.0  # the limit while another path hangs, because both are probably on one disk
_BLOCK_S: Final = 0.1
_POLL_S: Final = 0.05

_limited_threads: list[int] = []
_running: dict[str, _Call[Any]] = {}


class DiskHungError(OSError):
    """The file system has not answered in time. The call may still take effect later."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, HUNG)  # a TimeoutError would be taken for a silent server


@contextmanager
def limit_disk_waits() -> Iterator[None]:
    """Give `call_disk` its limit during the block, for all greenlets of this thread."""
    _limited_threads.append(get_native_id())
    try:
        yield
    finally:
        _limited_threads.remove(get_native_id())


def call_disk[T](path: str | Path, function: Callable[[], T], *, may_yield: bool = True) -> T:
    """Return the result of `function`, which accesses `path` and does not use gevent, or raise its error.

    Within `limit_disk_waits`, raise DiskHungError after `HUNG_S`, or sooner if `path` still hangs. Other
    greenlets run only if the disk takes more than `_BLOCK_S`; without `may_yield`, that is the limit.
    """
    if get_native_id() not in _limited_threads:
        return function()
    while earlier := _running.get(str(path)):
        earlier.wait(may_yield=may_yield)
    call = _Call(str(path), function)
    call.start()
    call.wait(may_yield=may_yield)
    if call.error is not None:
        raise call.error
    return call.result


class _Call[T]:
    """One call in a native thread. It is listed in `_running` until it has a `result` or an `error`."""

    result: T

    def __init__(self, path: str, function: Callable[[], T]) -> None:
        self._path = path
        self._function = function
        self._began_at = time.monotonic()
        self.error: BaseException | None = None
        self.is_hung = False

    def start(self) -> None:
        """Start the thread, and block all greenlets until it ends, for at most `_BLOCK_S`."""
        unfinished = _thread.allocate_lock()
        unfinished.acquire()
        _running[self._path] = self
        try:
            _thread.start_new_thread(self._run, (unfinished.release,))
        except RuntimeError:  # a host without threads to spare probably still has a working disk
            self._run(unfinished.release)
        unfinished.acquire(timeout=_BLOCK_S)

    def wait(self, *, may_yield: bool) -> None:
        """Return once the call has ended, or raise DiskHungError."""
        if not may_yield:
            if _running.get(self._path) is self:
                raise DiskHungError
            return
        from gevent import sleep

        if self.is_hung:
            sleep(_BLOCK_S)  # the disk may have returned just now
        while _running.get(self._path) is self:
            if self.is_hung:
                raise DiskHungError
            limit_s = _NEXT_HUNG_S if any(each.is_hung for each in _running.copy().values()) else HUNG_S
            self.is_hung = time.monotonic() - self._began_at >= limit_s
            sleep(_POLL_S)  # even when time is up, because the whole process may have been paused

    def _run(self, on_end: Callable[[], None]) -> None:
        try:
            self.result = self._function()
        except BaseException as error:  # noqa: BLE001 - raised again by `call_disk`
            self.error = error
        finally:
            del _running[self._path]
            on_end()
