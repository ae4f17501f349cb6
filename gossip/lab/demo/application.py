"""The web application of a demo host: what its health check tests, and what service discovery finds."""

from collections.abc import Callable

from gevent.pywsgi import WSGIServer

from gossip.core.wire.address import Address
from gossip.server.net.server import open_listening_socket

_BACKLOG = 16


class DemoApplication:
    """Serves HTTP on a free port of `host`, with status 503 while `is_failing`. Raises OSError."""

    def __init__(self, host: str) -> None:
        sock = open_listening_socket(host, 0, _BACKLOG)
        self.address = Address(host, sock.getsockname()[1])
        self.is_failing = False
        # Without a name, gevent would look one up in DNS and block.
        WSGIServer(sock, self._respond, log=None, error_log=None, environ={"SERVER_NAME": host}).start()

    def _respond(self, environ: object, start_response: Callable[..., object]) -> list[bytes]:
        status = "503 Service Unavailable" if self.is_failing else "200 OK"
        start_response(status, [("Content-Type", "text/plain")])
        return [f"demo application at {self.address}: {status}\n".encode()]
