"""Blocking queries: give each answer an index, and let a client wait until that answer changes.

Every distinct question has its own `Answer`. While clients wait, one greenlet follows the node's events,
renders each of their questions once per change, and wakes the clients of those answers whose bytes differ.

A new index is the wall clock in microseconds, and at least one more than the last, so it also grows across a
restart. A client that presents a higher index, from another node or from before the clock was set back,
raises the counter.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from math import inf
from typing import Final

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from gevent.lock import Semaphore

from gossip.common.util.slices import enable_time_slicing, yield_if_due
from gossip.core.views.selection import DEPARTED_S
from gossip.features.consul.catalog import Catalog
from gossip.server.api import RunningNode

_IDLE_ANSWERS_MAX: Final = 4096  # a forgotten answer gets a new index, so its client wakes once for nothing
_POLL_S: Final = 1.0  # some changes, such as the end of a departure, have no event
_PAUSE_MIN_S: Final = 0.02
_REFRESH_TIME_SHARE: Final = 0.2  # the largest share of time spent on refreshes for waiting clients
_AHEAD_MAX_US: Final = 50 * 365 * 86_400 * 10**6  # keeps the index below 2**53, as JavaScript needs

Render = Callable[[Catalog, int], bytes]  # the body of an answer, given its index


class Answer:
    """The latest answer to one question. `changed` is set, and replaced, when the answer changes.

    `body` is valid only within `BlockingQueries.ask`, because it can take megabytes.
    """

    def __init__(self, render: Render) -> None:
        self.render = render
        self.index = 0
        self.body = b""
        self.digest = b""
        self.changed = Flag()
        self.clients = 0
        self.catalog: Catalog | None = None  # from which `body` was rendered


class BlockingQueries:
    """The answers of one node."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._lock = Semaphore()  # rendering yields, and an older result must not replace a newer one
        self._answers: dict[Hashable, Answer] = {}  # the least recently asked first
        self._index = 0
        self._catalog: Catalog | None = None
        self._revision: tuple[object, ...] = ()
        self._expires_at = inf
        self._follower: Greenlet | None = None

    @contextmanager
    def ask(self, question: Hashable, render: Render, seen_index: int) -> Iterator[Answer]:
        """Yield the current answer to `question`, and keep it current until the block ends. May block.

        `seen_index` is the client's index, or 0. The answer's index is not lower, unless that one is absurd.
        """
        answer = self._answers.pop(question, None) or Answer(render)
        self._answers[question] = answer
        answer.clients += 1
        try:
            self._forget_idle_answers()
            with self._lock:
                catalog = self._read_catalog()
                self._update(answer, catalog)
                if answer.index < seen_index < time.time_ns() // 1000 + _AHEAD_MAX_US:
                    self._index = max(self._index, seen_index)
                    self._render(answer, catalog, self._next_index())
            if self._follower is None:
                self._follower = gevent.spawn(self._follow_node)
            yield answer
        finally:
            answer.clients -= 1
            if not answer.clients:
                answer.body = b""
                answer.catalog = None

    def _forget_idle_answers(self) -> None:
        if len(self._answers) > _IDLE_ANSWERS_MAX:
            oldest = next((key for key, each in self._answers.items() if not each.clients), None)
            self._answers.pop(oldest, None)

    def _read_catalog(self) -> Catalog:
        """Return the current catalog: the same object as before, unless the node's view may have changed."""
        node = self._node
        status = node.status()
        services = node.config.current.services
        revision = (status.revision, status.blacklisted, node.history.revision, status.policy, services)
        now = time.monotonic()
        if self._catalog is None or revision != self._revision or now >= self._expires_at:
            self._catalog = Catalog(node.members(), node.blacklist(), services)
            departed = (view.tombstone_age_s or 0 for view in self._catalog.hosts if view.status == "left")
            self._expires_at = now + DEPARTED_S - max(departed, default=-inf)
            self._revision = revision
        return self._catalog

    def _update(self, answer: Answer, catalog: Catalog) -> None:
        """Bring an answer up to date. If that changes it, give it a new index and wake its clients."""
        if answer.catalog is catalog:
            return
        body = answer.render(catalog, answer.index) if answer.index else b""
        if blake2b(body).digest() == answer.digest:
            answer.body = body
            answer.catalog = catalog
            return
        self._render(answer, catalog, self._next_index())
        answer.changed.set()
        answer.changed = Flag()

    def _render(self, answer: Answer, catalog: Catalog, index: int) -> None:
        answer.body = answer.render(catalog, index)
        answer.digest = blake2b(answer.body).digest()
        answer.index = index
        answer.catalog = catalog

    def _next_index(self) -> int:
        self._index = max(self._index + 1, time.time_ns() // 1000)
        return self._index

    def _follow_node(self) -> None:
        """Update the answers that have clients after each of the node's events, until none has."""
        enable_time_slicing()
        has_event = Flag()
        unwatch = self._node.watch(lambda _: has_event.set())
        try:
            while wanted := [each for each in self._answers.values() if each.clients]:
                has_event.clear()
                began = time.monotonic()
                with self._lock:
                    catalog = self._read_catalog()
                    for answer in (each for each in wanted if each.clients):
                        self._update(answer, catalog)
                        yield_if_due()
                gevent.sleep(max(_PAUSE_MIN_S, (time.monotonic() - began) / _REFRESH_TIME_SHARE))
                has_event.wait(_POLL_S)
        finally:
            unwatch()
            self._follower = None
