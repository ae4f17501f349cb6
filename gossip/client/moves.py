"""TODO: split from gossip/client/cluster.py."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from gossip.client.events import Events, Stream
from gossip.client.members import Move
from gossip.client.rendezvous import OwnerCache
from gossip.client.session import Session
from gossip.client.timeouts import Deadline

# Which keys change hands when members come and go.


class Moves(Stream[Move]):
    """Each change of a key's owner, from the moment this was made."""

    def __init__(
        self,
        session: Session,
        keys: Iterable[Any],
        tags: Mapping[str, str],
        wake: Callable[[], None] = lambda: None,
        holds: object = None,
    ) -> None:
        """Watch these keys among the members with these tags; the rest is as in Events."""
        self._session, self._tags = session, tags
        self._keys = keys if isinstance(keys, Collection) else tuple(keys)
        self._owner_cache = OwnerCache(max(10_000, 2 * len(self._keys)))
        self._moves: deque[Move] = deque()
        self._changed = Events(1, wake, tags, holds)  # only that something happens counts
        session.subscribe(self._changed)
        self._last = session.snapshot.select(tags).with_owner_cache(self._owner_cache)

    @property
    def is_over(self) -> bool:  # type: ignore[override]
        return self._changed.is_over

    def take(self, timeout_s: float | None = None) -> Move | None:
        deadline = Deadline(timeout_s)
        while not self._moves:
            if self._changed.take(deadline.remaining_s) is None:
                return None
            self._collect_moves()
        return self._moves.popleft()

    def _collect_moves(self) -> None:
        before, now = (
            self._last,
            self._session.snapshot.select(self._tags).with_owner_cache(self._owner_cache),
        )
        self._last = now
        if before.members == now.members:
            return
        for key in list(self._keys):
            old, new = before.owner(key), now.owner(key)
            if old != new:
                self._moves.append(Move(key, old, new))
