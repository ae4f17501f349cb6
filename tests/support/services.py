"""A real daemon that defines services and serves HTTP, and requests to it."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from gevent import socket

from gossip.common.config.loader import with_values
from gossip.process.wiring import open_http
from tests.support.daemons import RunningDaemon
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.processes import HOST, free_ports


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    body: str

    @property
    def json(self) -> Any:
        assert self.status == 200, self.body
        return json.loads(self.body)

    @property
    def consul_index(self) -> int:
        return int(self.headers["X-Consul-Index"])


def configure(node: RunningDaemon, *assignments: str) -> None:
    """Change settings of a running daemon."""
    for text in assignments:
        assert not (problem := node.daemon.config.change(text).problem), problem


@contextmanager
def serving_http(node: RunningDaemon, timeout_s: float = WAIT_TIMEOUT_S) -> Iterator[int]:
    """Serve a daemon's HTTP endpoints, and yield the port."""
    (port,) = free_ports(1)
    values = [("http.listen", f":{port}"), ("http.timeout_s", timeout_s)]
    server = open_http(node.daemon, with_values(node.daemon.config.current, values), node.log)
    try:
        yield port
    finally:
        server.close()


def send_request(port: int, target: str, method: str = "GET") -> Any:
    """Send a request, and return the socket for `read_reply`."""
    sock = socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_S)
    sock.sendall(f"{method} {target} HTTP/1.0\r\n\r\n".encode())
    return sock


def read_reply(sock: Any) -> Reply:
    """Read a response to its end, and close the socket."""
    with sock:
        head, _, body = b"".join(iter(lambda: sock.recv(65_536), b"")).decode().partition("\r\n\r\n")
    status, *lines = head.split("\r\n")
    return Reply(int(status.split()[1]), dict(line.split(": ", 1) for line in lines), body)


def get(port: int, target: str, method: str = "GET") -> Reply:
    return read_reply(send_request(port, target, method))
