"""An HTTP server that sends scripted raw responses, for tests of health checks and alerts."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from gevent.server import StreamServer

type StartServer = Callable[..., str]
REQUESTS: list[tuple[str, ...]] = []  # the method, the path and the user of each request
OK = "HTTP/1.1 200 OK\nContent-Length: 0\n\n"


@contextmanager
def scripted_servers() -> Iterator[StartServer]:
    """Yield a function that starts a server with the given responses and returns its URL. The last one
    repeats.
    """
    servers = []

    def start(*answers: str) -> str:
        left = list(answers)

        def answer(sock: Any, _: object) -> None:
            with sock.makefile("rb") as asked:
                begin = asked.readline().decode().split()
                if not begin:  # a health check that is closed just after connecting sends nothing
                    return
                headers = dict(line.decode().strip().split(": ") for line in iter(asked.readline, b"\r\n"))
                asked.read(int(headers.get("Content-Length", 0)))
            REQUESTS.append((*begin[:2], headers.get("Authorization", "")))
            sock.sendall((left.pop(0) if len(left) > 1 else left[0]).replace("\n", "\r\n").encode())

        servers.append(StreamServer(("127.0.0.1", 0), answer))
        servers[-1].start()
        return f"http://me:pass@127.0.0.1:{servers[-1].server_port}"

    REQUESTS.clear()
    yield start
    for server in servers:
        server.stop()
