"""Report failing log sinks on the local terminal, because the log events about a failure may not arrive."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from gossip.config.sinks import is_local_sink
from gossip.core.events import Event
from gossip.core.settings import LogSettings
from gossip.core.text import printable
from gossip.log import daemon_events
from gossip.log.logger import NodeLog

if TYPE_CHECKING:
    pass


# Tells people on this machine when a sink takes no events: what the log says of that doesn't arrive.


class SinkStatus:
    """Track the log sinks that are failing. `failing` maps each to the reason; `print_line` informs the user."""

    def __init__(self, log: NodeLog, tell: Callable[[str], None]) -> None:
        self._log = log
        self.print_line = tell
        self.failing: dict[str, str] = {}

    def emit(self, event: Event) -> None:
        """Log an event from a log shipper. If a sink failed, recovered or refused an event, also print a
        line.
        """
        self._log.emit(event)
        match event:
            case daemon_events.ShippingFailed(sink, reason):
                self.failing[sink] = printable(reason)
                fate = "are lost" if is_local_sink(sink) else "wait in the spool"
                self.print_line(f"{sink} takes no events: {printable(reason)}; they {fate}")
            case daemon_events.ShippingResumed(sink):
                self.failing.pop(sink, None)
                self.print_line(f"{sink} takes events again")
            case daemon_events.EventRefused(sink, reason, _, name, path):
                self.print_line(
                    f"{sink} refuses an event {name}, which is in {path} now: {printable(reason)}"
                )


def logs_to_stdio(log: LogSettings) -> bool:
    """Return whether the log goes to stdout or stderr, where a separate warning would be a duplicate."""
    return log.file == "-" or not {"stdout", "stderr"}.isdisjoint(log.sinks)
