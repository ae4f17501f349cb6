"""Choose how to wait, in code that a running node shares with programs that have no event loop.

A node must yield while it waits, or its peers would declare it dead. The library and commands such as
`install` must not wait through gevent. The library does not import it, and once gevent watches one child
process it reaps them all, so that the standard `subprocess` would take a failed command for a success.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_native_id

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


def sleep(seconds: float) -> None:
    """Block the calling greenlet in a running node, and otherwise the thread."""
    if must_yield():
        import gevent

        gevent.sleep(seconds)
    else:
        time.sleep(seconds)
