"""Helpers for calling the core's handlers."""

import time
from collections.abc import Callable

import gevent
from gevent.lock import Semaphore

from gossip.core.effects import Instant, Output
from gossip.core.events import ClientRefused

type Execute = Callable[[Output], Output]  # `Driver.execute`

_TURN_GAP_S = 0.001  # after a shorter sleep, a greenlet could resume before the sockets are served


class Turns:
    """Lets a node handle only one large input in each iteration of the event loop.

    At a join, or when many hosts leave, several peers send hundreds of records at the same moment. Handled in
    a row, they would hold up DNS answers and acks.
    """

    def __init__(self) -> None:
        self._lock = Semaphore()

    def wait(self) -> None:
        """Return in a later iteration than for the previous caller."""
        gevent.sleep(0)  # or the caller that has just had a turn would take the lock ahead of those that wait
        with self._lock:
            gevent.sleep(_TURN_GAP_S)


def now() -> Instant:
    """Read the wall clock and the monotonic clock."""
    return Instant(time.time(), time.monotonic())


def find_refusal(out: Output) -> str:
    """Return the reason for which a handler has refused its client, or ""."""
    return next((event.reason for event in out.events if isinstance(event, ClientRefused)), "")
