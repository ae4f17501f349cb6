"""Timeouts for which both None and infinity mean "wait forever"."""

import math
import threading
import time


def to_lock_timeout(timeout_s: float | None) -> float | None:
    """Convert a timeout to one that `threading` accepts: infinity becomes None, huge values are capped."""
    if timeout_s is None or timeout_s == math.inf:
        return None
    return min(timeout_s, threading.TIMEOUT_MAX)


class Deadline:
    """The moment `timeout_s` from now on the monotonic clock. With None or infinity it never comes."""

    def __init__(self, timeout_s: float | None) -> None:
        self._at = math.inf if timeout_s is None else time.monotonic() + timeout_s

    @property
    def remaining_s(self) -> float:
        """The seconds left; 0 once the deadline has passed."""
        return max(0.0, self._at - time.monotonic())
