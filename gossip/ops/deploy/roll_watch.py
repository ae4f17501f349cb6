"""Follow the member list during a rolling deploy, and notice hosts that fail after their update."""

import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event, Lock
from typing import Final

from gossip.common.control.members import TemplateMember
from gossip.common.control.rows import read_view
from gossip.core.views.selection import LIVE_STATUSES
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.roll_host import HostUpdate, RollControl, describe_timeout
from gossip.ops.deploy.roll_plan import describe_outage, keep_fallback, read_members

_WATCH_INTERVAL_S: Final = 1.0
_RETRY_INTERVAL_S: Final = 0.25
_SOURCES_MIN: Final = 3  # to try, however long a dead one takes to fail


class GroupWatch:
    """Reads the member list from the nodes of `updates`, moving on to the next when one cannot supply it.

    `on_failure` is called once for each updated host that fails, after its `later_failure` has been set.
    Thread-safe.
    """

    def __init__(
        self, control: RollControl, updates: Sequence[HostUpdate], on_failure: Callable[[HostUpdate], None]
    ) -> None:
        self._control = control
        self._updates = updates
        self._first_members = read_members(control.view).values()
        self._on_failure = on_failure
        self._sources = deque(reversed(updates))  # the last host stays undisturbed longest
        self._mutex = Lock()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Watch the updated hosts from a thread during the `with` block."""
        done = Event()

        def watch() -> None:
            while not done.wait(_WATCH_INTERVAL_S):
                if any(update.is_updated for update in self._updates):
                    with suppress(DeployError):  # `read` reports a lasting problem before the next batch
                        self._read_once()

        with ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(watch)
            try:
                yield
            finally:
                done.set()
            watcher.result()

    def read(self, limit_s: float) -> dict[str, TemplateMember]:
        """Return a complete member list by id, after checking the updated hosts against it.

        Raises DeployError if no node supplies one within `limit_s`.
        """
        deadline = time.monotonic() + limit_s
        attempts = 0
        while True:
            attempts += 1
            try:
                return keep_fallback(self._read_once(), self._first_members)
            except DeployError as error:
                is_late = time.monotonic() > deadline and attempts >= min(_SOURCES_MIN, len(self._sources))
                if is_late or self._control.fleet.stopped.wait(_RETRY_INTERVAL_S):
                    raise DeployError(describe_timeout(str(error), limit_s)) from None

    def record_failure(self, update: HostUpdate, why: str) -> None:
        """Record that an updated host has failed, and stop the roll. Only the first failure counts."""
        with self._mutex:
            if update.later_failure or update.problem:
                return
            update.later_failure = why
        self._control.has_failed.set()
        self._control.is_stopping.set()
        self._on_failure(update)

    def _read_once(self) -> dict[str, TemplateMember]:
        source = self._sources[0]
        watched = [update for update in self._updates if update.is_updated]
        try:
            members = self._fetch_members(source)
        except DeployError as error:
            self._sources.rotate(-1)
            raise DeployError(f"cannot read the member list from {source.member.name}: {error}") from None
        for update in watched:
            if not (update.later_failure or update.problem) and (why := _find_failure(update, members)):
                self.record_failure(update, why)
        return members

    def _fetch_members(self, source: HostUpdate) -> dict[str, TemplateMember]:
        """Return a node's member list. Raises DeployError if it is incomplete, as after a restart."""
        reply = source.node.request(do="look")
        members = read_members(read_view(reply))
        missing = [f"it lacks {each.member.name}" for each in self._updates if each.member.id not in members]
        if why := reply["incomplete"] or next(iter(missing), ""):
            raise DeployError(f"the list is incomplete: {why}")
        return members


def _find_failure(update: HostUpdate, members: Mapping[str, TemplateMember]) -> str:
    """Return why an updated host is down or broken, or "".

    A live host is asked to confirm the report, because the list may be older than the end of its update.
    """
    member = members[update.member.id]
    if describe_outage(member) and member.health in LIVE_STATUSES:
        with suppress(DeployError):
            member = read_members(read_view(update.node.request(do="look")))[member.id]
    return describe_outage(member)
