"""Helpers for calling the core's handlers."""

import time
from collections.abc import Callable

import gevent
from gevent.lock import Semaphore

from gossip.core.effects import Instant, Output
from gossip.core.events import ClientRefused

type Execute = Callable[[Output], Output]  # `Driver.execute`

_LARGE_INPUT_BYTES = 8192  # about thirty records, which take a few milliseconds
_turn = Semaphore()


def wait_for_turn(input_bytes: int) -> None:
    """Let only one large input be handled in each iteration of the event loop; a small one does not wait.

    At a join, or when many hosts leave, several peers send hundreds of records at the same moment. Handled in
    a row, they would hold up DNS answers and acks for a tenth of a second.
    """
    if input_bytes > _LARGE_INPUT_BYTES:
        with _turn:
            gevent.sleep(1e-6)  # with 0, this greenlet could resume before sockets are polled


def now() -> Instant:
    """Read the wall clock and the monotonic clock."""
    return Instant(time.time(), time.monotonic())


def find_refusal(out: Output) -> str:
    """Return the reason for which a handler has refused its client, or ""."""
    return next((event.reason for event in out.events if isinstance(event, ClientRefused)), "")
