"""Programs of the library in this process, whose nodes start from the warm process."""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from gossip import Cluster, MemberDead, MemberJoined, MemberLeft, MemberUpdated
from gossip.client import process
from gossip.client.events import Events
from tests.support import fork_server
from tests.support.processes import DEADLINE_S

# A node with these soon finds a silent one suspect, and a killed one dead.
FAST_DETECTION = {
    "gossip": {"interval_s": 0.2},
    "streams": {"silent_s": 0.3},
    "suspicion": {"first_answer_s": 0.1, "refused_s": 0.2},
}
T = TypeVar("T")
MemberEvent = TypeVar("MemberEvent", MemberJoined, MemberUpdated, MemberLeft, MemberDead)


@contextmanager
def warm_nodes() -> Iterator[None]:
    """Start the node of each Cluster from the warm process, with a folder of its own for sockets.

    A Cluster waits for those that it joins until it has met them, however busy the machine.
    """

    def popen(command: list[str], *, start_new_session: bool, **more: Any) -> subprocess.Popen[bytes]:
        return fork_server.start(command, **more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(Cluster.__init__.__kwdefaults__, "join_s", DEADLINE_S)
        patch.setattr(process, "subprocess", SimpleNamespace(**vars(subprocess) | {"Popen": popen}))
        yield


def call_in_thread(function: Callable[..., T], *args: Any, **more: Any) -> T:
    """Call what uses asyncio in a thread of its own: tests with a browser leave a loop running in theirs."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args, **more).result()


def run_async_in_thread(main: Coroutine[Any, Any, None]) -> None:
    call_in_thread(asyncio.run, main)


def next_event_about(
    events: Events, address: str, kind: type[MemberEvent], timeout_s: float = DEADLINE_S
) -> MemberEvent | None:
    """Return the next event of this kind about a member, or None if there is none within this time."""
    deadline = time.monotonic() + timeout_s
    while event := events.take(max(0.0, deadline - time.monotonic())):
        if isinstance(event, kind) and event.member.address == address:
            return event
    return None
