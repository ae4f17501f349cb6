"""Building blocks shared by the gossip, HTTP and DNS servers."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import gevent
from gevent import socket
from gevent.server import StreamServer

_ACCEPT_BACKOFF_S = 0.1


def open_listening_socket(host: str, port: int, backlog: int) -> socket.socket:
    """Return a listening TCP socket, or raise OSError. The wildcard `::` also accepts IPv4 clients."""
    with _bound_socket(host, port, socket.SOCK_STREAM) as sock:
        sock.listen(backlog)
    return sock


def try_binding(host: str, port: int) -> None:
    """Raise OSError if a TCP server could not start at this address. No client can connect meanwhile."""
    with _bound_socket(host, port, socket.SOCK_STREAM) as sock:
        sock.close()


def open_datagram_socket(host: str, port: int) -> socket.socket:
    """Return a bound, non-blocking UDP socket, or raise OSError. The wildcard `::` also receives IPv4."""
    with _bound_socket(host, port, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
    return sock


@contextmanager
def _bound_socket(host: str, port: int, kind: int) -> Iterator[socket.socket]:
    """Yield a bound socket for further setup. Close it only if binding or the block raises.

    On a kernel without IPv6, the wildcard `::` means all IPv4 addresses.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        sock = socket.socket(family, kind)
    except OSError as error:
        if host != "::" or error.errno != errno.EAFNOSUPPORT:
            raise
        host = "0.0.0.0"
        family = socket.AF_INET
        sock = socket.socket(family, kind)
    try:
        if kind == socket.SOCK_STREAM:  # with UDP, the option would let two servers share the port
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, host != "::")
        sock.bind((host, port))
        yield sock
    except BaseException:
        sock.close()
        raise


def parse_listen_address(listen: str) -> tuple[str, int]:
    """Split a validated setting such as `http.listen` into IP and port. `:port` means 127.0.0.1."""
    host, _, port = listen.rpartition(":")
    return host.strip("[]") or "127.0.0.1", int(port)


class BackoffServer(StreamServer):  # type: ignore[misc]
    """A server that pauses accepting after a non-fatal error, such as running out of file descriptors."""

    def do_read(self) -> Any:
        """Accept one connection as gevent does. Return None if there is none, or after a non-fatal error."""
        try:
            return super().do_read()
        except OSError as error:
            if self.is_fatal_error(error):
                raise
            self.handle_accept_error(error)
            return None

    def handle_accept_error(self, error: OSError) -> None:
        """Pause accepting for a moment. Runs in the event loop."""
        self.stop_accepting()
        gevent.spawn_later(_ACCEPT_BACKOFF_S, self._resume_accepting)

    def _resume_accepting(self) -> None:
        if self.started:
            self.start_accepting()
