"""A TCP or TLS log collector whose handling of connections a test can replace."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from gevent import ssl
from gevent.pool import Pool

from gossip.server.log.ship.relp_frames import FrameParser, encode_frame
from gossip.server.log.ship.shipper import ShipperView
from tests.support.log.collectors import ShippingLog, event_numbers
from tests.support.processes import HOST
from tests.support.tls import named_ca
from tests.support.tolerant_servers import TolerantStreamServer

CONFIRM_S = 0.1


class Collector:
    """A TCP server that passes each new connection to `handle`; by default it stores the lines."""

    def __init__(self, connections_max: int | None = None, **tls: Any) -> None:
        self.lines: list[bytes] = []
        self.handle: Callable[[Any], object] = self.store
        self.handlers = Pool(connections_max)
        self.server = TolerantStreamServer((HOST, 0), self._handle, spawn=self.handlers, **tls)
        self.server.start()

    def url(self, scheme: str = "tcp", confirm_s: float = CONFIRM_S) -> str:
        framing = "&framing=newline" if scheme == "syslog+tls" else ""
        return f"{scheme}://{HOST}:{self.server.server_port}?confirm_s={confirm_s}{framing}"

    def store(self, sock: Any) -> None:
        with sock.makefile("rb") as lines:
            for line in lines:
                self.lines.append(line)

    def numbers(self) -> list[int]:
        return event_numbers([line[line.index(b"{") :] for line in self.lines if line.endswith(b"\n")])

    def _handle(self, sock: Any, _: object) -> None:
        with suppress(OSError):
            self.handle(sock)


class RelpCollector(Collector):
    """Answers each message with `answer(frame)`. Like librelp, it closes after a gap in the numbers."""

    def __init__(self):
        super().__init__()
        self.address = f"relp://{HOST}:{self.server.server_port}"
        self.answer = self.acknowledge
        self.handle = self.serve

    def acknowledge(self, frame):
        self.lines.append(frame.data + b"\n")
        return encode_frame(frame.number, b"rsp", b"200 OK")

    def serve(self, sock):
        parser = FrameParser()
        number = 0
        while received := sock.recv(65_536):
            for frame in parser.feed(received):
                number += 1
                if frame.number != number or frame.command == b"close":
                    return
                is_open = frame.command == b"open"
                sock.sendall(encode_frame(number, b"rsp", b"200 OK\n") if is_open else self.answer(frame))


def view(log: ShippingLog) -> ShipperView:
    return log.router.shipper_views()[0]


def server_context(directory: Path) -> ssl.SSLContext:
    """Return a collector's TLS context, and write its CA to ca.pem."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    named_ca("Ours").issue_cert(HOST).configure_cert(context)
    named_ca("Ours").cert_pem.write_to_path(directory / "ca.pem")
    return context
