"""Wait for input on many sockets with one timer, instead of one greenlet per socket."""

from __future__ import annotations

import _socket
import select
from collections.abc import Callable
from time import monotonic
from typing import Any, NamedTuple

from gevent.monkey import get_original

from gossip.util.system import HAS_DEFER_ACCEPT


class _Waiting(NamedTuple):
    """A socket, the label that its owner gave it, and the monotonic time at which its wait ends."""

    sock: _socket.socket
    label: str
    deadline: float


class WaitingConnections:
    """A set of sockets, each of which waits up to `wait_s` for input.

    When a socket is readable, `is_over(sock)` decides whether its wait ends. `on_end(sock, label)` takes over
    each socket after its wait, including after a timeout. Both run in the event loop and must not block.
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
        # Use the unpatched versions, because gevent's may switch greenlets. epoll (Linux) scales better.
        self._ready = get_original("select", "epoll" if HAS_DEFER_ACCEPT else "poll")()
        self._waiting: dict[int, _Waiting] = {}  # by descriptor, oldest first

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, sock: _socket.socket, label: str = "") -> None:
        """Start waiting for input on `sock`. `label` is passed to `on_end`."""
        if not self._waiting:
            self._timer.start(self._poll)
        self._ready.register(sock.fileno(), select.POLLIN)
        self._waiting[sock.fileno()] = _Waiting(sock, label, monotonic() + self._wait_s)

    def end_oldest(self) -> None:
        """End the wait of the socket that was added first. The set must not be empty."""
        self._end(next(iter(self._waiting)))

    def close(self) -> None:
        """End all waits. No socket may be added afterwards."""
        self._timer.stop()
        while self._waiting:
            self.end_oldest()
        if HAS_DEFER_ACCEPT:
            self._ready.close()

    def _end(self, fd: int) -> None:
        waiting = self._waiting.pop(fd)
        self._ready.unregister(fd)
        self._on_end(waiting.sock, waiting.label)

    def _poll(self) -> None:
        """End the waits that input has completed or that have timed out."""
        for fd, _ in self._ready.poll(0):
            if self._is_over(self._waiting[fd].sock):
                self._end(fd)
        now = monotonic()
        while self._waiting and next(iter(self._waiting.values())).deadline <= now:
            self.end_oldest()
        if not self._waiting:
            self._timer.stop()
