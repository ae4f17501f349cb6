"""The indexes of blocking queries: each answer has one, which grows exactly when that answer changes.

A new index is the wall clock in milliseconds, and at least one more than the last, so it also grows across a
restart. A client that presents a higher index, from another node or from before the clock was set back,
raises the counter.
"""

import time
from collections.abc import Callable, Hashable
from hashlib import blake2b
from typing import Final, NamedTuple

from gossip.core.bounded_dict import put_bounded

_QUESTIONS_MAX: Final = 4096  # a forgotten question gets a new index, so its client wakes once for nothing
_AHEAD_MAX_MS: Final = 50 * 365 * 86_400_000  # keeps the index within the 14 digits that Lua prints


class Answer(NamedTuple):
    """An encoded answer, and its X-Consul-Index."""

    consul_index: int
    body: bytes


class Indexes:
    """The index and the digest of the latest answer to each question."""

    def __init__(self) -> None:
        self._latest: dict[Hashable, tuple[int, bytes]] = {}
        self._counter = 0

    def build_answer(self, question: Hashable, render: Callable[[int], bytes], salt: bytes) -> Answer:
        """Render an answer with its former index, or with a new one if its body or `salt` has changed."""
        index, digest = self._latest.get(question, (0, b""))
        body = render(index) if index else b""
        if blake2b(body + salt).digest() != digest:
            self._counter = index = max(self._counter + 1, int(1000 * time.time()))
            body = render(index)
        put_bounded(self._latest, question, (index, blake2b(body + salt).digest()), _QUESTIONS_MAX)
        return Answer(index, body)

    def overtake(self, question: Hashable, seen_index: int) -> bool:
        """If a client's index is ahead, but not absurd, make the next answer's higher, and return True."""
        index, _ = self._latest.get(question, (0, b""))
        if is_ahead := index < seen_index < 1000 * time.time() + _AHEAD_MAX_MS:
            self._counter = max(self._counter, seen_index)
            self._latest.pop(question, None)
        return is_ahead
