"""TODO: split from gossip/net/listener.py."""

from __future__ import annotations

import _socket
import select
from collections.abc import Callable
from time import monotonic
from typing import Any, NamedTuple

from gevent.monkey import get_original

from gossip.util.system import SPEAKS_AT_ONCE


class _One(NamedTuple):
    sock: _socket.socket
    about: str
    until: float


class Held:
    """Some connections, each with a text about it.

    When something has come, `is_over(sock)` tells whether that ends the wait. `on_end(sock, about)` gets each
    connection after its wait, also if the time was up.
    """

    def __init__(
        self,
        loop: Any,
        look_every_s: float,
        wait_s: float,
        is_over: Callable[[_socket.socket], bool],
        on_end: Callable[[_socket.socket, str], object],
    ) -> None:
        self._timer = loop.timer(look_every_s, repeat=look_every_s)
        self._wait_s = wait_s
        self._is_over = is_over
        self._on_end = on_end
        # gevent's versions are made for waiting. `poll` takes longer with many connections.
        self._ready = get_original("select", "epoll" if SPEAKS_AT_ONCE else "poll")()
        self._held: dict[int, _One] = {}  # by descriptor, the longest first

    def __len__(self) -> int:
        return len(self._held)

    def add(self, sock: _socket.socket, about: str = "") -> None:
        """Wait for something to come on this connection."""
        if not self._held:
            self._timer.start(self._look)
        self._ready.register(sock.fileno(), select.POLLIN)
        self._held[sock.fileno()] = _One(sock, about, monotonic() + self._wait_s)

    def end_longest(self) -> None:
        self._end(next(iter(self._held)))

    def close(self) -> None:
        """End all waits; don't add any after this."""
        self._timer.stop()
        while self._held:
            self.end_longest()
        if SPEAKS_AT_ONCE:
            self._ready.close()

    def _end(self, fd: int) -> None:
        one = self._held.pop(fd)
        self._ready.unregister(fd)
        self._on_end(one.sock, one.about)

    def _look(self) -> None:
        for fd, _ in self._ready.poll(0):
            if self._is_over(self._held[fd].sock):
                self._end(fd)
        now = monotonic()
        while self._held and next(iter(self._held.values())).until <= now:
            self.end_longest()
        if not self._held:
            self._timer.stop()
