"""Fan a user's query out to members, and serve the queries of other members."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic

import gevent
from gevent.pool import Pool

from gossip.common.util.slices import enable_time_slicing
from gossip.core.events import QueryReceived, ReadRequested
from gossip.core.node import Node
from gossip.core.settings import LiveSettings
from gossip.core.text import format_significant
from gossip.core.user_messages import MAX_ANSWER_BYTES, READ_QUERY, describe_rejection, parse_user_message
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.read_answer import encode_read_answer
from gossip.server.api import QueryResponse
from gossip.server.driver.handlers import Execute, find_refusal, now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.driver.transport import Transport
from gossip.server.net.connection import Connection, Credential
from gossip.server.net.queries import QueryDeclinedError, QueryError, serve_query

PENDING_QUERIES_MAX = 1024  # from other members, waiting for a hook or a program to answer
_CONCURRENT_QUERIES_MAX = 256

# Takes a query's sender, name and text, and the sender's credential. Raises QueryError.
type AnswerQuery = Callable[[Address, str, str, Credential], bytes]


class Queries:
    """The queries of one node. `answer` gets the node's own queries, and those that the core has verified."""

    def __init__(
        self,
        node: Node,
        execute: Execute,
        supervisor: Supervisor,
        transport: Transport,
        settings: LiveSettings,
        answer: AnswerQuery,
    ) -> None:
        self._node = node
        self._execute = execute
        self._stopping = supervisor.stopping
        self._transport = transport
        self._settings = settings
        self._answer = answer
        self._pending = 0

    def ask(
        self,
        members: Sequence[MemberView],
        name: str,
        text: str,
        timeout_s: float,
        on_response: Callable[[QueryResponse], None],
        max_bytes: int = MAX_ANSWER_BYTES,
    ) -> None:
        """Query `members` concurrently, and pass each outcome to `on_response` as it arrives. Blocks.

        All queries share one deadline, `timeout_s` from now. Raise ValueError if the query is invalid.
        """
        self._node.messages.create_query(self._node.local_record.address, name, text, now())  # validates it
        began = monotonic()

        def ask_one(view: MemberView) -> QueryResponse:
            address = view.entry.address
            answer = b""
            problem = ""
            try:
                left_s = max(0.001, began + timeout_s - monotonic())
                answer = self._ask_member(address, name, text, left_s, max_bytes)
            except QueryDeclinedError as error:
                # Only a node that does not know reads declines one. The empty answer is invalid, and says so.
                problem = "" if name == READ_QUERY else str(error)
            except QueryError as error:
                problem = str(error)
            took_s = round(monotonic() - began, 3)
            start = answer[:max_bytes].decode("utf-8", "replace")
            is_truncated = len(answer) > max_bytes
            return QueryResponse(address, view.name or "", start, problem, took_s, is_truncated)

        pool = Pool(_CONCURRENT_QUERIES_MAX)
        responses = pool.imap_unordered(ask_one, members)
        try:
            for response in responses:
                on_response(response)  # not in the pool: it raises if the client has disconnected
        finally:
            responses.kill()
            pool.kill()  # cancel the remaining queries if the caller was interrupted

    def _ask_member(self, peer: Address, name: str, text: str, timeout_s: float, max_bytes: int) -> bytes:
        """Return the answer of one member, which may be this node, within `timeout_s`. Raise QueryError."""
        if peer == self._node.local_record.address:
            too_late = QueryError(f"no answer within {format_significant(timeout_s, 2)} s")
            with gevent.Timeout(timeout_s, too_late):
                return self._answer(peer, name, text, "none")
        if self._node.table.record_of(peer) is None:
            raise QueryError("it is a legacy peer and does not support queries")
        line = self._node.messages.create_query(peer, name, text, now())
        enable_time_slicing()  # for a long answer
        return self._transport.send_query(peer, line, timeout_s, max_bytes)

    def serve(
        self, connection: Connection, client_ip: str, line: bytes, certificate_ips: frozenset[str] | None
    ) -> None:
        """Have the core verify an inbound query, then send the answer or the reason why there is none."""
        out = self._execute(self._node.handle_query(client_ip, line, now(), certificate_ips))
        query = parse_user_message(line)
        tls = self._transport.tls
        credential: Credential = "none" if tls is None else tls.find_credential(connection)

        def answer() -> bytes:
            if refusal := find_refusal(out):
                raise QueryError(f"it refused the query because {describe_rejection(refusal)}")
            is_accepted = any(isinstance(event, QueryReceived | ReadRequested) for event in out.events)
            if query is None or not is_accepted or self._stopping.is_set():
                raise QueryError("it is stopping")
            if is_busy:
                raise QueryError(f"it is busy with {PENDING_QUERIES_MAX} other queries")
            return self._answer(query.sender, query.name, query.text, credential)

        is_read = query is not None and query.name == READ_QUERY
        is_busy = self._pending >= PENDING_QUERIES_MAX
        self._pending += 1
        try:
            with suppress(OSError):  # the client has disconnected
                handler = partial(_answer_read, answer) if is_read else answer
                serve_query(connection, handler, self._settings.current.listener.answer_timeout_s)
        finally:
            self._pending -= 1


def _answer_read(answer: Callable[[], bytes]) -> bytes:
    """Return even a refusal as an answer, so that the client can tell it from that of an older node."""
    try:
        return answer()
    except QueryError as error:
        return encode_read_answer(problem=str(error))
