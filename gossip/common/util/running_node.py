"""Choose how to wait, in code that a running node shares with programs that have no event loop.

A node must yield while it waits, or its peers would declare it dead. The library and commands such as
`install` must not wait through gevent. The library does not import it, and once gevent watches one child
process it reaps them all, so that the standard `subprocess` would take a failed command for a success.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread, get_native_id
from time import monotonic
from typing import Final

_POLL_S: Final = 0.005
_node_threads: list[int] = []


@contextmanager
def running_node() -> Iterator[None]:
    """Declare that the greenlets of this thread serve a node during the block."""
    _node_threads.append(get_native_id())
    try:
        yield
    finally:
        _node_threads.remove(get_native_id())


def must_yield() -> bool:
    """Return whether a blocking call in this thread would stall a node."""
    return get_native_id() in _node_threads


def join_thread(thread: Thread, timeout_s: float) -> None:
    """Wait until a thread ends, for at most `timeout_s`. In a node, this blocks only the calling greenlet."""
    if not must_yield():
        thread.join(timeout_s)
        return
    from gevent import sleep

    deadline = monotonic() + timeout_s
    while thread.is_alive() and monotonic() < deadline:
        sleep(_POLL_S)
