"""The session behind a Cluster: the node's process, and the Feed that follows the node.

The session is separate from the Cluster and holds no reference to it. The Cluster can therefore be garbage
collected while the feed's thread runs, which is the signal for the node to leave.
"""

import atexit
import os
import sys
from collections.abc import Callable
from typing import Any, Protocol

from gossip.client.callbacks import LOG
from gossip.client.connection import create_finder
from gossip.client.event_queue import Events
from gossip.client.feed import Feed
from gossip.client.members import CLOSED_MESSAGE, NodeGone
from gossip.client.process import NodeProcess, release_inherited_nodes
from gossip.client.queries import QueryHandlers
from gossip.client.snapshot import MemberSnapshot
from gossip.client.timeouts import to_lock_timeout
from gossip.common.control.client import ControlClient
from gossip.common.util.lifeline import ProgramState

_FIRST_SYNC_TIMEOUT_S = 30.0
_SETTLE_S = 2.0  # for a seed that starts at the same time, and for health checks
_JOIN_VERDICT_TIMEOUT_S = 30.0


class Session(Protocol):
    """The backend of a Cluster: NodeSession, which documents each member, or a simulated node."""

    @property
    def address(self) -> str: ...
    @property
    def where(self) -> str: ...
    @property
    def snapshot(self) -> MemberSnapshot: ...
    @property
    def process(self) -> NodeProcess | None: ...
    def run_command(self, *words: str, is_slow: bool = False) -> list[str]: ...
    def subscribe(self, events: Events) -> None: ...
    def register_handlers(self, answers: QueryHandlers) -> None: ...
    def wait_until_joined(self, join_s: float | None) -> None: ...
    def leave(self, error: BaseException | None) -> None: ...
    def close(self) -> None: ...


class NodeSession:
    """A session with a real node: one that this program started (`process`), or one that it attached to.

    Threads do not survive a fork, so a forked child starts its own Feed on first use. Forks are detected by
    comparing process ids, because a fork in C, as in uWSGI, runs none of Python's fork hooks.
    """

    def __init__(self, where: str, address: str, process: NodeProcess | None = None) -> None:
        # Inherited through a fork, so that a new worker finds a node that has moved.
        self._finder = create_finder(where)
        self._address = address
        self._process = process
        self._feeds: dict[int, Feed] = {}  # by pid; entries of other pids were inherited through a fork
        self._finalizer: Any = None
        self._warned_pid = os.getpid()  # the process that needs no warning about a fork
        self.is_closed = False
        self._is_abandoned = False

    @property
    def process(self) -> NodeProcess | None:
        """The node's process if the current process started it, otherwise None."""
        return self._process if self._process is not None and self._process.is_own else None

    @property
    def address(self) -> str:
        """The node's `ip:port`. For an attached node this can change when the node restarts."""
        if self._process is not None:
            return self._process.address
        snapshots = [feed.replica.snapshot for feed in list(self._feeds.values())]
        return (snapshots[-1].own_address if snapshots else "") or self._address

    @property
    def where(self) -> str:
        """The argument with which `Cluster.attach` reaches this node from another process."""
        return str(self._finder.target) if self._process is None else self._process.where

    def start(self, connect: Callable[[], ControlClient], snapshot: MemberSnapshot | None = None) -> None:
        """Start the feed, and arrange for the session to be closed when the program exits. Does not block.

        `connect` makes the first connection, in the feed's thread. `snapshot` is served until the first full
        sync.
        """
        _sessions.add(self)
        workers = sys.modules.get("multiprocessing.util")
        if workers is not None:  # multiprocessing's workers drop the `atexit` handlers that they inherit
            self._finalizer = workers.Finalize(None, self.close, exitpriority=10)
        celery = sys.modules.get("celery.signals")
        if celery is not None:  # so do Celery's workers
            celery.worker_process_shutdown.connect(_close_all_sessions)
        self._ensure_feed(connect, snapshot)

    def wait_for_first_sync(self) -> None:
        """Wait until the node has sent its member list. Return silently on timeout or failure."""
        self._ensure_feed().has_members.wait(_FIRST_SYNC_TIMEOUT_S)

    def wait_until_joined(self, join_s: float | None) -> None:
        """Wait up to `join_s` for the join and the first results of the checks. Warn unless it has joined.

        With None, wait `_SETTLE_S`, and then until the first attempt at joining has ended. A program that
        asks `oldest` only once, right after its start, would otherwise skip its job because a seed is silent.
        """
        feed = self._ensure_feed()
        feed.is_settled.wait(_SETTLE_S if join_s is None else to_lock_timeout(join_s))
        if join_s is None and not feed.replica.snapshot.has_joined:
            feed.has_join_verdict.wait(_JOIN_VERDICT_TIMEOUT_S)
        if feed.is_closed or feed.replica.snapshot.has_joined or feed.has_reported_unreached:
            return
        if feed.replica.is_alone:
            reason = feed.incomplete_reason or "no seed has responded"
            LOG.warning("%s is continuing without peers: %s", self.address, reason)
        else:
            reason = feed.incomplete_reason or "none of its peers has reached the cluster"
            LOG.warning("%s has not joined yet, so it neither leads nor owns keys: %s", self.address, reason)

    @property
    def snapshot(self) -> MemberSnapshot:
        """The current members. Raises NodeGone or NodeFailed as `_live_feed` does."""
        return self._live_feed().replica.snapshot

    def warn_once_if_forked(self) -> None:
        """Warn in each forked child that `oldest` elects a member, and not a process."""
        if self._warned_pid != os.getpid():
            self._warned_pid = os.getpid()
            LOG.warning(
                "this forked process is the same member (%s) as its parent and siblings, so they all get the "
                "same answer from oldest(); to elect one process, give each its own Cluster() after the fork",
                self.address,
            )

    def run_command(self, *words: str, is_slow: bool = False) -> list[str]:
        """Run a shell command on the node and return its output; see `Feed.run_command`."""
        return self._live_feed().run_command(*words, is_slow=is_slow)

    def subscribe(self, events: Events) -> None:
        """Deliver future events to `events`, until that queue is garbage collected."""
        self._live_feed().subscribe(events)

    def register_handlers(self, answers: QueryHandlers) -> None:
        """Make the node forward queries to the handlers; see `Feed.register_handlers`."""
        self._live_feed().register_handlers(answers)

    def leave(self, error: BaseException | None) -> None:
        """Stop the node, even if another program started it, and close the session. `error` is the cause."""
        if self.process is None:
            feed = self._live_feed()
            feed.run_command("stop")
            feed.wait_for_disconnect()
        else:
            self.process.exit_error = error
            self.process.begin_stop(ProgramState.LEFT)
        self.close()

    def close(self) -> None:
        """Close the feed, and stop the node if this process started it.

        Several threads may call this at once; each returns when the node has exited.
        """
        self.is_closed = True
        if self._finalizer is not None:
            self._finalizer.cancel()
        if self._feed is not None:
            self._feed.close()
        if self.process is not None:
            self.process.stop()
        _sessions.discard(self)

    def abandon(self) -> None:
        """Begin closing without blocking, because the Cluster was garbage collected.

        A finalizer can run at any moment in any thread, so this takes no lock. The feed's thread completes
        the close in `_on_feed_exit`.
        """
        feed = self._feed
        if self.is_closed or feed is None:
            _sessions.discard(self)
            return
        self.is_closed = True
        self._is_abandoned = True
        feed.is_closed = True
        if self.process is not None:
            self.process.begin_stop()
        feed.disconnect()

    def _on_feed_exit(self) -> None:
        """Finish closing an abandoned session. Runs in the feed's thread."""
        if self._is_abandoned:
            if self.process is not None:
                LOG.warning("%s is leaving because its Cluster was garbage-collected", self.address)
            self.close()

    def _live_feed(self) -> Feed:
        """Return this process's feed; after a fork, wait for its first sync.

        Raise the feed's error if the feed has failed. Raise NodeGone if the session is closed, and for as
        long as a limit of the node refuses the feed.
        """
        if self.is_closed:
            raise NodeGone(CLOSED_MESSAGE)
        feed = self._feed or self._ensure_feed()
        if feed.is_inherited and not feed.has_members.is_set():
            feed.has_members.wait(_FIRST_SYNC_TIMEOUT_S)  # the inherited snapshot may be stale
        if (error := feed.error or feed.refusal) is not None:
            raise type(error)(*error.args)
        return feed

    def _ensure_feed(
        self, connect: Callable[[], ControlClient] | None = None, snapshot: MemberSnapshot | None = None
    ) -> Feed:
        """Return this process's feed, starting one if there is none. Raise NodeGone if no thread can start.

        After a fork, the new feed begins with the inherited snapshot, and inherited connections are released.

        There is no lock: one inherited through a fork may never be released, and one created before gevent's
        monkey-patching would block all greenlets. The atomic `setdefault` decides which thread starts the
        feed.
        """
        own_pid = os.getpid()
        inherited = list(self._feeds.items())
        feed = self._feeds.get(own_pid)
        if feed is None:
            pid = None if self._process is None else self._process.pid
            if inherited:
                _, latest = inherited[-1]
                snapshot = latest.replica.snapshot
            new = Feed(self._finder if self._process is None else self.where, self.address, pid, snapshot)
            new.is_inherited = connect is None
            new.process = self._process
            feed = self._feeds.setdefault(own_pid, new)
            if feed is new:
                release_inherited_nodes()
                try:
                    new.start(connect, self._on_feed_exit)
                except RuntimeError as error:
                    del self._feeds[own_pid]  # the next call tries again
                    failure = NodeGone(f"can't subscribe to the node's updates: {error}")
                    new.close(failure)  # other threads may already be waiting on this feed
                    raise failure from None
                for other_pid, old in inherited:
                    self._feeds.pop(other_pid)
                    old.release_after_fork()
        return feed

    @property
    def _feed(self) -> Feed | None:
        return self._feeds.get(os.getpid())


_sessions: set[NodeSession] = set()  # open sessions, to be closed when the interpreter exits


def _close_all_sessions(**_: object) -> None:
    """Stop all of this process's nodes in parallel and wait for them. Accepts Celery's signal arguments."""
    is_interactive = hasattr(sys, "ps1")  # the prompt survives exceptions
    uncaught = None if is_interactive else getattr(sys, "last_exc", None)
    for process in filter(None, [session.process for session in list(_sessions)]):
        process.exit_error = uncaught
        process.begin_stop()
    for session in list(_sessions):
        session.close()


atexit.register(_close_all_sessions)
