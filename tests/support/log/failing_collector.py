"""An HTTP collector, running in native threads, that injects configurable faults."""

import gzip
import json
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.processes import HOST, free_ports

FAULTS = ("500", "429", "reset", "half", "silent", "rubbish", "closed")


class FailingCollector:
    """Fails once for each of `faults` in order, then accepts every batch that does not contain `poison`."""

    def __init__(
        self, *faults: str, poison: str = "", max_lines: int = 1_000_000, event_s: float = 0.0
    ) -> None:
        self.faults = list(faults)
        self.poison = poison
        self.max_lines = max_lines
        self.event_s = event_s  # the time to store one event
        self.accepted: list[dict[str, Any]] = []
        self.seen: list[dict[str, Any]] = []  # including those of rejected batches
        self.headers: list[dict[str, str]] = []
        self.answers: Counter[int] = Counter()
        self.ended = threading.Event()
        (self.port,) = free_ports(1)
        self.url = f"http://{HOST}:{self.port}/in?a=b"
        self._server: ThreadingHTTPServer | None = None

    def start(self) -> None:
        collector = self

        class Handler(_Handler):
            owner = collector

        self._server = _Server((HOST, self.port), Handler)
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self.ended.set()
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()

    def numbers(self) -> list[int]:
        return [event["value"] for event in self.accepted if event["event"] == "setting_changed"]


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    owner: FailingCollector

    def do_POST(self) -> None:
        owner, length = self.owner, int(self.headers["Content-Length"])
        fault = owner.faults.pop(0) if owner.faults else ""
        if fault == "reset":
            self.rfile.read(length // 2)
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.close_connection = True
            return
        body = gzip.decompress(self.rfile.read(length))
        events = [json.loads(line) for line in body.splitlines()]
        owner.headers.append(dict(self.headers) | {"path": self.path})
        owner.seen += events
        if fault in ("half", "closed"):  # may store some events without acknowledging them
            owner.accepted += events[: len(events) // 2] if fault == "half" else []
            self.close_connection = True
        elif fault == "silent":
            owner.ended.wait(20)
            self.close_connection = True
        elif fault == "rubbish":
            self.wfile.write(b"220 this is no HTTP\r\n")
            self.close_connection = True
        elif fault:
            self._answer(*map(int, fault.split()))
        elif owner.poison and owner.poison in body.decode():
            self._answer(400)
        elif len(events) > owner.max_lines:
            self._answer(413)
        else:
            time.sleep(owner.event_s * len(events))
            owner.accepted += events
            with suppress(OSError):  # the node has given up
                self._answer(204)

    def _answer(self, status: int, after_s: int = 0) -> None:
        self.owner.answers[status] += 1
        self.send_response(status)
        if after_s:
            self.send_header("Retry-After", str(after_s))
        if status != 204:
            self.send_header("Content-Length", "8")
        self.end_headers()
        if status != 204:
            self.wfile.write(b"for fun\n")

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""


class _Server(ThreadingHTTPServer):
    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors from nodes that were killed."""


@contextmanager
def running_collector(*faults: str, **settings: Any) -> Iterator[FailingCollector]:
    """Run a collector, already started."""
    collector = FailingCollector(*faults, **settings)
    collector.start()
    try:
        yield collector
    finally:
        collector.stop()
