"""Report a node's state to its service manager with systemd's sd_notify protocol.

- READY=1 is sent as soon as the node listens. Only the status line shows whether it has joined, because the
  first node of a cluster waits for others and systemd must not kill it for that.
- The watchdog is fed while the node is healthy, as /healthz defines it.
- The socket is reconnected for each message, so a restarted manager receives the next one. It is never
  reopened: with no descriptor free, that would fail and the watchdog would kill a healthy node.
"""

from time import CLOCK_MONOTONIC, clock_gettime_ns

import gevent
from gevent import Greenlet, socket
from gevent.lock import Semaphore

from gossip.common.presentation.phrases import format_tombstone_counts
from gossip.core.text import format_count
from gossip.server.api import Problem, RunningNode
from gossip.server.log.cause_log import CauseLog
from gossip.server.log.daemon_events import ServiceManagerUnreachable
from gossip.server.log.logger import NodeLog
from gossip.server.problems.own_problems import describe_unreachable_manager
from gossip.server.problems.readiness import TICK_S, Readiness
from gossip.server.reload_steps import Participant
from gossip.server.service_manager import ServiceManager


class SystemdNotifier:
    """Sends one node's readiness, status and watchdog keep-alives to a service manager, from `start` to
    `close`.
    """

    def __init__(
        self, node: RunningNode, readiness: Readiness, manager: ServiceManager, log: NodeLog
    ) -> None:
        self._node = node
        self._readiness = readiness
        self._manager = manager
        self._last_status = ""
        self._is_ready_sent = False  # whether the latest READY=1, after the start or a reload, was accepted
        self._send_error = ""  # why the latest message was not accepted
        self._failures = CauseLog[ServiceManagerUnreachable](log.emit)
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        # A send waits while the manager's queue is full, and gevent allows one waiting writer per socket.
        self._send_lock = Semaphore()
        self._greenlet: Greenlet | None = None

    def start(self) -> None:
        """Report readiness and keep reporting in the background."""
        self._greenlet = gevent.spawn(self._run)

    def close(self) -> None:
        """Stop reporting and close the socket."""
        if self._greenlet is not None:
            self._greenlet.kill()
        self._sock.close()

    def list_problems(self) -> list[Problem]:
        """Return a problem if the service manager did not accept the latest message."""
        return (
            [describe_unreachable_manager(self._manager.path, self._send_error)] if self._send_error else []
        )

    @property
    def reload_steps(self) -> Participant:
        """Report RELOADING=1 before a reload and READY=1 after it, unless the node is stopping."""
        return Participant(on_request=self._report_reloading, settle=self._report_reloaded)

    def _report_reloading(self) -> None:
        if not self._node.stopping.is_set():
            self._send("RELOADING=1", f"MONOTONIC_USEC={clock_gettime_ns(CLOCK_MONOTONIC) // 1000}")

    def _report_reloaded(self) -> None:
        if not self._node.stopping.is_set():
            self._send("READY=1")

    def _run(self) -> None:
        """Tick the node's health and send keep-alives and status changes, forever. Repeats READY=1 until
        delivered.
        """
        watchdog_s = self._manager.watchdog_s
        interval_s = TICK_S if watchdog_s is None else min(TICK_S, watchdog_s / 2)
        self._send("READY=1", *self._new_status())
        is_stopping = False
        while True:
            if is_stopping:
                gevent.sleep(interval_s)
            elif self._node.stopping.wait(interval_s):
                is_stopping = True
                self._send("STOPPING=1", "STATUS=stopping")
                continue
            self._readiness.tick(interval_s)
            assignments = []
            if watchdog_s is not None and self._readiness.why_unhealthy() is None:
                assignments.append("WATCHDOG=1")
            if not is_stopping:
                if not self._is_ready_sent:
                    assignments.append("READY=1")
                assignments += self._new_status()
            self._send(*assignments)

    def _new_status(self) -> list[str]:
        """Return a list with the STATUS= assignment, or an empty list if the status has not changed."""
        status = self._node.status()
        why = self._readiness.why_unhealthy() or self._readiness.why_not_ready()
        members = format_count(status.members, "member", "members")
        known = ", ".join(filter(None, (members, format_tombstone_counts(status.tombstones))))
        line = f"{known}; {f'not ready: {why}' if why else 'ready'}"
        if line == self._last_status:
            return []
        self._last_status = line
        return [f"STATUS={line}"]

    def _send(self, *assignments: str) -> None:
        """Send the assignments, if any, as one message. A failure is logged if its reason is new."""
        if not assignments:
            return
        try:
            with self._send_lock:
                self._manager.send("\n".join(assignments), self._sock)
        except OSError as error:
            reason = error.strerror or str(error)
            self._failures.report(ServiceManagerUnreachable(self._manager.path, reason))
            self._send_error = reason
            self._last_status = ""
        else:
            self._send_error = ""
            self._failures.clear()
        if "READY=1" in assignments:
            self._is_ready_sent = not self._send_error
