"""Track which keys change their owner when members join, leave, or change their tags or health."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from gossip.client.event_queue import BlockingIterator, Events
from gossip.client.members import EventsLost, Move
from gossip.client.rendezvous import OwnerCache
from gossip.client.session import Session
from gossip.client.timeouts import Deadline


class _ChangeSignal(Events):
    """A queue that only signals that owners may have changed. Its events themselves are unused."""

    def handle_join_change(self) -> None:
        self.put(EventsLost(0))


class Moves(BlockingIterator[Move]):
    """The changes of key ownership since `Cluster.moves` was called.

    Moves are computed lazily, by comparing the members at the last read with the current members. A slow
    reader therefore sees the net change, not every step.
    """

    def __init__(
        self,
        session: Session,
        keys: Iterable[Any],
        tags: Mapping[str, str],
        wake: Callable[[], None] = lambda: None,
        holds: object = None,
    ) -> None:
        """Watch `keys` among the members with `tags`. See `Events` for `wake` and `holds`."""
        self._session = session
        self._tags = tags
        self._keys = keys if isinstance(keys, Collection) else tuple(keys)
        self._owner_cache = OwnerCache(max(10_000, 2 * len(self._keys)))
        self._moves: deque[Move] = deque()
        self._changed = _ChangeSignal(1, wake, tags, holds)
        session.subscribe(self._changed)
        self._last = replace(session.snapshot.select(tags), owner_cache=self._owner_cache)

    @property
    def is_over(self) -> bool:  # type: ignore[override]
        """Whether the stream has ended. Moves that are already buffered can still be read."""
        return self._changed.is_over

    def take(self, timeout_s: float | None = None) -> Move | None:
        """Return the next Move, or None after `timeout_s` or at the end. See `BlockingIterator.take`."""
        deadline = Deadline(timeout_s)
        while not self._moves:
            if self._changed.take(deadline.remaining_s) is None:
                return None
            self._collect_moves()
        return self._moves.popleft()

    def _collect_moves(self) -> None:
        """Queue a Move for each key whose owner has changed since the previous call."""
        before = self._last
        now = replace(self._session.snapshot.select(self._tags), owner_cache=self._owner_cache)
        self._last = now
        if before.members == now.members:
            return
        for key in list(self._keys):
            old = before.owner(key)
            new = now.owner(key)
            if old != new:
                self._moves.append(Move(key, old, new))
