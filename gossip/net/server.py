"""Building blocks shared by the gossip, HTTP and DNS servers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import gevent
from gevent import Greenlet, socket
from gevent.server import StreamServer

ACCEPT_BACKOFF_S = 0.1


def open_listening_socket(host: str, port: int, backlog: int) -> socket.socket:
    """Return a listening TCP socket, or raise OSError. The wildcard `::` also accepts IPv4 clients."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, host != "::")
        sock.bind((host, port))
        sock.listen(backlog)
    except BaseException:
        sock.close()
        raise
    return sock


def parse_listen_address(listen: str) -> tuple[str, int]:
    """Split a validated setting such as `http.listen` into IP and port. `:port` means 127.0.0.1."""
    host, _, port = listen.rpartition(":")
    return host.strip("[]") or "127.0.0.1", int(port)


class BackoffServer(StreamServer):  # type: ignore[misc]
    """A server that pauses accepting after a non-fatal error, such as running out of file descriptors.

    The owner must set `on_crash`, which receives any greenlet that dies of an exception.
    """

    on_crash: Callable[[Greenlet], None]

    def do_read(self) -> Any:
        """Accept one connection as gevent does. After a non-fatal error, pause accepting and return None."""
        try:
            return super().do_read()
        except OSError as error:
            if self.is_fatal_error(error):
                raise
            self.stop_accepting()
            resume = gevent.spawn_later(ACCEPT_BACKOFF_S, self._start_accepting_if_started)
            resume.link_exception(self.on_crash)
            return None
