"""TODO: split from gossip/net/listener.py."""

from __future__ import annotations

import _socket
import select
from collections.abc import Callable
from time import monotonic
from typing import Any, NamedTuple

from gevent.monkey import get_original

from gossip.util.system import HAS_DEFER_ACCEPT


class _Waiting(NamedTuple):
    sock: _socket.socket
    label: str
    deadline: float


class WaitingConnections:
    """Some connections, each with a text about it.

    When something has come, `is_over(sock)` tells whether that ends the wait. `on_end(sock, about)` gets each
    connection after its wait, also if the time was up.
    """

    def __init__(
        self,
        loop: Any,
        poll_interval_s: float,
        wait_s: float,
        is_over: Callable[[_socket.socket], bool],
        on_end: Callable[[_socket.socket, str], object],
    ) -> None:
        self._timer = loop.timer(poll_interval_s, repeat=poll_interval_s)
        self._wait_s = wait_s
        self._is_over = is_over
        self._on_end = on_end
        # gevent's versions are made for waiting. `poll` takes longer with many connections.
        self._ready = get_original("select", "epoll" if HAS_DEFER_ACCEPT else "poll")()
        self._waiting: dict[int, _Waiting] = {}  # by descriptor, the longest first

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, sock: _socket.socket, label: str = "") -> None:
        """Wait for something to come on this connection."""
        if not self._waiting:
            self._timer.start(self._poll)
        self._ready.register(sock.fileno(), select.POLLIN)
        self._waiting[sock.fileno()] = _Waiting(sock, label, monotonic() + self._wait_s)

    def end_oldest(self) -> None:
        self._end(next(iter(self._waiting)))

    def close(self) -> None:
        """End all waits; don't add any after this."""
        self._timer.stop()
        while self._waiting:
            self.end_oldest()
        if HAS_DEFER_ACCEPT:
            self._ready.close()

    def _end(self, fd: int) -> None:
        one = self._waiting.pop(fd)
        self._ready.unregister(fd)
        self._on_end(one.sock, one.label)

    def _poll(self) -> None:
        for fd, _ in self._ready.poll(0):
            if self._is_over(self._waiting[fd].sock):
                self._end(fd)
        now = monotonic()
        while self._waiting and next(iter(self._waiting.values())).deadline <= now:
            self.end_oldest()
        if not self._waiting:
            self._timer.stop()
