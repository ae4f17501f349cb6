"""The node's end of the control socket: takes commands from other processes of the same user.

No client can delay the node or another client. Each has two greenlets: one runs its requests in turn, the
other sends. The queue between them is bounded: news that doesn't fit is counted and left out. A client that
doesn't read its answers is disconnected.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from time import time
from typing import Literal, cast

import gevent
import msgspec
from gevent import Greenlet, Timeout, socket
from gevent.event import AsyncResult
from gevent.event import Event as Flag
from gevent.lock import Semaphore
from gevent.queue import Full, Queue
from gevent.server import StreamServer
from msgspec.structs import replace

from gossip.api import NodeApi
from gossip.commands import as_text, overview
from gossip.commands.arguments import parse_address_argument
from gossip.commands.line_completion import complete_line
from gossip.commands.registry import (
    DETACH_COMMANDS,
    CommandLine,
    CommandResult,
    UsageError,
    command_in_line,
    run_command,
)
from gossip.commands.trace import event_subject, format_event_json, format_traced_event, is_published_event
from gossip.control import protocol
from gossip.control.credentials import has_write_access
from gossip.control.protocol import QueryReply, ServerMessage
from gossip.control.read_only import read_only_message, read_only_node
from gossip.control.sockets import LINE_MAX_BYTES, has_inode
from gossip.core.events import Event, SettingChanged
from gossip.core.settings import LiveSettings
from gossip.util.slices import enable_time_slicing, in_slices

_QUEUE_MAX = 256  # lines of news, and one answer, that wait for a client
_CHUNK_BYTES = 16_384
_IDLE_S = 300.0  # until a silent client is disconnected, unless it follows news or a trace
_INVALID_LINES_MAX = 20  # invalid lines, after which a client is disconnected
_QUERY_NAMES_MAX = 256  # of questions that a client answers
_LONG, _PIECE = 65_536, 8192  # characters of a line
_CLOSE_S = 0.5  # to send the rest before disconnecting


class ControlServer:
    """Serves one node's control socket; calls `crashed` with each greenlet that dies of a bug."""

    def __init__(
        self,
        sock: socket.socket,
        path: Path,
        node: NodeApi,
        settings: LiveSettings,
        on_crash: Callable[[Greenlet], None],
        why_incomplete: Callable[[], str | None] = lambda: None,
    ) -> None:
        self.path = path
        self._inode = path.lstat().st_ino
        self._console = node
        self._address = str(node.status().own.address)
        self._settings = settings
        self._on_crash = on_crash
        self._why_incomplete = why_incomplete
        self._clients: set[_Connection] = set()
        self._is_stopping = False
        self._closed = Flag()
        self._server = StreamServer(
            sock, self._serve, spawn=lambda *args: gevent.spawn(*args).link_exception(on_crash)
        )

    def start(self) -> None:
        self._server.start()

    def publish(self, event: Event) -> None:
        """Send an event to clients that follow the news or trace its address; never waits."""
        followers = [client for client in self._clients if client.follows == "text"]
        line = overview.notice_for_event(self._console, event) if followers else None
        for client in followers:
            if line is not None:
                client.publish(
                    protocol.NoticeMessage(str(line), 0, line.kind, round(time(), 3), tuple(line.subjects))
                )
            if isinstance(event, SettingChanged) and event.setting == "node.name":
                client.try_send(self._hello())
        programs = [client for client in self._clients if client.follows == "json"]
        if programs and is_published_event(event):
            own = self._console.status().own.address
            raw = msgspec.Raw(format_event_json(event, time(), own).encode())
            happened = protocol.EventMessage(
                raw, overview.member_view_of(self._console, event_subject(event, own))
            )
            for client in programs:
                client.publish(happened)
        for client in list(self._clients):
            seen = client.tracer(event, time()) if client.tracer is not None else None
            if seen is not None:
                client.publish(protocol.TraceMessage(str(seen), kind=as_text.line_kind(seen)))

    def handles_query(self, name: str) -> bool:
        return any(name in client.query_names for client in self._clients)

    def forward_query(self, sender: str, name: str, text: str) -> list[AsyncResult[QueryReply]]:
        """Ask all clients that answer questions of this name; return what will have their replies."""
        return [
            client.forward_query(sender, name, text) for client in self._clients if name in client.query_names
        ]

    def begin_stop(self) -> None:
        """Refuse commands from now on; callable from any greenlet, returns at once."""
        self._is_stopping = True

    def close(self) -> None:
        """Send what is queued, disconnect all clients and remove the socket; takes a second at most."""
        self.begin_stop()
        self._closed.set()
        self._server.stop()
        if has_inode(self.path, self._inode):
            with suppress(OSError):
                self.path.unlink()
        gevent.joinall([gevent.spawn(client.finish) for client in self._clients], timeout=2 * _CLOSE_S)

    def _serve(self, sock: socket.socket, _: object) -> None:
        client = _Connection(
            sock, self._console, self._settings, self._on_crash, may_change=has_write_access(sock)
        )
        try:
            alike = sum(other.may_change is client.may_change for other in self._clients)
            most = self._settings.current.control.max_clients
            if alike >= most:  # so readers never lock the node's user out
                client.send_response(
                    protocol.ErrorMessage(f"too many clients: control.max_clients is {most}")
                )
                return
            self._clients.add(client)
            client.send_response(self._hello())
            self._run_requests(client)
        except Full:
            pass  # the client doesn't read
        finally:
            client.finish()
            self._clients.discard(client)

    def _hello(self) -> protocol.Hello:
        try:
            folder = os.getcwd()
            folder.encode()
        except (OSError, UnicodeEncodeError):
            folder = ""  # it is gone, or has no name in UTF-8
        name = overview.local_name(self._console)
        keeps_history = bool(self._console.config.current.shell.history)
        return protocol.Hello(
            self._address, pid=os.getpid(), directory=folder, name=name, keeps_history=keeps_history
        )

    def _run_requests(self, client: _Connection) -> None:
        enable_time_slicing()
        problems = 0
        for line in client.read_lines():
            try:
                request = protocol.parse_request(line)
            except ValueError as error:
                problems += 1
                client.send_response(protocol.ErrorMessage(as_text.escape_text(str(error))))
                if problems >= _INVALID_LINES_MAX:
                    return
                continue
            if (
                isinstance(request, protocol.RunRequest)
                and request.live
                and command_in_line(request.line).is_slow
            ):
                client.run_live(partial(self._run_live, client, request))
                continue
            answer = self._handle_request(client, request)
            if answer is not None:
                client.send_response(answer)
            if isinstance(answer, protocol.ResultMessage) and answer.stop:
                if self._is_stopping:
                    self._closed.wait()  # so that the connection ends when the node is down
                return
            gevent.sleep(0)  # so that a burst of requests doesn't block the node

    def _handle_request(self, client: _Connection, request: protocol.ClientMessage) -> ServerMessage | None:
        problem, is_misuse = "", False
        match request:
            case protocol.RunRequest(id, text):
                return _result_message(id, self._run(client, text))
            case protocol.CompleteRequest(id, text):
                found = complete_line(client.console, text)
                return protocol.CompletionsMessage(
                    id,
                    tuple(protocol.CompletionItem(one.text, one.description, one.replaces) for one in found),
                )
            case protocol.OverviewRequest(id):
                return protocol.OverviewMessage(
                    id, overview.build_overview(self._console), self._why_incomplete()
                )
            case QueryReply():
                client.accept_query_reply(request)
                return None
            case protocol.FollowRequest(_, json):
                client.follows = "json" if json else "text"
            case protocol.TraceRequest(_, text, json):
                try:
                    own = self._console.status().own.address
                    client.tracer = partial(
                        format_traced_event, address=parse_address_argument(text), own=own, json=json
                    )
                except UsageError as error:
                    problem, is_misuse = str(error), True
            case protocol.UntraceRequest():
                client.tracer = None
            case protocol.RegisterQueryRequest(_, name) if not client.may_change:
                problem = read_only_message()
            case protocol.RegisterQueryRequest(_, name) if (
                len(client.query_names | {name}) > _QUERY_NAMES_MAX
            ):
                problem = f"a client can answer at most {_QUERY_NAMES_MAX} kinds of questions"
            case protocol.RegisterQueryRequest(_, name):
                client.query_names.add(name)
        return protocol.ResultMessage(
            request.id, not problem, (problem,) if problem else (), is_misuse=is_misuse
        )

    def _run_live(self, client: _Connection, request: protocol.RunRequest) -> None:
        enable_time_slicing()

        def show(line: str) -> None:
            client.send_response(protocol.PartialOutput(request.id, str(line), as_text.line_kind(line)))

        with suppress(Full):  # the client doesn't read
            client.send_response(_result_message(request.id, self._run(client, request.line, show)))

    def _run(
        self, client: _Connection, line: CommandLine, show: Callable[[str], None] | None = None
    ) -> CommandResult:
        if command_in_line(line).name in DETACH_COMMANDS:
            return CommandResult(
                (f"{overview.local_display_name(self._console)} keeps running; stop stops it",), stop=True
            )
        if self._is_stopping:
            return CommandResult((f"{self._address} is stopping",), ok=False)
        result = run_command(client.console, line, show)
        if result.stop:
            self.begin_stop()
            return CommandResult((f"{self._address} stops",), stop=True)
        return result


def _result_message(id: int, result: CommandResult) -> protocol.ResultMessage:
    lines = tuple(_pre_encode_if_long(line) for line in in_slices(result.lines))
    kinds = enumerate(map(as_text.line_kind, result.lines))
    marked = {number: kind for number, kind in in_slices(kinds) if kind}
    more = (each or msgspec.UNSET for each in (result.hint, result.unsaved))
    return protocol.ResultMessage(
        id, result.ok, lines, result.stop, result.is_usage_error, result.opens, marked, *more
    )


def _pre_encode_if_long(line: str) -> str:
    """Return a line for an Outcome. One of JSON can have 5 MB, and is written in slices."""
    if len(line) < _LONG or not line.isascii():
        return str(line)
    pieces = (line[at : at + _PIECE] for at in range(0, len(line), _PIECE))
    written = b"".join(msgspec.json.encode(piece)[1:-1] for piece in in_slices(pieces))
    return cast(str, msgspec.Raw(b'"%s"' % written))


class _Connection:
    """One connection: lines in, a queue of answers out, and the questions that it answers."""

    def __init__(
        self,
        sock: socket.socket,
        console: NodeApi,
        settings: LiveSettings,
        crashed: Callable[[Greenlet], None],
        *,
        may_change: bool,
    ) -> None:
        self.may_change = may_change
        self.console = console if may_change else read_only_node(console)  # as this client may use it
        self.follows: Literal["", "text", "json"] = ""
        self.tracer: Callable[[Event, float], str | None] | None = None
        self.query_names: set[str] = set()  # of the questions that it answers
        self._settings = settings
        self._sock = sock
        self._lost = dict[type[protocol.NoticeMessage | protocol.TraceMessage | protocol.EventMessage], int]()
        self._queue: Queue[tuple[bytes, bool] | None] = Queue(_QUEUE_MAX)  # and whether it is an answer
        self._response_slot = Semaphore(1)  # only one answer waits, because it can be as large as the table
        self._sender = gevent.spawn(self._send_queued)
        self._sender.link_exception(crashed)
        self._live: Greenlet | None = None
        self._on_crash = crashed
        self._ids = count(1)
        self._pending_queries: dict[int, AsyncResult[QueryReply]] = {}
        self._has_ended = False

    @property
    def _timeout_s(self) -> float:
        return self._settings.current.control.timeout_s

    def read_lines(self) -> Iterator[bytes]:
        """Yield each line until the client disconnects or is idle for too long."""
        pending = b""
        while chunk := self._receive():
            *ended, pending = (pending + chunk).split(b"\n")
            for line in [*ended, pending]:
                if len(line) > LINE_MAX_BYTES:
                    self.send_response(protocol.ErrorMessage(f"a line is longer than {LINE_MAX_BYTES} bytes"))
                    return
            yield from (line for line in ended if line.strip())

    def run_live(self, function: Callable[[], None]) -> None:
        """Call a function beside the client's other requests, instead of the last one that still runs."""
        if self._live is not None:
            self._live.kill()
        self._live = gevent.spawn(function)
        self._live.link_exception(self._on_crash)
        self._live.link_exception(lambda _: self._shut_down_socket())

    def send_response(self, answer: ServerMessage) -> None:
        """Queue an answer; raise Full if the client has gone, or hasn't read for `timeout_s`."""
        if not self._response_slot.acquire(timeout=self._timeout_s) or self._sender.ready():
            raise Full
        try:
            self._queue.put((protocol.encode_message(answer), True), timeout=self._timeout_s)
        except BaseException:  # it was not queued, so `_send` won't release this
            self._response_slot.release()
            raise

    def try_send(self, message: ServerMessage) -> bool:
        """Queue a message if there is room for it; never waits."""
        try:
            self._queue.put_nowait((protocol.encode_message(message), False))
        except Full:
            return False
        return True

    def publish(self, told: protocol.NoticeMessage | protocol.TraceMessage | protocol.EventMessage) -> None:
        """Queue news or a line of the trace, or count it as lost."""
        lost = self._lost.pop(type(told), 0)
        if not self.try_send(replace(told, lost=lost) if lost else told):
            self._lost[type(told)] = lost + 1

    def forward_query(self, sender: str, name: str, text: str) -> AsyncResult[QueryReply]:
        """Queue a question, and return what will have the reply."""
        question, reply = protocol.QueryMessage(next(self._ids), name, text, sender), AsyncResult()
        self._pending_queries[question.id] = reply
        reply.rawlink(lambda _: self._pending_queries.pop(question.id, None))
        if self._has_ended:
            reply.set(QueryReply(question.id, problem="its program has ended"))
        elif not self.try_send(question):
            reply.set(QueryReply(question.id, problem="its program is busy"))
        return reply

    def accept_query_reply(self, reply: QueryReply) -> None:
        """Take a reply; one that nobody waits for any more is left out."""
        if reply.id in self._pending_queries:
            self._pending_queries[reply.id].set(reply)

    def finish(self) -> None:
        """Send what is queued, for a moment at most, and disconnect; a second call does nothing."""
        if self._live is not None:
            self._live.kill()
        self._has_ended = True
        for id, reply in list(self._pending_queries.items()):
            reply.set(QueryReply(id, problem="its program has ended"))
        with suppress(Full):
            self._queue.put_nowait(None)
            self._sender.join(_CLOSE_S)
        self._sender.kill()
        self._shut_down_socket()

    def _receive(self) -> bytes:
        try:
            listens = self.follows or self.tracer or self._live or self.query_names
            with Timeout(None if listens else _IDLE_S, TimeoutError):
                data: bytes = self._sock.recv(_CHUNK_BYTES)
                return data
        except OSError:  # the client has gone, or is idle
            return b""

    def _send_queued(self) -> None:
        try:
            for data, is_answer in iter(self._queue.get, None):
                with Timeout(self._timeout_s, TimeoutError):
                    self._sock.sendall(data)
                if is_answer:
                    self._response_slot.release()
                if self._lost and self._queue.empty():  # it may be long until there is more to tell
                    for kind in list(self._lost):
                        self.publish(kind())
        except OSError:  # the client has gone, or doesn't read
            self._shut_down_socket()  # ends `lines`
        finally:
            self._response_slot.release()  # so that `put` doesn't wait in vain

    def _shut_down_socket(self) -> None:
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
