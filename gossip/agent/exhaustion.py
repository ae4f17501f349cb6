"""TODO: split from gossip/agent/peer_requests.py."""

from __future__ import annotations

from collections.abc import Callable

import gevent
from gevent import Greenlet

from gossip.core.events import Event
from gossip.log.daemon_events import ResourceExhaustionBegan, ResourceExhaustionEnded

# Tells once that this process lacks something, and again when it hasn't lacked it for a while.

_RECOVERY_S = 10.0  # parts try again more often than that


def exhaustion_reporter(emit: Callable[[Event], None]) -> Callable[[str], None]:
    """Return what takes the name of something that is missing, at once; `emit` logs an event."""
    ends: dict[str, Greenlet] = {}

    def end(lacking: str) -> None:
        del ends[lacking]
        emit(ResourceExhaustionEnded(lacking))

    def meet(lacking: str) -> None:
        if lacking in ends:
            ends[lacking].kill(block=False)
        else:
            emit(ResourceExhaustionBegan(lacking))
        ends[lacking] = gevent.spawn_later(_RECOVERY_S, end, lacking)

    return meet
