"""Fan a user's query out to members, and serve the queries of other members."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic

import gevent
from gevent.pool import Pool

from gossip.core.events import QueryReceived
from gossip.core.node import Node
from gossip.core.settings import LiveSettings
from gossip.core.text import format_significant
from gossip.core.user_messages import MAX_ANSWER_BYTES, describe_rejection
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.server.api import QueryResponse
from gossip.server.driver.handlers import Execute, find_refusal, now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.driver.transport import Transport
from gossip.server.net.connection import Connection
from gossip.server.net.queries import QueryError, send_response, serve_query

PENDING_QUERIES_MAX = 1024  # from other members, waiting for a hook or a program to answer
_CONCURRENT_QUERIES_MAX = 256

# Takes a query's sender, name and text, and whether the sender has the cluster secret. Raises QueryError.
type AnswerQuery = Callable[[Address, str, str, bool], bytes]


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
                answer = self._ask_member(address, name, text, max(0.001, began + timeout_s - monotonic()))
            except QueryError as error:
                problem = str(error)
            took_s = round(monotonic() - began, 3)
            start = answer[:MAX_ANSWER_BYTES].decode("utf-8", "replace")
            is_truncated = len(answer) > MAX_ANSWER_BYTES
            return QueryResponse(address, view.name or "", start, problem, took_s, is_truncated)

        pool = Pool(_CONCURRENT_QUERIES_MAX)
        responses = pool.imap_unordered(ask_one, members)
        try:
            for response in responses:
                on_response(response)  # not in the pool: it raises if the client has disconnected
        finally:
            responses.kill()
            pool.kill()  # cancel the remaining queries if the caller was interrupted

    def _ask_member(self, peer: Address, name: str, text: str, timeout_s: float) -> bytes:
        """Return the answer of one member, which may be this node, within `timeout_s`. Raise QueryError."""
        if peer == self._node.local_record.address:
            too_late = QueryError(f"no answer within {format_significant(timeout_s, 2)} s")
            with gevent.Timeout(timeout_s, too_late):
                return self._answer(peer, name, text, False)
        if self._node.table.record_of(peer) is None:
            raise QueryError("it is a legacy peer and does not support queries")
        line = self._node.messages.create_query(peer, name, text, now())
        return self._transport.send_query(peer, line, timeout_s)

    def serve(
        self, connection: Connection, client_ip: str, line: bytes, certificate_ips: frozenset[str] | None
    ) -> None:
        """Have the core verify an inbound query, then send the answer or the reason why there is none."""
        out = self._execute(self._node.handle_query(client_ip, line, now(), certificate_ips))
        timeout_s = self._settings.current.listener.answer_timeout_s
        query = next((event for event in out.events if isinstance(event, QueryReceived)), None)
        if query is None or self._stopping.is_set():
            why = "it is stopping"
            if refusal := find_refusal(out):
                why = f"it refused the query because {describe_rejection(refusal)}"
            with suppress(OSError):  # the client has disconnected
                send_response(connection, QueryError(why), timeout_s)
            return
        tls = self._transport.tls
        has_secret = tls is not None and tls.has_secret_credential(connection)
        handler = partial(self._answer, query.sender, query.name, query.text, has_secret)
        self._pending += 1
        try:
            with suppress(OSError):  # the client has disconnected
                if self._pending > PENDING_QUERIES_MAX:
                    busy = QueryError(f"it is busy with {PENDING_QUERIES_MAX} other queries")
                    send_response(connection, busy, timeout_s)
                else:
                    serve_query(connection, handler, timeout_s)
        finally:
            self._pending -= 1
