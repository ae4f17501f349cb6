"""The client of a node's control socket, as docs/CONTROL.md has it, with the standard library alone.

Any thread or greenlet can `begin` a request and `wait` for its reply, while one reads all messages and gives
them to `settle`. `ask` does all that for who is alone.
"""

from __future__ import annotations

import json
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from gossip.control.sockets import LINE_MAX_BYTES, SocketError
from gossip.core.text import printable

_HELLO_S = 5.0
_SEND_AGAIN_S = 0.005
_CHUNK_BYTES = 65_536
_MESSAGE_MAX_BYTES = 64 * 1024 * 1024  # a hundred thousand members and more
ControlMessage = dict[str, Any]
_PLAIN_WORD = re.compile(r"[\w.:/+,=@%-]+", re.ASCII)  # means the same in a line as by itself
_FINAL_RESPONSES = (
    "outcome",
    "offers",
    "picture",
    "problem",
)  # what ends a request; newer nodes may send more
LIVE_STATUSES = ("ok", "suspect")  # the `status` of members in a row; all others are none any more


class InvalidRequestError(SocketError):
    """The node can't read this request; the text is why."""


def join_if_plain(words: Sequence[str]) -> str | Sequence[str]:
    """Return a command as one line if that says the same, which nodes of every version read."""
    return " ".join(words) if all(map(_PLAIN_WORD.fullmatch, words)) else words


class PendingRequest:
    """What the node answers to a request, once that is there.

    `early` gets the messages that come before the answer. The node answers others meanwhile.
    """

    def __init__(self, link: ControlClient, early: Callable[[ControlMessage], object] | None) -> None:
        self.on_partial = early
        self.done = link.make_event()
        self._disconnected_error = link.disconnected_error
        self._message: ControlMessage | None = None

    def resolve(self, message: ControlMessage | None) -> None:
        """Take the answer, or None if the connection has ended."""
        self._message = message
        self.done.set()

    def wait(self, timeout_s: float | None = None) -> ControlMessage:
        """Wait for the answer; raise TimeoutError, Unfit, or SocketError if the connection ends first."""
        if not self.done.wait(timeout_s):
            raise TimeoutError
        if self._message is None:
            raise self._disconnected_error
        if self._message["is"] == "problem":
            older = "the node can't read this; if it runs an older version than this program, restart it"
            raise InvalidRequestError(f"{older} ({printable(self._message['problem'], 200)})")
        return self._message


class ControlClient:
    """A connection to a running node, which says who it is first.

    `where` leads to the same node later. `hello` is what the node says about itself.
    """

    def __init__(
        self, sock: socket.socket, response_timeout_s: float | None = None, *, target: str | None = None
    ) -> None:
        """Take over a connection; raise SocketError if no node answers, or it has too many clients.

        A node counts as gone if `ask` waits longer than `answer_s`; by default a command may take long.
        """
        self._sock = sock
        self._response_timeout_s = response_timeout_s
        self._lines: list[bytearray] = []  # whole lines, the last one first
        self._partial_line = bytearray()
        self._send_lock = threading.Lock()
        self._ids = count(1)
        self._pending: dict[int, PendingRequest] = {}  # in the order of the requests
        self.disconnected = self.make_event()
        self.skipped = 0  # messages that came while `ask` waited for an answer
        self.hello: ControlMessage = {}
        with suppress(TimeoutError):
            self.hello = self.read(_HELLO_S) or {}
        if self.hello.get("is") != "hello":
            why = "no answer at the control socket: the node hangs, or it is another program's"
            if problem := self.hello.get("problem"):
                why = f"the node refuses this connection: {printable(problem, 200)}"
            sock.close()
            raise SocketError(why)
        self.address, self.pid = printable(self.hello["node"], 100), int(self.hello.get("pid", 0))
        self.directory = str(self.hello.get("folder", ""))
        self.target = target or self.address
        self.disconnected_error = SocketError(f"{self.address} has gone away")

    @staticmethod
    def make_event() -> Any:
        """Return what others wait for while one reads."""
        return threading.Event()

    def send(self, **request: object) -> None:
        """Send a request, or raise Unfit; if the node is gone, the next `read` says so."""
        try:
            line = json.dumps(request, ensure_ascii=False).encode() + b"\n"
        except UnicodeEncodeError:  # such as a file's name in an old encoding
            raise InvalidRequestError("a word isn't valid UTF-8") from None
        if len(line) > LINE_MAX_BYTES:
            raise InvalidRequestError(f"that is too long: {len(line)} bytes, at most {LINE_MAX_BYTES}")
        rest = memoryview(line)
        with self._send_lock:
            while rest:
                try:
                    rest = rest[self._sock.send(rest) :]
                except (BlockingIOError, TimeoutError):  # who reads chooses how long the socket waits
                    time.sleep(_SEND_AGAIN_S)
                except OSError:
                    return

    def request(
        self, on_partial: Callable[[ControlMessage], object] | None = None, **request: object
    ) -> ControlMessage:
        """Send a request, and read until the answer comes; raise Unfit, or SocketError if the node goes."""
        reply = self.start_request(on_partial, **request)
        with suppress(TimeoutError):
            while not reply.done.is_set() and (message := self.read(self._response_timeout_s)):
                self.skipped += not self.dispatch(message)
        if not reply.done.is_set():
            raise self.disconnected_error
        return reply.wait()

    def start_request(
        self, on_partial: Callable[[ControlMessage], object] | None = None, **request: object
    ) -> PendingRequest:
        """Send a request, and return what will have the answer; raise Unfit."""
        reply, id = PendingRequest(self, on_partial), next(self._ids)
        self._pending[id] = reply
        try:
            self.send(**request, id=id, **({"live": True} if on_partial is not None else {}))
        except InvalidRequestError:
            self._pending.pop(id, None)
            raise
        if self.disconnected.is_set():
            self.mark_disconnected()
        return reply

    def dispatch(self, message: ControlMessage) -> bool:
        """Give a message to the request that it answers; return False if there is none."""
        id = message.get("id", 0)
        if message["is"] == "problem":  # it has no id, but the node answers all others in order
            waiting = self._pending.copy()
            id = min(waiting, key=lambda id: waiting[id].on_partial is not None, default=0)
        reply = self._pending.get(id)
        if reply is not None and message["is"] in _FINAL_RESPONSES:
            self._pending.pop(id, None)
            reply.resolve(message)
            return True
        if reply is None or reply.on_partial is None or message["is"] != "early":
            return False
        reply.on_partial(message)
        return True

    def mark_disconnected(self) -> None:
        """Let nobody wait for an answer any more: the connection has ended."""
        self.disconnected.set()
        for id in list(self._pending):
            if (reply := self._pending.pop(id, None)) is not None:
                reply.resolve(None)

    def read(self, timeout_s: float | None = None) -> ControlMessage | None:
        """Return the next message, or None at the end of the connection; raise TimeoutError."""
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
        """Disconnect; this also ends a `read` in another thread."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()

    def close_after_fork(self) -> None:
        """Close only this process's copy, after a fork; the other one stays connected."""
        with suppress(OSError):
            os.close(self._sock.detach())
