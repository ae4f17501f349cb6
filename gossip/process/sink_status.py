"""Report failing log sinks on the local terminal, because the log events about a failure may not arrive."""

from __future__ import annotations

from collections.abc import Callable

from gossip.common.config.sinks import is_local_sink, parse_sink
from gossip.core.events import Event
from gossip.core.settings import LogSettings
from gossip.core.text import printable
from gossip.server.log import daemon_events
from gossip.server.log.logger import NodeLog


class SinkStatus:
    """Track failing log sinks. `failing` maps each to the reason; `print_line` informs the user."""

    def __init__(self, log: NodeLog, print_line: Callable[[str], None]) -> None:
        self._log = log
        self.print_line = print_line
        self.failing: dict[str, str] = {}

    def emit(self, event: Event) -> None:
        """Log an event from a log shipper. If a sink failed, recovered or refused an event, also print a
        line.
        """
        self._log.emit(event)
        match event:
            case daemon_events.ShippingFailed(sink, reason):
                self.failing[sink] = printable(reason)
                consequence = "are lost" if is_local_sink(sink) else "wait in the spool"
                self.print_line(f"{sink} is not accepting events: {printable(reason)}; events {consequence}")
            case daemon_events.ShippingResumed(sink):
                self.failing.pop(sink, None)
                self.print_line(f"{sink} is accepting events again")
            case daemon_events.BatchPartlyRefused(sink, reason, count, path):
                self.print_line(f"{sink} rejected {count} of a batch's events (copied to {path}): {reason}")
            case daemon_events.EventRefused(sink, reason, _, name, path):
                self.print_line(
                    f"{sink} rejected a {name} event, which was moved to {path}: {printable(reason)}"
                )


def logs_to_stdio(log: LogSettings) -> bool:
    """Return whether warnings are logged to stdout or stderr, where a separate one would be a duplicate."""
    streams = [sink for sink in map(parse_sink, log.sinks) if sink.kind in ("stdout", "stderr")]
    return log.file in ("-", "/dev/stdout", "/dev/stderr") or any(sink.level != "error" for sink in streams)
