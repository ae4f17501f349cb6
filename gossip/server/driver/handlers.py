"""Helpers for calling the core's handlers."""

import time
from collections.abc import Callable

from gossip.core.effects import Instant, Output
from gossip.core.events import ClientRefused

type Execute = Callable[[Output], Output]  # `Driver.execute`


def now() -> Instant:
    """Read the wall clock and the monotonic clock."""
    return Instant(time.time(), time.monotonic())


def find_refusal(out: Output) -> str:
    """Return the reason for which a handler has refused its client, or ""."""
    return next((event.reason for event in out.events if isinstance(event, ClientRefused)), "")
