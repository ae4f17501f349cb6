"""Save the snapshot before a hook runs, as a write-ahead log would.

Suppose that a hook disables an unhealthy host, and this node crashes before its next save. If the host
recovers meanwhile, the snapshot and the cluster agree, and nothing would enable the host again.
"""

import time
from collections.abc import Callable

import gevent
from gevent import Greenlet

_DISK_WAIT_S = 1.0  # a hook may be what repairs a disk that hangs
# A save takes time in proportion to the cluster's size, and so does the pause until the next. Otherwise the
# cost of a wave of joins would be quadratic.
_PAUSE_PER_HOST_S = 0.001
_LONGEST_PAUSE_S = 1.0


class WriteAhead:
    """Let runs that are queued at about the same time share one save (group commit).

    `save` saves the snapshot, waits at most the given seconds for the disk, and returns any error or "".
    """

    def __init__(self, save: Callable[[float], str]) -> None:
        self._save = save
        self._next: Greenlet | None = None
        self._began_at = 0.0

    def request(self, host_count: int) -> Greenlet:
        """Return a greenlet whose value is the result of a save that begins after this call."""
        if self._next is None:
            due = self._began_at + min(_LONGEST_PAUSE_S, host_count * _PAUSE_PER_HOST_S)
            self._next = gevent.spawn_later(max(0.0, due - time.monotonic()), self._begin)
        return self._next

    def _begin(self) -> str:
        self._next = None
        self._began_at = time.monotonic()
        return self._save(_DISK_WAIT_S)
