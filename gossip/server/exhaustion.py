"""Log resource exhaustion once when it begins and once when it ends, however often it is hit in between."""

from __future__ import annotations

from collections.abc import Callable

import gevent
from gevent import Greenlet

from gossip.core.events import Event
from gossip.server.log.daemon_events import ResourceExhaustionBegan, ResourceExhaustionEnded

_RECOVERY_S = 10.0  # longer than any component's retry interval, so a lasting shortfall is one episode


def exhaustion_reporter(emit: Callable[[Event], None]) -> Callable[[str], None]:
    """Return a non-blocking function to call with a resource's name each time that resource runs out.

    It passes an event to `emit` at the first call, and another after ten seconds without a call.
    """
    recovery_timers: dict[str, Greenlet] = {}

    def log_recovery(resource: str) -> None:
        del recovery_timers[resource]
        emit(ResourceExhaustionEnded(resource))

    def report(resource: str) -> None:
        if resource in recovery_timers:
            recovery_timers[resource].kill(block=False)
        else:
            emit(ResourceExhaustionBegan(resource))
        recovery_timers[resource] = gevent.spawn_later(_RECOVERY_S, log_recovery, resource)

    return report
