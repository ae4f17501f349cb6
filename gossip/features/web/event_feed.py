"""Stream the log events of running nodes to the ring page, as server-sent events.

A browser first gets the recent history and a "picture" of each node, which is a snapshot of its member table
(see `static/state.js`), and then the log lines. The nodes are observed only while a browser is connected.
Each browser has a bounded queue. If it overflows, it is discarded, and the browser gets new snapshots.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import gevent
import msgspec
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.common.presentation.timeline import build_timeline
from gossip.common.util.slices import in_slices
from gossip.core.events import Event
from gossip.core.views.models import ConvergenceView, filter_former_members
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.server.api import RunningNode
from gossip.server.log.logger import EventLog, NodeLog, format_timestamp

_BATCH_S = 0.05
_CONVERGENCE_POLL_S = 0.25  # how often to check how far a change has spread
_CONDITIONS_POLL_S = 1.0  # as often as the cluster page, because a refresh reads every host
_HEARTBEAT_S = 5.0  # on an idle stream; the browser detects a frozen node, and the node a closed browser
_QUEUED_LINES_MAX = 5000  # per browser
_HISTORY_LINES_MAX = 40
_DEBUG_EVENTS_MAX = 50  # per _BATCH_S


class Viewer:
    """The queue of log lines for one browser."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.has_lines = Flag()
        self.is_behind = True  # needs snapshots before any further line

    def put(self, line: bytes) -> None:
        """Queue a line, unless the viewer is behind. On overflow, discard the queue and mark it as behind."""
        if self.is_behind:
            return
        self.lines.append(line)
        if len(self.lines) > _QUEUED_LINES_MAX:
            self.lines.clear()
            self.is_behind = True
        self.has_lines.set()

    def take(self) -> bytes:
        """Empty the queue, and return its lines as one server-sent event. An empty one is a heartbeat."""
        lines = self.lines
        self.lines = []
        self.has_lines.clear()
        return b"data: [%s]\n\n" % b",".join(line.rstrip(b"\n") for line in lines)


class EventFeed:
    """Broadcast the events of `nodes` to all browsers.

    `hosts` feeds the first node's cluster page, and decides the condition of each host for the ring too.
    `props` returns the state of a demo's controls.
    """

    def __init__(
        self,
        nodes: Sequence[RunningNode],
        hosts: ClusterFeed,
        props: Callable[[], Mapping[str, Any]] | None = None,
    ) -> None:
        self._nodes = {str(node.address): node for node in nodes}
        self._first = nodes[0]
        self._hosts = hosts
        self._props = props
        self._viewers: set[Viewer] = set()
        self._unsubscribers: list[Callable[[], None]] = []
        self._debug_count = 0
        self._debug_window_start = 0.0
        self.render_dropped: Callable[[int], bytes] | None = None  # unused: `write` accepts every line
        self._log = EventLog(self, "debug")

    @property
    def has_viewers(self) -> bool:
        """Whether a browser is connected. A disconnection is noticed within two heartbeats."""
        return bool(self._viewers)

    def _log_event(self, log: NodeLog, event: Event) -> None:
        """Log an event, rate-limiting the debug level: a malicious member can cause any number of those."""
        if event.level == "debug":
            now = time.monotonic()
            if now > self._debug_window_start + _BATCH_S:
                self._debug_window_start = now
                self._debug_count = 0
            self._debug_count += 1
            if self._debug_count > _DEBUG_EVENTS_MAX:
                return
        log.emit(event)

    def write(self, line: bytes) -> None:
        """Queue a rendered log line for every browser."""
        for viewer in self._viewers:
            viewer.put(line)

    def publish_change(self, address: str | None) -> None:
        """Publish what no log line reports after a demo action: the controls, and the node at `address`."""
        if address in self._nodes:
            self.write(_encode_picture(self._nodes[address]))
        if self._props is not None:
            self.write(_encode_line("stage", self._first, self._props()))

    def stream(self) -> Iterator[bytes]:
        """Yield server-sent events for one browser, until the generator is closed."""
        viewer = Viewer()
        if not self._viewers:
            self._unsubscribers = [
                node.watch(partial(self._log_event, self._log.bind(address)))
                for address, node in self._nodes.items()
            ]
        self._viewers.add(viewer)
        try:
            yield b"retry: 1000\n\n"
            last_spread: ConvergenceView | None = None
            last_conditions: Mapping[str, str] = {}
            sent_at = polled_at = time.monotonic()
            while True:
                if viewer.is_behind:
                    last_conditions = self._hosts.read_conditions()
                    yield from self._catch_up(viewer, last_conditions)
                if time.monotonic() >= polled_at + _CONDITIONS_POLL_S:
                    polled_at = time.monotonic()
                    if (conditions := self._hosts.read_conditions()) != last_conditions:
                        viewer.put(_encode_line("conditions", self._first, {"members": conditions}))
                        last_conditions = conditions
                # With several nodes, the browser computes the spread from their logs.
                spread = self._first.convergence() if len(self._nodes) == 1 else None
                if spread is not None:
                    spread = replace(spread, since_s=0.0)
                if spread is not None and spread != last_spread:
                    fields = msgspec.to_builtins(spread)
                    del fields["since_s"]
                    viewer.put(_encode_line("spread", self._first, fields))
                    last_spread = spread
                is_spreading = spread is not None and spread.took_s is None
                if viewer.has_lines.wait(_CONVERGENCE_POLL_S if is_spreading else _CONDITIONS_POLL_S):
                    gevent.sleep(_BATCH_S)
                    if viewer.is_behind:
                        continue
                elif time.monotonic() < sent_at + _HEARTBEAT_S:
                    continue
                sent_at = time.monotonic()
                yield viewer.take()
        finally:
            self._viewers.discard(viewer)
            if not self._viewers:
                for unsubscribe in self._unsubscribers:
                    unsubscribe()

    def _catch_up(self, viewer: Viewer, conditions: Mapping[str, str]) -> Iterator[bytes]:
        """Yield the history, a snapshot of each node, and the lines logged while the snapshots were taken."""
        hosts = self._first.directory.list_everyone()
        viewer.is_behind = False
        past = build_timeline(self._first.history.entries_by_id(), hosts)[-_HISTORY_LINES_MAX:]
        lines = [{"at": each.at, "about": each.about[0], "text": f"{each.who} {each.what}"} for each in past]
        if lines:
            viewer.put(_encode_line("past", self._first, {"lines": lines}))
        for node in list(self._nodes.values()):
            viewer.put(_encode_picture(node))
            gevent.sleep(0)
        viewer.put(_encode_line("conditions", self._first, {"members": conditions}))
        if self._props is not None:
            viewer.put(_encode_line("stage", self._first, self._props()))
        yield viewer.take()


def _encode_picture(node: RunningNode) -> bytes:
    """Return the "picture" line: a node's members and tombstones, or only its own row if it is stopped."""
    status = node.status()
    members = node.members()
    seen = [*members, *filter_former_members(node.blacklist())] if node.is_up else members[:1]
    rows = [
        (view.address, view.state, view.timestamp, view.status, view.name or "", view.tags)
        for view in in_slices(seen)
        if not view.displaced  # the ring shows addresses
    ]
    strategy = status.strategy if node.is_up else None
    runs = {"runs": node.is_up, "strategy": strategy, "trust": status.trust}
    return _encode_line("picture", node, {**runs, "rows": rows})


def _encode_line(event: str, node: RunningNode, fields: Mapping[str, object]) -> bytes:
    """Return a synthetic log line of `node` as JSON, stamped with the current time."""
    head = {"ts": format_timestamp(time.time_ns()), "event": event, "node": str(node.address)}
    return msgspec.json.encode({**head, **fields})
