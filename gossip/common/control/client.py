"""The client side of the control socket. It handles plain JSON and needs neither gevent nor msgspec.

Requests are multiplexed by id. Any thread or greenlet may call `start_request` and wait on the returned
`PendingRequest`, while a single reader passes every message from `read` to `dispatch`. A client with only one
thread calls `request`, which does all of that. docs/CONTROL.md specifies the protocol.
"""

import json
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, NoReturn

from gossip.common.control.credentials import can_identify_peers, peer_pid, peer_uid
from gossip.common.control.sockets import LINE_MAX_BYTES, SocketError, claim_reserved_slot
from gossip.common.control.targets import NoNodeError, locate_node
from gossip.core.text import printable

_HELLO_S = 5.0
_SEND_AGAIN_S = 0.005
_CHUNK_BYTES = 65_536
_MESSAGE_MAX_BYTES = 64 * 1024 * 1024  # enough for over 100,000 members
type ControlMessage = dict[str, Any]
_FINAL_RESPONSES = ("outcome", "offers", "files", "picture", "problem")  # message types that end a request


class InvalidRequestError(SocketError):
    """The request cannot be encoded, is too long, or was rejected by the node."""


class ClientRefusedError(SocketError):
    """The node is running, but has reached a limit on its clients. The message names the limit."""


def run_json_command(node: ControlClient, line: str, error: type[Exception] = InvalidRequestError) -> Any:
    """Run a shell command with `--json`, and parse its output. If the node refuses it, raise `error`."""
    output = node.request(do="run", line=line)["lines"][0]
    try:
        return json.loads(output)
    except ValueError:
        raise error(f"the node cannot run `{line}`: {output}") from None


def open_client(
    target: str | None, response_timeout_s: float | None = None, *, only_reads: bool = False
) -> ControlClient:
    """Connect to the node that `target` selects, as in `connect_to_node`. Raise SocketError."""
    sock, location = locate_node(target, only_reads=only_reads)
    return ControlClient(sock, response_timeout_s, target=location)


def _refuse_value(value: object) -> NoReturn:
    raise TypeError(f"{value!r} can't be sent to the node; pass a string")


def require_subscription(outcome: ControlMessage) -> None:
    """Raise ClientRefusedError unless the response to a `follow` or `trace` request reports success."""
    if not outcome["ok"]:
        reason = printable("; ".join(outcome["lines"]), 200)
        raise ClientRefusedError(f"the node refused the subscription: {reason}")


class PendingRequest:
    """A future for the node's response to one request.

    `on_partial`, if given, receives the `early` messages that precede the response.
    """

    def __init__(self, client: ControlClient, on_partial: Callable[[ControlMessage], object] | None) -> None:
        self.on_partial = on_partial
        self.done = client.make_event()
        self._disconnected_error = client.disconnected_error
        self._message: ControlMessage | None = None

    def resolve(self, message: ControlMessage | None) -> None:
        """Store the response, or None if the connection has ended, and wake the waiter."""
        self._message = message
        self.done.set()

    def wait(self, timeout_s: float | None = None) -> ControlMessage:
        """Block until the response arrives, and return it. Another thread or greenlet must be reading.

        Raise TimeoutError after `timeout_s`, InvalidRequestError if the node rejected the request, or
        SocketError if the connection ended first.
        """
        if not self.done.wait(timeout_s):
            raise TimeoutError
        if self._message is None:
            raise self._disconnected_error
        if self._message["is"] == "problem":
            older = "the node can't parse this request; if it runs an older version of gossipd, restart it"
            raise InvalidRequestError(f"{older} ({printable(self._message['problem'], 200)})")
        return self._message


class ControlClient:
    """A connection to a running node's control socket.

    Attributes:
        hello: the node's greeting, from which `address`, `pid` and `directory` are taken.
        target: what to pass to `connect_to_node` to reach the same node again.
        disconnected: an event that `mark_disconnected` sets.
        disconnected_error: the error to raise once the connection has ended.
    """

    def __init__(
        self,
        sock: socket.socket,
        response_timeout_s: float | None = None,
        *,
        target: str | None = None,
        may_use_reserve: bool = True,
    ) -> None:
        """Take ownership of a connected socket and wait up to five seconds for the node's greeting.

        Raise SocketError if none arrives or the node refuses the connection. `request` treats the node as
        disconnected after `response_timeout_s` without a message; by default it waits indefinitely.
        `may_use_reserve` is False for programs, which must leave the reserved slots to the operator.
        """
        self._sock = sock
        self._response_timeout_s = response_timeout_s
        self._lines: list[bytearray] = []  # complete lines, in reverse order
        self._partial_line = bytearray()
        self._send_lock = self.make_lock()
        self._ids = count(1)
        self._pending: dict[int, PendingRequest] = {}  # in the order of the requests
        self.disconnected = self.make_event()
        self.skipped = 0  # unrelated messages that `request` dropped
        self.hello: ControlMessage = {}
        if may_use_reserve:
            claim_reserved_slot(sock)
        with suppress(TimeoutError):
            if (hello := self.read(_HELLO_S)) is None:
                sock.close()
                raise NoNodeError("no response on the control socket: the node has closed it")
            self.hello = hello
        if self.hello.get("is") != "hello":
            sock.close()
            if problem := self.hello.get("problem"):
                raise ClientRefusedError(f"the node refused the connection: {printable(problem, 200)}")
            raise SocketError(
                "no response on the control socket: the node is hung, or another program owns it"
            )
        self.address = printable(self.hello["node"], 100)
        self.pid = int(self.hello.get("pid", 0))
        self.directory = str(self.hello.get("folder", ""))
        self.target = target or self.address
        self.disconnected_error = SocketError(f"lost the connection to {self.address}")

    def is_same_user(self) -> bool:
        """Return whether the node runs as this process's user."""
        if can_identify_peers():
            return peer_uid(self._sock) == os.geteuid()
        return os.geteuid() != 0  # the socket is then open only to its owner and to root

    def find_local_pid(self) -> int:
        """Return the node's PID as `peer_pid` does. For a node in a container, it differs from `pid`."""
        return peer_pid(self._sock)

    @staticmethod
    def make_event() -> Any:
        """Create the event on which callers wait for the reader. Subclasses may return a gevent event."""
        return threading.Event()

    @staticmethod
    def make_lock() -> Any:
        """Create the lock that a sender holds while it waits. Subclasses may return a gevent lock."""
        return threading.Lock()

    def send(self, **request: object) -> None:
        """Send one message without waiting for a response. Safe to call from several threads.

        Raise InvalidRequestError if it is too long or not valid UTF-8, and TypeError for a value that JSON
        lacks. A broken connection is not reported here, but by the next `read`.
        """
        try:
            line = json.dumps(request, ensure_ascii=False, default=_refuse_value).encode() + b"\n"
        except UnicodeEncodeError:  # such as a file name in a legacy encoding
            raise InvalidRequestError("an argument isn't valid UTF-8") from None
        if len(line) > LINE_MAX_BYTES:
            raise InvalidRequestError(f"the request is too long: {len(line)} bytes, at most {LINE_MAX_BYTES}")
        rest = memoryview(line)
        with self._send_lock:
            while rest:
                try:
                    rest = rest[self._sock.send(rest) :]
                except BlockingIOError, TimeoutError:  # the reader sets the socket's timeout
                    time.sleep(_SEND_AGAIN_S)
                except OSError:
                    return

    def request(
        self, on_partial: Callable[[ControlMessage], object] | None = None, **request: object
    ) -> ControlMessage:
        """Send a request, read until its response arrives, and return that. No other thread may be reading.

        Unrelated messages are dropped and counted in `skipped`. Raise InvalidRequestError, or SocketError if
        the node disconnects or times out.
        """
        pending = self.start_request(on_partial, **request)
        with suppress(TimeoutError):
            while not pending.done.is_set() and (message := self.read(self._response_timeout_s)):
                if not self.dispatch(message):
                    self.skipped += 1
        if not pending.done.is_set():
            raise self.disconnected_error
        return pending.wait()

    def start_request(
        self, on_partial: Callable[[ControlMessage], object] | None = None, **request: object
    ) -> PendingRequest:
        """Send a request with a fresh id and return the future for its response.

        With `on_partial`, the request is marked `live`, so the node streams its output and serves other
        requests meanwhile. Raise InvalidRequestError as `send` does.
        """
        if request.get("do") == "run" and "SUDO_USER" in os.environ:
            request["sudo_user"] = printable(os.environ["SUDO_USER"], 64)
        pending = PendingRequest(self, on_partial)
        request_id = next(self._ids)
        self._pending[request_id] = pending
        try:
            self.send(**request, id=request_id, **({"live": True} if on_partial is not None else {}))
        except InvalidRequestError, TypeError, ValueError:  # the next response is for another request
            self._pending.pop(request_id, None)
            raise
        if self.disconnected.is_set():
            self.mark_disconnected()
        return pending

    def dispatch(self, message: ControlMessage) -> bool:
        """Pass a message to the pending request that it belongs to. Return False if there is none."""
        request_id = message.get("id", 0)
        if message["is"] == "problem":  # has no id, but non-live requests are answered in order
            waiting = self._pending.copy()
            request_id = min(
                waiting, key=lambda request_id: waiting[request_id].on_partial is not None, default=0
            )
        pending = self._pending.get(request_id)
        if pending is not None and message["is"] in _FINAL_RESPONSES:
            self._pending.pop(request_id, None)
            pending.resolve(message)
            return True
        if pending is None or pending.on_partial is None or message["is"] != "early":
            return False
        pending.on_partial(message)
        return True

    def mark_disconnected(self) -> None:
        """Record that the connection has ended, and fail all pending requests."""
        self.disconnected.set()
        for request_id in list(self._pending):
            if (pending := self._pending.pop(request_id, None)) is not None:
                pending.resolve(None)

    def read(self, timeout_s: float | None = None) -> ControlMessage | None:
        """Return the next message, or None once the connection has ended. Malformed lines are skipped.

        Raise TimeoutError if no data arrives for `timeout_s`. A line over 64 MiB counts as the end of the
        connection.
        """
        while True:
            while self._lines:
                with suppress(ValueError, RecursionError):
                    message = json.loads(self._lines.pop())
                    if isinstance(message, dict) and "is" in message:
                        return message
            try:
                self._sock.settimeout(timeout_s)
                chunk = self._sock.recv(_CHUNK_BYTES)
            except TimeoutError:
                raise
            except OSError:
                return None
            if not chunk or len(self._partial_line) > _MESSAGE_MAX_BYTES:
                return None
            self._partial_line += chunk
            if b"\n" in chunk:
                *lines, self._partial_line = self._partial_line.split(b"\n")
                self._lines = lines[::-1]

    def close(self) -> None:
        """Shut down and close the connection. This also ends a `read` in another thread."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()

    def close_after_fork(self) -> None:
        """Close only this process's descriptor, leaving the connection open for the other side of a fork."""
        with suppress(OSError):
            os.close(self._sock.detach())
