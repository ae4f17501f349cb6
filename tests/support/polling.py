"""Wait for a condition by polling. Tests use this instead of sleeping for a fixed time."""

import threading
import time
from collections.abc import Callable

import gevent

DEADLINE_S = 240.0  # how long anything may take on a busy machine before a test gives up on it


def poll(condition: Callable[[], object], within_s: float) -> bool:
    """Return whether `condition` becomes true in time. Greenlets of the main thread run meanwhile.

    Polls slow down during a long wait, because some conditions start a process.
    """
    # In another thread, gevent would create a hub and leave its descriptors open.
    sleep = gevent.sleep if threading.current_thread() is threading.main_thread() else time.sleep
    began = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - began
        if waited_s >= within_s:
            return False
        sleep(min(0.005 + waited_s / 20, 0.5))
    return True


def wait_until(
    condition: Callable[[], object],
    what: Callable[[], str] | str = "the condition",
    deadline_s: float = DEADLINE_S,
) -> None:
    """Fail unless `condition` becomes true in time. `what` describes it in the failure message."""
    assert poll(condition, deadline_s), f"timed out: {what if isinstance(what, str) else what()}"
