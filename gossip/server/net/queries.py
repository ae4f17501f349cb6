"""The transport for user queries: one connection per query, on which the response comes back.

The client sends a signed `#question` line. The response is one of:

    #answer 13        followed by that many bytes of UTF-8
    #none no hook     the reason why there is no answer

The client reads at most one byte more than its limit, which marks a longer answer as truncated.
"""

import re
from collections.abc import Callable
from contextlib import closing, suppress
from time import monotonic
from typing import TYPE_CHECKING

import gevent
from gevent.util import wrap_errors

from gossip.common.util.slices import yield_if_due
from gossip.common.util.system import seconds_left
from gossip.core.settings import PullSettings
from gossip.core.text import format_significant, printable
from gossip.core.user_messages import MAX_ANSWER_BYTES
from gossip.core.wire.address import Address
from gossip.server.net.client import connect, drain_legacy_table
from gossip.server.net.connection import Connection
from gossip.server.net.tls.errors import parse_refusal

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy

_REASON_BYTES = 200
_CHUNK = 16_384
_ATTEMPTS = 3
_HANDLER_TIMEOUT_MAX_S = 86_400.0  # no hook may run longer
_FIRST_LINE = re.compile(rb"#(?:answer ([0-9]{1,9})|none ([^\n]{1,%d}))\n" % _REASON_BYTES)


class QueryError(Exception):
    """A query got no answer. The message gives the reason and is shown to the user who asked."""


class QueryDeclinedError(QueryError):
    """The peer replied with `#none`."""


def send_query(
    peer: Address,
    line: bytes,
    timeout_s: float,
    source: str | None,
    tls: TlsPolicy | None = None,
    max_bytes: int = MAX_ANSWER_BYTES,
) -> bytes:
    """Send a signed query line (without its newline) to `peer`, and return the answer. Raise QueryError.

    If the line arrives too late, the peer replies with its legacy table, and the query is sent again. There
    are three attempts, all within `timeout_s`.
    """
    deadline = monotonic() + timeout_s
    try:
        for _ in range(_ATTEMPTS):
            with closing(connect(peer, line, deadline, source, tls)) as connection:
                data = _read_response(connection, deadline, max_bytes)
                if data is not None:
                    return data
    except TimeoutError:
        raise QueryError(f"no answer within {format_significant(timeout_s, 2)} s") from None
    except OSError as error:
        raise QueryError(f"no answer: {error.strerror or error}") from None
    raise QueryError("it did not receive the query in time")


def serve_query(connection: Connection, handler: Callable[[], bytes], timeout_s: float) -> None:
    """Run `handler`, send its result or its QueryError as the response, and close the connection.

    If the client disconnects first, the handler is killed, so that a hook does not outlive its query.
    `timeout_s` limits only the sending, which may raise OSError.
    """
    handling = gevent.spawn(wrap_errors(QueryError, handler))
    disconnect = gevent.spawn(_wait_for_disconnect, connection)
    disconnect.link(lambda _: handling.kill(block=False))
    try:
        result = handling.get()
    finally:
        disconnect.kill()
    with closing(connection):
        if not isinstance(result, gevent.GreenletExit):
            connection.settimeout(timeout_s)
            connection.sendall(_encode_response(result))


def _wait_for_disconnect(connection: Connection) -> None:
    """Block until the client closes the connection or sends anything more."""
    with suppress(OSError):
        connection.settimeout(_HANDLER_TIMEOUT_MAX_S)
        connection.recv(1)


def _encode_response(answer: bytes | QueryError) -> bytes:
    """Encode an answer, or an error truncated to its limit."""
    if isinstance(answer, QueryError):
        return b"#none %s\n" % printable(str(answer)).encode("utf-8")[:_REASON_BYTES]
    return b"#answer %d\n%s" % (len(answer), answer)


def _read_response(connection: Connection, deadline: float, max_bytes: int) -> bytes | None:
    """Read a response and return the answer, or None if the peer sent its legacy table instead.

    Raise QueryError for a `#none` response or an early close, and OSError for socket and TLS errors.
    """
    data = b""
    while True:
        chunk = _receive(connection, deadline)
        data += chunk
        if refusal := parse_refusal(data):
            raise refusal
        header = _FIRST_LINE.match(data)
        if header is not None and header[2] is not None:
            raise QueryDeclinedError(printable(header[2].decode("utf-8", "replace")))
        if header is not None:
            return _read_answer(
                connection, data[header.end() :], min(int(header[1]), max_bytes + 1), deadline
            )
        if not chunk:
            raise QueryError("its answer was truncated" if data else "it closed the connection; see its log")
        if b"\n" in data or len(data) > MAX_ANSWER_BYTES:
            drain_legacy_table(connection, data, PullSettings(), deadline)
            return None


def _read_answer(connection: Connection, start: bytes, size: int, deadline: float) -> bytes:
    """Return the `size` bytes of an answer that begins with `start`. Raise QueryError or OSError."""
    answer = bytearray(start)
    while len(answer) < size:
        if not (chunk := _receive(connection, deadline)):
            raise QueryError("its answer was truncated")
        answer += chunk
        yield_if_due()  # `recv` does not yield while data is waiting
    return bytes(answer[:size])


def _receive(connection: Connection, deadline: float) -> bytes:
    connection.settimeout(seconds_left(deadline))
    try:
        return connection.recv(_CHUNK)
    except ConnectionResetError:
        return b""
