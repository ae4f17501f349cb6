"""Questions from node to node: one connection each, on which the answer comes back.

#answer 13        and then so many bytes of UTF-8, or
#none no hook     why there is no answer
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import closing, suppress
from time import monotonic
from typing import TYPE_CHECKING

import gevent

from gossip.core.settings import PullSettings
from gossip.core.text import printable
from gossip.core.user_messages import ANSWER_BYTES as ANSWER_BYTES
from gossip.core.wire.address import Address
from gossip.net.client import connect, read_away
from gossip.net.connection import Connection
from gossip.util.system import seconds_left

if TYPE_CHECKING:
    from gossip.net.tls.policy import Tls

_REASON_BYTES = 200
_CHUNK = 16_384
_TRIES = 3
_PATIENCE_S = 86_400.0  # no program may run longer
_FIRST_LINE = re.compile(rb"#(?:answer ([0-9]{1,4})|none ([^\n]{1,%d}))\n" % _REASON_BYTES)


class NoAnswer(Exception):
    """There is no answer; the text says why, for the user who asked."""


def ask(peer: Address, line: bytes, timeout_s: float, source: str | None, tls: Tls | None = None) -> str:
    """Ask a node by a signed line (without its newline), and return its answer; raise NoAnswer."""
    deadline = monotonic() + timeout_s
    try:
        for _ in range(_TRIES):
            with closing(connect(peer, line, deadline, source, tls)) as connection:
                data = _read(connection, deadline)
                if data is not None:
                    return data.decode("utf-8", "replace")
    except TimeoutError:
        raise NoAnswer(f"no answer within {timeout_s:.2g} s") from None
    except OSError as error:
        raise NoAnswer(f"no answer: {error.strerror or error}") from None
    raise NoAnswer("it did not hear the question in time")


def answer(connection: Connection, find: Callable[[], bytes], timeout_s: float) -> None:
    """Reply with what `find` returns, or with the NoAnswer that it raises.

    If the caller leaves before, `find` ends: nobody wants a program to run long after the question.
    """
    finding, leaving = gevent.spawn(_found, find), gevent.spawn(_wait_for_end, connection)
    leaving.link(lambda _: finding.kill(block=False))
    try:
        found = finding.get()
    finally:
        leaving.kill()
    if isinstance(found, gevent.GreenletExit):
        connection.close()
    else:
        reply(connection, found, timeout_s)


def _found(find: Callable[[], bytes]) -> bytes | NoAnswer:
    try:
        return find()
    except NoAnswer as none:
        return none


def _wait_for_end(connection: Connection) -> None:
    with suppress(OSError):
        connection.settimeout(_PATIENCE_S)
        connection.recv(1)


def reply(connection: Connection, answer: bytes | NoAnswer, timeout_s: float) -> None:
    """Send an answer, or why there is none, and end the connection."""
    if isinstance(answer, NoAnswer):
        data = b"#none %s\n" % printable(str(answer)).encode("utf-8")[:_REASON_BYTES]
    else:
        data = b"#answer %d\n%s" % (len(answer[:ANSWER_BYTES]), answer[:ANSWER_BYTES])
    with closing(connection):
        connection.settimeout(timeout_s)
        connection.sendall(data)


def _read(connection: Connection, deadline: float) -> bytes | None:
    """Read an answer, or return None if the peer sent its table: the question came too late."""
    data = b""
    while True:
        connection.settimeout(seconds_left(deadline))
        try:
            chunk = connection.recv(_CHUNK)
        except ConnectionResetError:
            chunk = b""
        data += chunk
        first = _FIRST_LINE.match(data)
        if first is not None and first[2] is not None:
            raise NoAnswer(printable(first[2].decode("utf-8", "replace")))
        if first is not None and len(data) - first.end() >= int(first[1]):
            return data[first.end() :][: int(first[1])]
        if not chunk:
            why = "its answer was cut off" if data else "it refused the question; its log says why"
            raise NoAnswer(why)
        if first is None and (b"\n" in data or len(data) > ANSWER_BYTES):
            read_away(connection, data, PullSettings(), deadline)
            return None
