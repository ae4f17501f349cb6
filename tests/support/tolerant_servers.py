"""Servers for tests whose clients are meant to refuse the certificate."""

from contextlib import suppress

from gevent.pywsgi import WSGIServer
from gevent.server import StreamServer


class ToleratesClients:
    """A mix-in for a test's own gevent server: a client that aborts a TLS connection is no crash."""

    def wrap_socket_and_handle(self, sock, address):
        with suppress(OSError):
            super().wrap_socket_and_handle(sock, address)


class TolerantStreamServer(ToleratesClients, StreamServer):
    pass


class TolerantWsgiServer(ToleratesClients, WSGIServer):
    pass
