"""TODO: split from gossip/client/events.py."""

from __future__ import annotations

import math
import threading
import time


def to_lock_timeout(timeout_s: float | None) -> float | None:
    """Return a time to wait as locks take it: None is for ever, and so is infinity."""
    if timeout_s is None or timeout_s == math.inf:
        return None
    return min(timeout_s, threading.TIMEOUT_MAX)


class Deadline:
    """The end of a time to wait, which may be None or infinity."""

    def __init__(self, timeout_s: float | None) -> None:
        self._at = math.inf if timeout_s is None else time.monotonic() + timeout_s

    @property
    def remaining_s(self) -> float:
        """How long it still is; 0 if it is over."""
        return max(0.0, self._at - time.monotonic())
