"""What happens at some nodes, for browsers: the past, a picture of each node, then the lines of their logs.

`static/state.js` says what a picture is. The nodes are watched only while somebody looks. A browser that
reads too slowly loses all lines that wait for it, and gets new pictures instead.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import gevent
import msgspec
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.api import RunningNode
from gossip.core.events import Event
from gossip.core.views.models import ConvergenceView, filter_former_members
from gossip.core.views.timeline import build_timeline
from gossip.log.logger import EventLog, NodeLog, format_timestamp
from gossip.util.slices import in_slices

_BATCH_S = 0.05
_CONVERGENCE_POLL_S = 0.25  # how often the spread of a change is looked up
_HEARTBEAT_S = 5.0  # after so long without news, a sign of life finds out whether the browser is there
_QUEUED_LINES_MAX = 5000  # lines
_HISTORY_LINES_MAX = 40  # things that happened before
_DEBUG_EVENTS_MAX = 50  # events of level debug in _BATCH_S


class Viewer:
    """One browser: the lines that wait for it."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.has_lines = Flag()
        self.is_behind = True  # it needs pictures

    def put(self, line: bytes) -> None:
        """Add a line; drop all if there are too many."""
        if self.is_behind:
            return
        self.lines.append(line)
        if len(self.lines) > _QUEUED_LINES_MAX:
            self.lines.clear()
            self.is_behind = True
        self.has_lines.set()

    def take(self) -> bytes:
        """Return the lines that wait, as one event."""
        lines, self.lines = self.lines, []
        self.has_lines.clear()
        return b"data: [%s]\n\n" % b",".join(line.rstrip(b"\n") for line in lines) if lines else b""


class EventFeed:
    """Sends what happens at `nodes`; `props` returns what a demo's page needs for its controls."""

    def __init__(
        self, nodes: Sequence[RunningNode], props: Callable[[], Mapping[str, Any]] | None = None
    ) -> None:
        self._nodes, self._first = {str(node.address): node for node in nodes}, nodes[0]
        self._props = props
        self._viewers: set[Viewer] = set()
        self._unsubscribers: list[Callable[[], None]] = []
        self._debug_count, self._debug_window_start = 0, 0.0
        self.render_dropped: Callable[[int], bytes] | None = None  # nothing is dropped on the way to `write`
        self._log = EventLog(self, "debug")

    def _log_event(self, log: NodeLog, event: Event) -> None:
        """Log an event. Leave out most details if there are many: a liar can cause any number of them."""
        if event.level == "debug":
            now = time.monotonic()
            if now > self._debug_window_start + _BATCH_S:
                self._debug_window_start, self._debug_count = now, 0
            self._debug_count += 1
            if self._debug_count > _DEBUG_EVENTS_MAX:
                return
        log.emit(event)

    def write(self, line: bytes) -> None:
        """Take a line of a node's log, and keep it for all who look."""
        for viewer in self._viewers:
            viewer.put(line)

    def publish_change(self, address: str | None) -> None:
        """Show what an act has changed that no line of a log tells: the controls, and whether a node runs."""
        if address in self._nodes:
            self.write(_encode_picture(self._nodes[address]))
        if self._props is not None:
            self.write(_encode_line("stage", self._first, self._props()))

    def stream(self) -> Iterator[bytes]:
        """Yield server-sent events until the browser leaves."""
        viewer = Viewer()
        if not self._viewers:
            self._unsubscribers = [
                node.watch(partial(self._log_event, self._log.bind(address)))
                for address, node in self._nodes.items()
            ]
        self._viewers.add(viewer)
        try:
            yield b"retry: 1000\n\n"
            told: ConvergenceView | None = None
            while True:
                if viewer.is_behind:
                    yield from self._catch_up(viewer)
                # With several nodes, their lines tell how far a change has come.
                spread = self._first.convergence() if len(self._nodes) == 1 else None
                if spread is not None:
                    spread = replace(spread, since_s=0.0)
                if spread is not None and spread != told:
                    fields = msgspec.to_builtins(spread)
                    del fields["since_s"]
                    viewer.put(_encode_line("spread", self._first, fields))
                    told = spread
                is_open = spread is not None and spread.took_s is None
                if viewer.has_lines.wait(_CONVERGENCE_POLL_S if is_open else _HEARTBEAT_S):
                    gevent.sleep(_BATCH_S)
                    if said := viewer.take():
                        yield said
                elif not is_open:
                    yield b":\n\n"
        finally:
            self._viewers.discard(viewer)
            if not self._viewers:
                for end in self._unsubscribers:
                    end()

    def _catch_up(self, viewer: Viewer) -> Iterator[bytes]:
        """Yield the past, a picture of each node, and what has happened since the first was made."""
        viewer.is_behind = False
        past = build_timeline(self._first.history.entries_by_id())[-_HISTORY_LINES_MAX:]
        said = [{"at": each.at, "about": each.about[0], "text": f"{each.who} {each.what}"} for each in past]
        if said:
            viewer.put(_encode_line("past", self._first, {"lines": said}))
        for node in list(self._nodes.values()):
            viewer.put(_encode_picture(node))
            gevent.sleep(0)
        if self._props is not None:
            viewer.put(_encode_line("stage", self._first, self._props()))
        yield viewer.take()


def _encode_picture(node: RunningNode) -> bytes:
    status, members = node.status(), node.members()
    seen = [*members, *filter_former_members(node.blacklist())] if node.is_up else members[:1]
    rows = [
        (view.address, view.state, view.timestamp, view.status, view.name or "", view.tags)
        for view in in_slices(seen)
    ]
    strategy = status.strategy if node.is_up else None
    runs = {"runs": node.is_up, "strategy": strategy, "trust": status.trust}
    return _encode_line("picture", node, {**runs, "rows": rows})


def _encode_line(event: str, node: RunningNode, fields: Mapping[str, object]) -> bytes:
    head = {"ts": format_timestamp(time.time_ns()), "event": event, "node": str(node.address)}
    return msgspec.json.encode({**head, **fields})
