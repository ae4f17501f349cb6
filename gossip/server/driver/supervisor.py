"""Supervise a node's greenlets, so that none can die unnoticed."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from types import TracebackType

from gevent import Greenlet
from gevent.event import Event as Flag

from gossip.common.util.exhaustion import exhausted_resource
from gossip.server.log.daemon_events import GreenletCrashed, HubError
from gossip.server.log.logger import NodeLog


class Supervisor:
    """Reports crashes, and holds the node's stop flag and exit status."""

    def __init__(self, log: NodeLog, report_exhaustion: Callable[[str], None]) -> None:
        self.log = log
        self.report_exhaustion = report_exhaustion
        self.stopping = Flag()
        self.exit_status = 0

    def report_error(
        self, context: object, kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        """Log an uncaught exception and set the exit status to 1, unless a resource is exhausted.

        This replaces the hub's `print_exception`, and so sees every greenlet and every callback. A greenlet
        must therefore return an expected error instead of raising it.
        """
        if resource := exhausted_resource(error):
            self.report_exhaustion(resource)
        elif kind is not KeyboardInterrupt:  # gevent passes that on to the main greenlet
            self.exit_status = 1
            event = GreenletCrashed if isinstance(context, Greenlet) else HubError
            self.log.emit(event(str(context), "".join(traceback.format_exception(kind, error, trace))))
