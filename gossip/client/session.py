"""What a Cluster stands on: its node, and the thread that follows it.

It is apart from the Cluster. So a Cluster that nobody holds any more can end, although the thread goes on.
"""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Callable
from typing import Any, Protocol

from gossip.client.callbacks import LOG
from gossip.client.events import Events
from gossip.client.feed import Feed
from gossip.client.members import CLOSED_MESSAGE, NodeGone
from gossip.client.process import NodeProcess, release_inherited_nodes
from gossip.client.queries import QueryHandlers
from gossip.client.snapshot import MemberSnapshot
from gossip.client.timeouts import to_lock_timeout
from gossip.control.client import ControlClient

_FIRST_SYNC_TIMEOUT_S = 30.0


class Session(Protocol):
    """A node, as its Cluster uses it; NodeSession explains what each of these does."""

    @property
    def address(self) -> str: ...
    @property
    def where(self) -> str: ...
    @property
    def snapshot(self) -> MemberSnapshot: ...
    def run_command(self, *words: str, is_slow: bool = False) -> list[str]: ...
    def subscribe(self, events: Events) -> None: ...
    def register_handlers(self, answers: QueryHandlers) -> None: ...
    def wait_until_joined(self, join_s: float) -> None: ...
    def leave(self) -> None: ...
    def close(self) -> None: ...


class NodeSession:
    """A real node: one of this program's own, or any other that runs already.

    A process that was forked from this one follows the node by itself, from its first question on. It finds
    that out by its id: nobody tells Python of a fork in C, as in uWSGI.
    """

    def __init__(self, where: str, address: str, process: NodeProcess | None = None) -> None:
        self._where, self._address, self._process = where, address, process
        self._feeds: dict[int, Feed] = {}  # by process; those of others are left over from before a fork
        self._finalizer: Any = None
        self.is_closed = self._is_abandoned = False

    @property
    def process(self) -> NodeProcess | None:
        """The node's process, if this one has started it."""
        return self._process if self._process is not None and self._process.is_own else None

    @property
    def address(self) -> str:
        if self._process is not None:
            return self._process.address
        known = [feed.replica.snapshot for feed in list(self._feeds.values())]
        return (known[-1].own_address if known else "") or self._address

    @property
    def where(self) -> str:
        """What `Cluster.attach` takes in another process."""
        return self._where if self._process is None else self._process.where

    def start(self, connect: Callable[[], ControlClient], known: MemberSnapshot | None = None) -> None:
        """Follow the node. `connect` makes the first connection, in the thread that follows it.

        Until that is there, `known` is what is known, and nobody has to wait.
        """
        _sessions.add(self)
        workers = sys.modules.get("multiprocessing.util")
        if workers is not None:  # in a worker that it has forked, nothing else runs at the end
            self._finalizer = workers.Finalize(None, self.close, exitpriority=10)
        celery = sys.modules.get("celery.signals")
        if celery is not None:  # the same holds for its workers
            celery.worker_process_shutdown.connect(_close_all_sessions)
        self._ensure_feed(connect, known)

    def wait_for_first_sync(self) -> None:
        self._ensure_feed().has_members.wait(_FIRST_SYNC_TIMEOUT_S)

    def wait_until_joined(self, join_s: float) -> None:
        """Wait until the node has met the others, but for `join_s` at most; warn if it is alone then."""
        feed = self._ensure_feed()
        if not feed.is_complete.wait(to_lock_timeout(join_s)) and len(feed.replica.snapshot.members) == 1:
            LOG.warning("%s goes on alone: %s", self.address, feed.incomplete_reason)

    @property
    def snapshot(self) -> MemberSnapshot:
        """What it knows now; raise NodeGone or NodeFailed if it has ended."""
        return self._live_feed().replica.snapshot

    def run_command(self, *words: str, is_slow: bool = False) -> list[str]:
        return self._live_feed().run_command(*words, is_slow=is_slow)

    def subscribe(self, events: Events) -> None:
        self._live_feed().subscribe(events)

    def register_handlers(self, answers: QueryHandlers) -> None:
        self._live_feed().register_handlers(answers)

    def leave(self) -> None:
        """Stop the node, even one that another program has started, and close this."""
        if self.process is None:
            feed = self._live_feed()
            feed.run_command("stop")
            feed.wait_for_disconnect()
        self.close()

    def close(self) -> None:
        """End this, and the node if this has started it. Several threads may do so, and each waits for it."""
        self.is_closed = True
        if self._finalizer is not None:
            self._finalizer.cancel()
        if self._feed is not None:
            self._feed.close()
        if self.process is not None:
            self.process.stop()
        _sessions.discard(self)

    def abandon(self) -> None:
        """End this soon, and return at once: nobody holds its Cluster any more.

        Python calls this at any moment, in any thread, so it takes no lock. The thread does the rest.
        """
        feed = self._feed
        if self.is_closed or feed is None:
            _sessions.discard(self)
            return
        self.is_closed = self._is_abandoned = feed.is_closed = True
        if self.process is not None:
            self.process.begin_stop()
        feed.disconnect()

    def _on_feed_exit(self) -> None:
        if self._is_abandoned:
            if self.process is not None:
                LOG.warning("%s leaves, because nothing in the program holds its Cluster", self.address)
            self.close()

    def _live_feed(self) -> Feed:
        if self.is_closed:
            raise NodeGone(CLOSED_MESSAGE)
        feed = self._feed or self._ensure_feed()
        if feed.is_inherited and not feed.has_members.is_set():
            feed.has_members.wait(_FIRST_SYNC_TIMEOUT_S)  # what was known before the fork may be old
        if feed.error is not None:
            raise type(feed.error)(*feed.error.args)
        return feed

    def _ensure_feed(
        self, connect: Callable[[], ControlClient] | None = None, known: MemberSnapshot | None = None
    ) -> Feed:
        """Return what follows the node in this process; after a fork, begin anew.

        There is no lock: after a fork nobody may ever open it, and one from before gevent's patch would block
        all greenlets. But `setdefault` is one step for all threads.
        """
        here, before = os.getpid(), list(self._feeds.items())
        feed = self._feeds.get(here)
        if feed is None:
            pid = None if self._process is None else self._process.pid
            new = Feed(self.where, self.address, pid, before[-1][1].replica.snapshot if before else known)
            new.is_inherited = connect is None
            feed = self._feeds.setdefault(here, new)
            if feed is new:
                release_inherited_nodes()
                try:
                    new.start(connect, self._on_feed_exit)
                except RuntimeError as error:
                    del self._feeds[here]  # the next call tries again
                    gone = NodeGone(f"the node can't be followed: {error}")
                    new.close(gone)  # other threads may wait for it
                    raise gone from None
                for other, old in before:
                    self._feeds.pop(other)
                    old.release_after_fork()
        return feed

    @property
    def _feed(self) -> Feed | None:
        return self._feeds.get(os.getpid())


_sessions: set[NodeSession] = set()  # a Cluster in a variable is ended by Python's end, and by nothing else


def _close_all_sessions(**_: object) -> None:
    """Let all nodes leave at the same time, and wait until they have."""
    for process in filter(None, [session.process for session in list(_sessions)]):
        process.begin_stop()
    for session in list(_sessions):
        session.close()


atexit.register(_close_all_sessions)
