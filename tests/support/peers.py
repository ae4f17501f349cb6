"""Fake peers and clients for loopback tests: blocking sockets in real threads, while gevent runs the main
one.

Tests wait by polling, with a deadline.
"""

import contextlib
import errno
import gc
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace, TracebackType
from typing import Any, cast

import gevent
import pytest

from gossip.core.wire.address import Address
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.ports import reserve_ports

WAIT_TIMEOUT_S = DEADLINE_S
type Behaviour = Callable[[socket.socket, FakePeer], None]

# For every module whose tests open sockets.
ON_LOOPBACK = [
    pytest.mark.filterwarnings("error::ResourceWarning", "error::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.usefixtures("closes_its_sockets"),
]


def in_thread(function: Callable[..., Any], *args: object) -> Any:
    """Call a blocking function in a real thread while gevent runs, and return what it returns."""
    results: list[tuple[Any, Exception | None]] = []

    def call() -> None:
        try:
            results.append((function(*args), None))
        except Exception as error:  # noqa: BLE001 - raised again in the test's own thread
            results.append((None, error))

    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    wait_until(lambda: results, str(function), 2 * WAIT_TIMEOUT_S)
    thread.join()
    value, error = results[0]
    if error is not None:
        raise error
    return value


@contextlib.contextmanager
def no_descriptor_leak() -> Iterator[None]:
    """Fail when there are more open descriptors at the end than at the start."""
    gevent.get_hub().threadpool.apply(int)  # what gevent opens once and keeps
    gevent.sleep(0)
    before = _descriptors()
    yield
    if _descriptors() > before:
        gc.collect()  # a socket that was lost is closed with a ResourceWarning, which fails the test
    wait_until(lambda: _descriptors() <= before, f"closing all but {before} descriptors")


def _descriptors() -> int:
    return len(os.listdir("/dev/fd"))


class FakePeer:
    """A server that runs `behave` in a new thread for each connection, and closes the connection afterwards.

    `errors` collects the socket errors that `behave` raised. `finished` is set at the end of the test; a
    behaviour that holds its connection open waits for it.
    """

    def __init__(self, behave: Behaviour, host: str = "127.0.0.1", port: int = 0) -> None:
        self._behave = behave
        self._family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = socket.create_server((host, port), family=self._family, backlog=128)
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self.address = Address(host, self._socket.getsockname()[1])
        self.client_ips: list[str] = []
        self.errors: list[OSError] = []
        self.finished = threading.Event()

    def __enter__(self) -> FakePeer:
        self._threads[0].start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: object, trace: TracebackType | None) -> None:
        self.finished.set()
        self._socket.shutdown(socket.SHUT_RDWR)  # wakes accept()
        # Not by join(): a thread may wait for a node that runs in this one.
        wait_until(
            lambda: not any(thread.is_alive() for thread in self._threads), "the end of a peer's threads"
        )
        self._socket.close()

    def hold(self) -> None:
        """Wait for the end of the test."""
        self.finished.wait(2 * WAIT_TIMEOUT_S)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                conn, caller = self._socket.accept()
                self.client_ips.append(caller[0])
                thread = threading.Thread(target=self._handle, args=(conn,), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _handle(self, conn: socket.socket) -> None:
        with conn:
            conn.settimeout(WAIT_TIMEOUT_S)
            try:
                self._behave(conn, self)
            except OSError as error:
                self.errors.append(error)


def sends(*parts: bytes | float, keep_open: bool = False) -> Behaviour:
    """Return a behaviour that sends each part (a number is a pause in seconds), then closes or stays open."""

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        for part in parts:
            if isinstance(part, bytes):
                conn.sendall(part)
            else:
                peer.finished.wait(part)
        if keep_open:
            peer.hold()

    return behave


def sends_forever(part: bytes, every_s: float = 0.0) -> Behaviour:
    """Return a behaviour that sends `part` repeatedly until the client disconnects."""

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        while not peer.finished.wait(every_s):
            conn.sendall(part)

    return behave


def reset(conn: socket.socket) -> None:
    """Close a connection with a reset instead of a graceful end."""
    conn.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    conn.close()


def free_addresses(count: int, host: str = "127.0.0.1") -> list[Address]:
    """Find addresses to listen on, in ascending order, which is also the order of a node's answers."""
    found: set[Address] = set()  # in a crowded range, the search may wrap around to a port that it has
    while len(found) < count:
        (port,) = reserve_ports()
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            try:
                probe.bind((host, port))
            except OSError as error:
                assert error.errno == errno.EADDRINUSE
                continue
        found.add(Address(host, port))
    return sorted(found)


def connect_client(address: Address, first: bytes = b"", receive_buffer: int | None = None) -> socket.socket:
    """Connect as a client and send `first`, if given. On loopback this never blocks."""
    sock = socket.socket(socket.AF_INET6 if address.is_ipv6 else socket.AF_INET)
    if receive_buffer is not None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
    sock.settimeout(WAIT_TIMEOUT_S)
    try:
        sock.connect((address.host, address.port))
        if first:
            sock.sendall(first)
    except OSError:
        sock.close()
        raise
    return sock


def read_to_end(sock: socket.socket) -> bytes:
    """Read to the FIN; a reset raises ConnectionResetError."""
    parts = []
    while part := sock.recv(65_536):
        parts.append(part)
    return b"".join(parts)


def discard_until_closed(sock: socket.socket) -> None:
    """Read to the end, however it comes, and drop the data."""
    with contextlib.suppress(ConnectionResetError):
        while sock.recv(65_536):
            pass


def send_after_table(address: Address, behave: Behaviour, source: str = "127.0.0.1") -> None:
    """Connect from `source`, read the table, run `behave` on the socket, and half-close it."""
    server, nobody = (address.host, address.port), cast(FakePeer, SimpleNamespace(over=threading.Event()))

    def dialogue() -> None:
        with socket.create_connection(server, WAIT_TIMEOUT_S, source_address=(source, 0)) as sock:
            read_to_end(sock)
            with contextlib.suppress(OSError):
                behave(sock, nobody)
                sock.shutdown(socket.SHUT_WR)

    in_thread(dialogue)


def has_ended(sock: socket.socket) -> bool:
    """Return whether the peer has closed a connection on which it sent nothing."""
    sock.setblocking(False)
    try:
        return sock.recv(1) == b""
    except BlockingIOError:
        return False


def is_connected(sock: socket.socket) -> bool:
    """Return whether the peer still accepts bytes; after closing it answers them with a reset."""
    try:
        sock.send(b"x")
    except ConnectionResetError, BrokenPipeError:
        return False
    return True


class ClientCrowd:
    """Many open client connections. A thread calls `act` on each in turn until the context exits."""

    def __init__(self, sockets: Sequence[socket.socket], act: Callable[[socket.socket], object]) -> None:
        self._sockets = sockets
        self._act = act
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> ClientCrowd:
        for sock in self._sockets:
            sock.setblocking(False)
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: object, trace: TracebackType | None) -> None:
        self._over.set()
        self._thread.join(WAIT_TIMEOUT_S)
        assert not self._thread.is_alive(), "a crowd's thread hangs"
        for sock in self._sockets:
            sock.close()

    def _run(self) -> None:
        while not self._over.wait(0.002):
            for sock in self._sockets:
                with contextlib.suppress(OSError):
                    self._act(sock)
