"""Recognise resource exhaustion (descriptors, memory, disk, threads), which is temporary and not a bug."""

import errno
from collections.abc import Callable
from typing import Any, Final

from gevent.util import wrap_errors

EXHAUSTION_RETRY_S: Final = 0.5  # how long a component waits before it tries again
_RESOURCE_BY_ERRNO: Final = {
    errno.EMFILE: "descriptors",
    errno.ENFILE: "descriptors",
    errno.ENOMEM: "memory",
    errno.ENOBUFS: "memory",
    errno.ENOSPC: "disk",
    errno.EDQUOT: "disk",
    errno.EFBIG: "disk",
}
_NO_THREAD: Final = "can't start new thread"  # the text of Python's RuntimeError


def exhausted_resource(error: BaseException | None) -> str:
    """Return the resource whose exhaustion caused `error`, following `__cause__`, or "" for any other error.

    The names are "descriptors", "memory", "disk" and "threads".
    """
    while error is not None:
        if isinstance(error, OSError) and error.errno in _RESOURCE_BY_ERRNO:
            return _RESOURCE_BY_ERRNO[error.errno]
        if isinstance(error, RuntimeError) and str(error) == _NO_THREAD:
            return "threads"
        error = error.__cause__
    return ""


class ThreadUnavailableError(OSError):
    """The system cannot start another thread at the moment."""


def run_in_thread[T](pool: Any, function: Callable[..., T], *args: object) -> T:
    """Call `function(*args)` in a gevent thread pool and return the result. Only this greenlet blocks.

    Re-raise the function's OSError or ValueError. Raise ThreadUnavailableError if no thread can be started.
    """
    try:  # return errors as values, because gevent prints any that are raised in the thread
        result = pool.apply(wrap_errors((OSError, ValueError), function), args)
    except RuntimeError as failure:
        if not exhausted_resource(failure):
            raise
        raise ThreadUnavailableError(errno.EAGAIN, "no thread can be started now") from failure
    if isinstance(result, OSError | ValueError):
        raise result
    return result  # type: ignore[no-any-return]
