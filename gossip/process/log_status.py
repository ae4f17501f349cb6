"""Track the log destinations that fail or lose events.

Failures are also reported on the local terminal, because the log events about them may not arrive.
"""

import time
from collections.abc import Callable, Iterator

from gossip.common.config.sinks import is_local_sink, list_sinks
from gossip.core.events import Event
from gossip.core.settings import LogSettings
from gossip.core.text import printable
from gossip.server.api import Problem
from gossip.server.log import daemon_events
from gossip.server.log.cause_log import CauseLog
from gossip.server.log.logger import NodeLog
from gossip.server.log.router import LogRouter
from gossip.server.problems.own_problems import describe_log_loss, describe_unsaved_offset

_LOCAL = "the local log"
_QUIET_S = 60.0  # a loss counts as over after this time without another


class SinkStatus:
    """Track failing log sinks. `failing` maps each to its latest reason; `print_line` informs the user."""

    def __init__(self, log: NodeLog, print_line: Callable[[str], None]) -> None:
        self._log = log
        self.print_line = print_line
        self.failing: dict[str, str] = {}
        self._causes: dict[str, CauseLog[daemon_events.ShippingFailed]] = {}

    def forget(self, sink: str) -> None:
        """Drop the failure of a sink that a reload has removed or replaced."""
        self.failing.pop(sink, None)
        if causes := self._causes.pop(sink, None):
            causes.clear()

    def emit(self, event: Event) -> None:
        """Log an event from a log shipper. If a sink failed, recovered or refused an event, also print a
        line.
        """
        if isinstance(event, daemon_events.ShippingFailed):
            self._record_failure(event)
            return
        self._log.emit(event)
        match event:
            case daemon_events.ShippingResumed(sink):
                self.failing.pop(sink, None)
                self.print_line(f"{sink} is accepting events again")
            case daemon_events.BatchPartlyRefused(sink, reason, count, path):
                self.print_line(f"{sink} rejected {count} of a batch's events (copied to {path}): {reason}")
            case daemon_events.EventRefused(sink, reason, _, name, path):
                self.print_line(
                    f"{sink} rejected a {name} event, which was moved to {path}: {printable(reason)}"
                )

    def _record_failure(self, event: daemon_events.ShippingFailed) -> None:
        causes = self._causes.setdefault(event.sink, CauseLog(self._log_failure))
        if event.sink not in self.failing:
            causes.clear()
        self.failing[event.sink] = printable(event.reason)
        causes.report(event)

    def _log_failure(self, event: daemon_events.ShippingFailed) -> None:
        sink = event.sink
        if sink in self.failing:  # a delayed report may come after the recovery
            self._log.emit(event)
            consequence = "wait in memory" if is_local_sink(sink) else "wait in the spool"
            self.print_line(f"{sink} is not accepting events: {self.failing[sink]}; events {consequence}")


def logs_to_stdio(log: LogSettings) -> bool:
    """Return whether warnings are logged to stdout or stderr, where a separate one would be a duplicate."""
    return any(sink.stream_fd is not None and sink.level != "error" for _, sink in list_sinks(log))


class LogLossWatch:
    """Lists a problem for each counter of lost events that has grown recently.

    Create it before shipping starts, because some counters survive a restart.
    """

    def __init__(self, router: LogRouter) -> None:
        self._router = router
        self._counts = dict(self._read_counts())
        self._grew_at: dict[Problem, float] = {}

    def list_problems(self) -> Iterator[Problem]:
        """Yield the current problems. Call this regularly, because it samples the counters."""
        now = time.monotonic()
        counts = dict(self._read_counts())
        self._grew_at = {problem: at for problem, at in self._grew_at.items() if problem in counts}
        for problem, count in counts.items():
            if count > self._counts.get(problem, count):
                self._grew_at[problem] = now
        self._counts = counts
        yield from (problem for problem, at in self._grew_at.items() if now - at < _QUIET_S)
        yield from (
            describe_unsaved_offset(each.name, each.save_error)
            for each in self._router.shipper_views()
            if each.save_error
        )

    def _read_counts(self) -> Iterator[tuple[Problem, int]]:
        """Yield each way to lose events, and how many were lost that way."""
        remedy = "log to a faster destination, or raise log.level"
        yield describe_log_loss(_LOCAL, "it is too slow", remedy), self._router.dropped_as_slow
        remedy = "look for shipping_failed in the log, which gives the reason, or raise log.buffer_max_events"
        why = "writes failed until the buffer was full"
        yield describe_log_loss(_LOCAL, why, remedy), self._router.dropped_while_failing
        for sink in self._router.shipper_views():
            remedy = "repair the collector, or raise log.spool_max_bytes"
            yield describe_log_loss(sink.name, "the spool is full", remedy), sink.dropped
            remedy = "look for event_refused or batch_partly_refused in the log, which give the reason"
            yield describe_log_loss(sink.name, "the collector rejects them", remedy), sink.refused
