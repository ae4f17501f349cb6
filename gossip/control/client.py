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
Message = dict[str, Any]
_PLAIN = re.compile(r"[\w.:/+,=@%-]+", re.ASCII)  # means the same in a line as by itself
_ANSWERS = ("outcome", "offers", "picture", "problem")  # what ends a request; newer nodes may send more
LIVE = ("ok", "suspect")  # the `status` of members in a row; all others are none any more


class Unfit(SocketError):
    """The node can't read this request; the text is why."""


def one_line(words: Sequence[str]) -> str | Sequence[str]:
    """Return a command as one line if that says the same, which nodes of every version read."""
    return " ".join(words) if all(map(_PLAIN.fullmatch, words)) else words


class Reply:
    """What the node answers to a request, once that is there.

    `early` gets the messages that come before the answer. The node answers others meanwhile.
    """

    def __init__(self, link: Link, early: Callable[[Message], object] | None) -> None:
        self.early = early
        self.has_come = link.flag()
        self._gone = link.gone
        self._message: Message | None = None

    def come(self, message: Message | None) -> None:
        """Take the answer, or None if the connection has ended."""
        self._message = message
        self.has_come.set()

    def wait(self, timeout_s: float | None = None) -> Message:
        """Wait for the answer; raise TimeoutError, Unfit, or SocketError if the connection ends first."""
        if not self.has_come.wait(timeout_s):
            raise TimeoutError
        if self._message is None:
            raise self._gone
        if self._message["is"] == "problem":
            older = "the node can't read this; if it runs an older version than this program, restart it"
            raise Unfit(f"{older} ({printable(self._message['problem'], 200)})")
        return self._message


class Link:
    """A connection to a running node, which says who it is first.

    `where` leads to the same node later. `hello` is what the node says about itself.
    """

    def __init__(
        self, sock: socket.socket, answer_s: float | None = None, *, where: str | None = None
    ) -> None:
        """Take over a connection; raise SocketError if no node answers, or it has too many clients.

        A node counts as gone if `ask` waits longer than `answer_s`; by default a command may take long.
        """
        self._sock = sock
        self._answer_s = answer_s
        self._ready: list[bytearray] = []  # whole lines, the last one first
        self._rest = bytearray()
        self._sending = threading.Lock()
        self._ids = count(1)
        self._waiting: dict[int, Reply] = {}  # in the order of the requests
        self.ended = self.flag()
        self.skipped = 0  # messages that came while `ask` waited for an answer
        self.hello: Message = {}
        with suppress(TimeoutError):
            self.hello = self.read(_HELLO_S) or {}
        if self.hello.get("is") != "hello":
            why = "no answer at the control socket: the node hangs, or it is another program's"
            if problem := self.hello.get("problem"):
                why = f"the node refuses this connection: {printable(problem, 200)}"
            sock.close()
            raise SocketError(why)
        self.address, self.pid = printable(self.hello["node"], 100), int(self.hello.get("pid", 0))
        self.folder = str(self.hello.get("folder", ""))
        self.where = where or self.address
        self.gone = SocketError(f"{self.address} has gone away")

    @staticmethod
    def flag() -> Any:
        """Return what others wait for while one reads."""
        return threading.Event()

    def send(self, **request: object) -> None:
        """Send a request, or raise Unfit; if the node is gone, the next `read` says so."""
        try:
            line = json.dumps(request, ensure_ascii=False).encode() + b"\n"
        except UnicodeEncodeError:  # such as a file's name in an old encoding
            raise Unfit("a word isn't valid UTF-8") from None
        if len(line) > LINE_MAX_BYTES:
            raise Unfit(f"that is too long: {len(line)} bytes, at most {LINE_MAX_BYTES}")
        rest = memoryview(line)
        with self._sending:
            while rest:
                try:
                    rest = rest[self._sock.send(rest) :]
                except (BlockingIOError, TimeoutError):  # who reads chooses how long the socket waits
                    time.sleep(_SEND_AGAIN_S)
                except OSError:
                    return

    def ask(self, early: Callable[[Message], object] | None = None, **request: object) -> Message:
        """Send a request, and read until the answer comes; raise Unfit, or SocketError if the node goes."""
        reply = self.begin(early, **request)
        with suppress(TimeoutError):
            while not reply.has_come.is_set() and (message := self.read(self._answer_s)):
                self.skipped += not self.settle(message)
        if not reply.has_come.is_set():
            raise self.gone
        return reply.wait()

    def begin(self, early: Callable[[Message], object] | None = None, **request: object) -> Reply:
        """Send a request, and return what will have the answer; raise Unfit."""
        reply, id = Reply(self, early), next(self._ids)
        self._waiting[id] = reply
        try:
            self.send(**request, id=id, **({"live": True} if early is not None else {}))
        except Unfit:
            self._waiting.pop(id, None)
            raise
        if self.ended.is_set():
            self.end()
        return reply

    def settle(self, message: Message) -> bool:
        """Give a message to the request that it answers; return False if there is none."""
        id = message.get("id", 0)
        if message["is"] == "problem":  # it has no id, but the node answers all others in order
            waiting = self._waiting.copy()
            id = min(waiting, key=lambda id: waiting[id].early is not None, default=0)
        reply = self._waiting.get(id)
        if reply is not None and message["is"] in _ANSWERS:
            self._waiting.pop(id, None)
            reply.come(message)
            return True
        if reply is None or reply.early is None or message["is"] != "early":
            return False
        reply.early(message)
        return True

    def end(self) -> None:
        """Let nobody wait for an answer any more: the connection has ended."""
        self.ended.set()
        for id in list(self._waiting):
            if (reply := self._waiting.pop(id, None)) is not None:
                reply.come(None)

    def read(self, timeout_s: float | None = None) -> Message | None:
        """Return the next message, or None at the end of the connection; raise TimeoutError."""
        while True:
            while self._ready:
                with suppress(ValueError, RecursionError):
                    message = json.loads(self._ready.pop())
                    if isinstance(message, dict) and "is" in message:
                        return message
            try:
                self._sock.settimeout(timeout_s)
                chunk = self._sock.recv(_CHUNK_BYTES)
            except TimeoutError:
                raise
            except OSError:
                return None
            if not chunk or len(self._rest) > _MESSAGE_MAX_BYTES:
                return None
            self._rest += chunk
            if b"\n" in chunk:
                *lines, self._rest = self._rest.split(b"\n")
                self._ready = lines[::-1]

    def close(self) -> None:
        """Disconnect; this also ends a `read` in another thread."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()

    def drop(self) -> None:
        """Close only this process's copy, after a fork; the other one stays connected."""
        with suppress(OSError):
            os.close(self._sock.detach())
