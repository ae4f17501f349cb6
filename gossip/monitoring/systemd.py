"""Reports to the service manager, if there is one, with systemd's sd_notify protocol.

- A node is ready as soon as it listens. Whether it has joined is only in the status line: the first node of a
  cluster waits for others, and systemd must not end it for that.
- The watchdog gets a sign of life while the node is healthy, as `/healthz` defines it.
- Each message looks for the manager anew, so one that was restarted gets the next one. The socket stays the
  same: if there were no free descriptor for another one, the watchdog would end a node that is well.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from time import CLOCK_MONOTONIC, clock_gettime_ns

import gevent
from gevent import Greenlet, socket
from msgspec import Struct

from gossip.api import RunningNode
from gossip.commands import as_text
from gossip.core.text import format_count
from gossip.log.daemon_events import ServiceManagerUnreachable
from gossip.log.logger import NodeLog
from gossip.monitoring.health import TICK_S, NodeHealth

_SEND_TIMEOUT_S = 1.0
_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")


class ServiceManager(Struct, frozen=True):
    """A service manager: its socket, and how often it expects a sign of life (None: never)."""

    path: str
    watchdog_s: float | None = None

    def send(self, message: str, sock: socket.socket) -> None:
        sock.settimeout(_SEND_TIMEOUT_S)
        sock.connect("\0" + self.path[1:] if self.path.startswith("@") else self.path)
        sock.send(message.encode())


def pop_service_manager(environment: MutableMapping[str, str], pid: int) -> ServiceManager | None:
    """Remove the manager of process `pid` from an environment, so that no child reports to it; return it."""
    path, watchdog_us, watched_pid = (environment.pop(name, "") for name in _VARIABLES)
    if not path.startswith(("/", "@")):
        return None
    has_watchdog = watchdog_us.isascii() and watchdog_us.isdigit() and int(watchdog_us) > 0
    is_ours = watched_pid in ("", str(pid))
    return ServiceManager(path, int(watchdog_us) / 1e6 if has_watchdog and is_ours else None)


class SystemdNotifier:
    """Reports the state of one node to a manager, from `start` until `close`."""

    def __init__(self, node: RunningNode, health: NodeHealth, manager: ServiceManager, log: NodeLog) -> None:
        self._node = node
        self._health = health
        self._manager = manager
        self._log = log
        self._last_status = ""
        self._is_reachable = True
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._greenlet: Greenlet | None = None

    def start(self) -> Greenlet:
        self._greenlet = gevent.spawn(self._run)
        return self._greenlet

    def close(self) -> None:
        if self._greenlet is not None:
            self._greenlet.kill()
        self._sock.close()

    @contextmanager
    def reloading(self) -> Iterator[None]:
        """Report that a reload begins and, at the end of the `with` block, that it is over."""
        if not self._node.stopping.is_set():
            self._send("RELOADING=1", f"MONOTONIC_USEC={clock_gettime_ns(CLOCK_MONOTONIC) // 1000}")
        try:
            yield
        finally:
            if not self._node.stopping.is_set():
                self._send("READY=1")

    def _run(self) -> None:
        watchdog_s = self._manager.watchdog_s
        every_s = TICK_S if watchdog_s is None else min(TICK_S, watchdog_s / 2)
        is_ready_known = self._send("READY=1", *self._new_status())
        is_stopping = False
        while True:
            if is_stopping:
                gevent.sleep(every_s)
            elif self._node.stopping.wait(every_s):
                is_stopping = True
                self._send("STOPPING=1", "STATUS=stopping")
                continue
            self._health.tick(every_s)
            is_fed = watchdog_s is not None and self._health.why_unhealthy() is None
            news = [] if is_stopping else [*([] if is_ready_known else ["READY=1"]), *self._new_status()]
            is_ready_known = self._send(*(["WATCHDOG=1"] if is_fed else []), *news) or is_ready_known

    def _new_status(self) -> list[str]:
        """Return the status line, or nothing if it hasn't changed."""
        status = self._node.status()
        why = self._health.why_unhealthy() or self._health.why_not_ready()
        members = format_count(status.members, "member", "members")
        known = ", ".join(filter(None, (members, as_text.format_tombstone_counts(status.tombstones))))
        line = f"{known}; {f'not ready: {why}' if why else 'ready'}"
        if line == self._last_status:
            return []
        self._last_status = line
        return [f"STATUS={line}"]

    def _send(self, *assignments: str) -> bool:
        if not assignments:
            return True
        try:
            self._manager.send("\n".join(assignments), self._sock)
        except OSError as error:
            if self._is_reachable:
                self._log.emit(ServiceManagerUnreachable(self._manager.path, error.strerror or str(error)))
            self._is_reachable, self._last_status = False, ""
        else:
            self._is_reachable = True
        return self._is_reachable
