"""What happens, in a queue for each reader, and the functions of a program that answer what members ask."""

from __future__ import annotations

import os
import threading
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TypeVar

from gossip.client.callbacks import run_callback
from gossip.client.members import Event, EventsLost, GossipError, Member, NodeGone
from gossip.client.timeouts import to_lock_timeout

_WAKE_DESCRIPTION = "the `wake` of events()"
_Item = TypeVar("_Item")


class Stream(Iterator[_Item]):
    """What comes from the moment this was made, in order; `is_over` once no more will come."""

    is_over = False

    @abstractmethod
    def take(self, timeout_s: float | None = None) -> _Item | None:
        """Wait for the next one; return None if there is none within this time, or this was closed.

        Raise NodeGone if the node has ended by itself, or this was made before a fork.
        """

    def __next__(self) -> _Item:
        """Wait for the next one; raise NodeGone if the node has ended by itself."""
        item = self.take()
        if item is None:
            raise StopIteration
        return item


class Events(Stream[Event]):
    """What happens from the moment this was made. The latest `size` events wait for the reader."""

    def __init__(
        self,
        size: int = 1000,
        wake: Callable[[], None] = lambda: None,
        tags: Mapping[str, str] | None = None,
        holds: object = None,
    ) -> None:
        """Call `wake`, in another thread, whenever there is something to `take`.

        tags: take only events about members that have these, or had them before.
        holds: what must live as long as this: the Cluster of `for event in Cluster().events()`.
        """
        self._size = max(1, size)
        self._wake = wake
        self._tags = tags
        self._keep_alive = holds
        self._events: deque[Event] = deque()
        self._lost = 0
        self._changed = threading.Condition()
        self._pid = os.getpid()  # in one that is forked, another thread may have held the lock
        self._error: GossipError | None = None

    def put(self, event: Event, about: Sequence[Member] | None = None) -> None:
        """Add an event about these members, or all; the oldest one makes room for it."""
        if self._tags and about is not None and not any(member.has(self._tags) for member in about):
            return
        with self._changed:
            if len(self._events) == self._size:
                self._events.popleft()
                self._lost += 1
            self._events.append(event)
            self._changed.notify()
        run_callback(self._wake, _WAKE_DESCRIPTION)

    def end(self, problem: GossipError | None) -> None:
        """Let readers know that no more will come, and why."""
        with self._changed:
            self.is_over, self._error = True, problem
            self._changed.notify_all()
        run_callback(self._wake, _WAKE_DESCRIPTION)

    def take(self, timeout_s: float | None = None) -> Event | None:
        if self._pid != os.getpid():
            raise NodeGone("these events ended with the fork; call events() again")
        with self._changed:
            self._changed.wait_for(lambda: self._events or self.is_over, to_lock_timeout(timeout_s))
            if self._lost:
                lost, self._lost = self._lost, 0
                return EventsLost(lost)
            if self._events:
                return self._events.popleft()
            if self._error is not None:
                raise type(self._error)(*self._error.args)
            return None
