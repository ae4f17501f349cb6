"""Helpers for tests that use the library in the test process."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from gossip import Cluster, MemberDead, MemberJoined, MemberLeft, MemberUpdated
from gossip.client.event_queue import Events
from tests.support.processes import DEADLINE_S

# Settings with which a node quickly suspects a silent member, and declares a killed one dead.
FAST_DETECTION = {
    "gossip": {"interval_s": 0.2},
    "streams": {"silent_s": 0.3},
    "suspicion": {"first_answer_s": 0.1, "refused_s": 0.2},
}


@contextmanager
def patient_joins() -> Iterator[None]:
    """Raise the default `join_s` of a Cluster to the tests' deadline, so that joins finish on a busy host."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(Cluster.__init__.__kwdefaults__, "join_s", DEADLINE_S)
        yield


def call_in_thread[T](function: Callable[..., T], *args: Any, **more: Any) -> T:
    """Call a function in a new thread. Browser tests leave an asyncio loop running in the main thread."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args, **more).result()


def run_async_in_thread(main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine to completion in a new thread with its own event loop."""
    call_in_thread(asyncio.run, main)


def next_event_about[MemberEvent: (MemberJoined, MemberUpdated, MemberLeft, MemberDead)](
    events: Events, address: str, kind: type[MemberEvent], timeout_s: float = DEADLINE_S
) -> MemberEvent | None:
    """Return the next event of type `kind` about a member, skipping all others; None on timeout."""
    deadline = time.monotonic() + timeout_s
    while event := events.take(max(0.0, deadline - time.monotonic())):
        if isinstance(event, kind) and event.member.address == address:
            return event
    return None
