"""The client's fast path for plain pulls, in which the client sends nothing and reads the legacy table.

A gevent socket creates two event loop watchers, and waits once for the connection and once for the reply. A
plain pull needs at most the second wait, and under load not even that. With 200 concurrent clients, this
socket saves about a third of a client's CPU time per pull. `fast_path.py` is the listener's counterpart.
"""

import gevent
from gevent import socket
from gevent.monkey import get_original


# Locust imports this module after its monkey patches, which replace the standard socket.
class ReadOnlySocket(get_original("socket", "SocketType")):  # type: ignore[misc]
    """A standard socket whose `recv`, and nothing else, cooperates with gevent.

    Make it non-blocking before connecting. Only the reading greenlet may close it.
    """

    _timeout_s: float | None = None
    _has_yielded = False

    def settimeout(self, timeout_s: float) -> None:
        """Set how long each `recv` may wait."""
        self._timeout_s = timeout_s

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return received bytes, or b"" at the end. Raise TimeoutError, or OSError if connecting failed."""
        if not self._has_yielded:
            self._has_yielded = True
            gevent.sleep(0)  # the reply often arrives while the other greenlets run
        while True:
            try:
                data: bytes = super().recv(size, flags)
            except BlockingIOError:
                socket.wait_read(self.fileno(), self._timeout_s)
            else:
                return data
