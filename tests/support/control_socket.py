"""An in-process control server on a fake node, and clients for it."""

import json
import socket as native
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gevent import socket

from gossip.common.control.sockets import connect, listen_at
from gossip.core.settings import ControlSettings, LiveSettings, Settings
from gossip.features.shell.remote import GeventControlClient, RemoteShell
from gossip.server.api import JoinState
from gossip.server.control.server import ControlServer
from tests.support.fake_node import FakeNodeApi
from tests.support.peers import no_descriptor_leak
from tests.support.processes import DEADLINE_S


class JoinedReadiness:
    """The `Readiness` of a node that has joined its cluster."""

    def why_incomplete(self) -> str | None:
        return None

    def why_not_discoverable(self) -> str | None:
        return None

    def find_join_state(self) -> JoinState:
        return JoinState.JOINED


class ControlFixture:
    """A running control server, and the clients that a test has connected to it."""

    def __init__(self, path: Path, fake_node: Any, **settings: Any) -> None:
        self.path, self.console = path, fake_node
        sock = to_gevent_socket(listen_at(path, is_default=False))
        self.settings = LiveSettings(Settings(control=ControlSettings(**settings)))
        self.readiness: Any = JoinedReadiness()
        self.server = ControlServer(sock, path, fake_node, self.settings, self.readiness)
        self.server.start()
        self._opened: list[Any] = []

    def connect_raw(self) -> RawControlClient:
        self._opened.append(RawControlClient(to_gevent_socket(connect(self.path))))
        return self._opened[-1]

    def connect_shell(self) -> RemoteShell:
        self._opened.append(
            RemoteShell(GeventControlClient(to_gevent_socket(connect(self.path)), target=str(self.path)))
        )
        return self._opened[-1]

    def close(self) -> None:
        for one in self._opened:
            one.close()
        self.server.close()


class RawControlClient:
    """A client that sends raw bytes and parses each line that it receives as JSON."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.sock.settimeout(DEADLINE_S)
        self._file = sock.makefile("rb")
        self.hello = self.read()

    def read(self) -> Any:
        """Return the next message, or None once the connection has ended."""
        try:
            line = self._file.readline()
        except ConnectionResetError:  # the server closed with unread input
            return None
        return json.loads(line) if line else None

    def request(self, raw: bytes) -> Any:
        self.sock.sendall(raw)
        return self.read()

    def run(self, line: str) -> Any:
        return self.request(json.dumps({"do": "run", "id": 1, "line": line}).encode() + b"\n")

    def close(self) -> None:
        self._file.close()
        self.sock.close()


def to_gevent_socket(sock: native.socket) -> socket.socket:
    """Convert a socket to a gevent socket."""
    return socket.socket(fileno=sock.detach())


type ControlFactory = Callable[..., ControlFixture]


@contextmanager
def control_sockets(path: Path) -> Iterator[ControlFactory]:
    """Yield a factory for control servers at `path`. Fail if a descriptor leaked."""
    opened: list[ControlFixture] = []

    def start(fake_node: Any = None, **settings: Any) -> ControlFixture:
        opened.append(ControlFixture(path, fake_node or FakeNodeApi(), **settings))
        return opened[-1]

    with no_descriptor_leak():
        yield start
        for one in opened:
            one.close()
