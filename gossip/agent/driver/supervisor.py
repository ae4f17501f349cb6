"""Supervise a node's greenlets, so that none can die unnoticed."""

from __future__ import annotations

import traceback
from collections.abc import Callable

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag

from gossip.log.daemon_events import GreenletCrashed
from gossip.log.logger import NodeLog
from gossip.util.exhaustion import exhausted_resource


class Supervisor:
    """Reports crashes, and holds the node's stop flag and exit status."""

    def __init__(self, log: NodeLog, report_exhaustion: Callable[[str], None]) -> None:
        self.log = log
        self.report_exhaustion = report_exhaustion
        self.stopping = Flag()
        self.exit_status = 0

    def spawn(self, function: Callable[..., object], *args: object) -> Greenlet:
        """Start a greenlet whose exception, if any, goes to `report_crash`."""
        greenlet = gevent.spawn(function, *args)
        greenlet.link_exception(self.report_crash)
        return greenlet

    def report_crash(self, greenlet: Greenlet) -> None:
        """Log a greenlet's exception and set the exit status to 1, unless a resource is exhausted."""
        if resource := exhausted_resource(greenlet.exception):
            self.report_exhaustion(resource)
            return
        self.exit_status = 1
        trace = "".join(traceback.format_exception(greenlet.exception))
        self.log.emit(GreenletCrashed(str(greenlet), trace))

    def stop_after_crash(self, greenlet: Greenlet) -> None:
        """Report the crash of a greenlet without which the node cannot work, and stop the node."""
        self.report_crash(greenlet)
        self.stopping.set()
