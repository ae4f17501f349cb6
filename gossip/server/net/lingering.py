"""The lingering close: after a reply, half-close and discard input until the client closes too.

Data that arrives after a full close makes the kernel reset the connection, which destroys the part of the
reply still in transit. One timer polls all lingering connections, so they need no greenlets.
"""

import select
from time import monotonic
from typing import Any

from gevent import get_hub, socket

from gossip.common.util.system import HAS_DEFER_ACCEPT

_LINGER_S = 1.0  # how long a client has to close its side
_POLL_INTERVAL_S = 0.01
_CHUNK = 16_384
_DISCARD_CHUNKS_MAX = 8


class LingeringConnections:
    """Connections whose reply is complete. No method blocks."""

    def __init__(self) -> None:
        self._timer = get_hub().loop.timer(_POLL_INTERVAL_S, repeat=_POLL_INTERVAL_S)
        # Not gevent's poller, which may switch greenlets. epoll (Linux) scales better.
        self._poller: Any = select.epoll() if HAS_DEFER_ACCEPT else select.poll()
        self._sockets: dict[int, tuple[socket.socket, float]] = {}  # with their deadlines, oldest first

    def __len__(self) -> int:
        return len(self._sockets)

    def add(self, sock: socket.socket) -> None:
        """Take ownership of `sock`, half-close it, and close it within a second."""
        try:
            sock.shutdown(socket.SHUT_WR)
        except OSError:  # the client has disconnected
            sock.close()
            return
        if not self._sockets:
            self._timer.start(self._poll)
        fd = sock.fileno()
        self._poller.register(fd, select.POLLIN)
        self._sockets[fd] = sock, monotonic() + _LINGER_S

    def close_oldest(self) -> None:
        """Close the connection that was added first. There must be one."""
        fd = next(iter(self._sockets))
        discard_input(self._sockets[fd][0])
        self._close(fd)

    def close(self) -> None:
        """Close all connections. None may be added afterwards."""
        self._timer.stop()
        while self._sockets:
            self.close_oldest()
        if HAS_DEFER_ACCEPT:
            self._poller.close()

    def _close(self, fd: int) -> None:
        sock, _ = self._sockets.pop(fd)
        self._poller.unregister(fd)
        sock.close()

    def _poll(self) -> None:
        """Close the connections that their clients have closed, and those past their deadline."""
        for fd, _ in self._poller.poll(0):
            if discard_input(self._sockets[fd][0]):
                self._close(fd)
        now = monotonic()
        while self._sockets and next(iter(self._sockets.values()))[1] <= now:
            self.close_oldest()
        if not self._sockets:
            self._timer.stop()


def discard_input(sock: socket.socket) -> bool:
    """Discard up to 128 KiB of pending input without blocking. Return whether the peer is finished."""
    sock.settimeout(0.0)
    try:
        for _ in range(_DISCARD_CHUNKS_MAX):
            if not sock.recv(_CHUNK):
                return True
    except BlockingIOError:
        return False
    except OSError:  # reset
        return True
    return False
