"""The event stream that `Cluster.events` returns: a bounded, thread-safe queue per subscriber."""

import os
import threading
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence

from gossip.client.callbacks import run_callback
from gossip.client.members import Event, EventsLost, GossipError, Member, NodeGone
from gossip.client.snapshot import narrow_by_name
from gossip.client.timeouts import to_lock_timeout

_WAKE_DESCRIPTION = "the `wake` callback of events()"


class BlockingIterator[Item](Iterator[Item]):
    """A blocking iterator that can also be read with a timeout.

    `is_over` becomes True when no more items will be added. Buffered items can still be read.
    """

    is_over = False

    @abstractmethod
    def take(self, timeout_s: float | None = None) -> Item | None:
        """Return the next item, or None after `timeout_s` or once the Cluster is closed and nothing is left.

        Without a timeout, wait forever. Raise NodeGone if the node has exited or the stream was inherited
        through a fork, and NodeFailed if the node never started.
        """

    def __next__(self) -> Item:
        """Wait for the next item. Stop once the Cluster is closed; raise NodeGone if the node exited."""
        item = self.take()
        if item is None:
            raise StopIteration
        return item


class Events(BlockingIterator[Event]):
    """The events since `Cluster.events` was called, in order.

    The newest `size` unread events are buffered. If older ones were dropped, the next read returns an
    EventsLost.
    """

    def __init__(
        self,
        size: int = 1000,
        wake: Callable[[], None] = lambda: None,
        tags: Mapping[str, str] | None = None,
        holds: object = None,
    ) -> None:
        """Create an empty queue; `Replica.subscribe` connects it to a node.

        wake: called by the producing thread after each new event and at the end of the stream.
        tags: accept only events about members that have these tags, or had them before the event.
        holds: an object to keep alive as long as this queue. Without it, the Cluster in
            `for event in Cluster().events()` would be garbage collected.
        """
        self._size = max(1, size)
        self._wake = wake
        self._tags = tags
        self._keep_alive = holds
        self._events: deque[Event] = deque()
        self._lost = 0
        self._changed = threading.Condition()
        self._pid = os.getpid()  # after a fork, the lock may be held by a thread that no longer exists
        self._error: GossipError | None = None

    def put(self, event: Event, about: Sequence[Member] | None = None) -> None:
        """Queue an event, dropping the oldest if the queue is full. For use by the library.

        `about` lists the members that the event concerns, for the tag filter. None bypasses the filter.
        """
        if self._tags and about is not None:
            named, tags = narrow_by_name(about, self._tags)
            if not any(member.has(tags) for member in named):
                return
        with self._changed:
            if len(self._events) == self._size:
                self._events.popleft()
                self._lost += 1
            self._events.append(event)
            self._changed.notify()
        run_callback(self._wake, _WAKE_DESCRIPTION)

    def handle_join_change(self) -> None:
        """Learn that `MemberSnapshot.has_joined` has changed. That is no event, but it moves keys."""

    def end(self, problem: GossipError | None) -> None:
        """End the stream. For use by the library.

        Readers first get the buffered events, and then `problem` is raised unless it is None.
        """
        with self._changed:
            self.is_over = True
            self._error = problem
            self._changed.notify_all()
        run_callback(self._wake, _WAKE_DESCRIPTION)

    def take(self, timeout_s: float | None = None) -> Event | None:
        """Return the next event, or None after `timeout_s` or at the end. See `BlockingIterator.take`."""
        if self._pid != os.getpid():
            raise NodeGone("this event stream does not survive a fork; call events() again")
        with self._changed:
            self._changed.wait_for(lambda: self._events or self.is_over, to_lock_timeout(timeout_s))
            if self._lost:
                lost = self._lost
                self._lost = 0
                return EventsLost(lost)
            if self._events:
                return self._events.popleft()
            if self._error is not None:
                raise type(self._error)(*self._error.args)
            return None
