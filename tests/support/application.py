"""A web application whose answers a test controls."""

from contextlib import suppress

from gevent.event import Event as Flag
from gevent.pool import Pool
from gevent.server import StreamServer

from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports


class Application(StreamServer):
    """Answers with the statuses in `script`, and then with `status`. None hangs. Use it in a `with` block.

    Answers wait while `may_answer` is clear. `paths` has the path of each request, and `connections` counts
    the connections.
    """

    stop_timeout = 0

    def __init__(self, host=HOST):
        super().__init__((host, *free_ports(1)), spawn=Pool())
        self.status = 200
        self.script = []
        self.paths = []
        self.connections = 0
        self.may_answer = Flag()
        self.may_answer.set()
        self.start()

    def handle(self, sock, _):
        self.connections += 1
        with suppress(ConnectionError):
            while request := sock.recv(65_536):
                self.paths.append(request.split()[1].decode())
                self.may_answer.wait()
                if status := self.script.pop(0) if self.script else self.status:
                    sock.sendall(b"HTTP/1.1 %d -\r\nLocation: /moved\r\nContent-Length: 0\r\n\r\n" % status)

    def wait_for_requests(self, count):
        wanted = len(self.paths) + count
        wait_until(lambda: len(self.paths) >= wanted, f"{count} more requests")
