"""Report what goes wrong in a node's greenlets: crashes, and resources that run out.

gevent's hub sees the exception of every greenlet and callback, even if another greenlet waits for the result.
Each counts as a crash, so a greenlet must return an expected error instead of raising it.
"""

import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag

from gossip.common.util.exhaustion import exhausted_resource
from gossip.core.events import Event
from gossip.server.log import daemon_events
from gossip.server.log.logger import NodeLog

_RECOVERY_S = 10.0  # longer than any component's retry interval, so a lasting shortfall is one episode


class Supervisor:
    """Holds the node's stop flag and exit status. `emit` logs an event that may affect its problems."""

    def __init__(self, log: NodeLog, emit: Callable[[Event], None]) -> None:
        self.log = log
        self.stopping = Flag()
        self.exit_status = 0
        self.emit = emit
        self._recovery_timers: dict[str, Greenlet] = {}

    @contextmanager
    def reporting_crashes(self) -> Iterator[None]:
        """Within the block, report the uncaught exceptions of the whole process as this node's."""
        hub = gevent.get_hub()
        previous = hub.print_exception
        hub.print_exception = self._report_crash
        try:
            yield
        finally:
            hub.print_exception = previous

    def _report_crash(
        self, context: object, kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        """Log an uncaught exception and set the exit status to 1, unless a resource is exhausted."""
        if resource := exhausted_resource(error):
            self.report_exhaustion(resource)
        elif kind is not KeyboardInterrupt:  # gevent passes that on to the main greenlet
            self.exit_status = 1
            event = daemon_events.GreenletCrashed if isinstance(context, Greenlet) else daemon_events.HubError
            self.log.emit(event(str(context), "".join(traceback.format_exception(kind, error, trace))))

    def report_exhaustion(self, resource: str) -> None:
        """Emit an event when `resource` first runs out, and another after ten quiet seconds. Never blocks."""
        if resource in self._recovery_timers:
            self._recovery_timers[resource].kill(block=False)
        else:
            self.emit(daemon_events.ResourceExhaustionBegan(resource))
        self._recovery_timers[resource] = gevent.spawn_later(_RECOVERY_S, self._report_recovery, resource)

    def _report_recovery(self, resource: str) -> None:
        del self._recovery_timers[resource]
        self.emit(daemon_events.ResourceExhaustionEnded(resource))
