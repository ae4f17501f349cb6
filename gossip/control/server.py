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

from gossip.api import Console
from gossip.commands import as_text, overview
from gossip.commands.arguments import address
from gossip.commands.line_completion import candidates
from gossip.commands.registry import LEAVING, Result, Typed, UsageError, command_of, run
from gossip.commands.trace import is_news, json_line, subject, traced
from gossip.control import protocol
from gossip.control.credentials import may_change
from gossip.control.protocol import Answer, Reply
from gossip.control.read_only import _for_reader, _refusal
from gossip.control.sockets import LINE_MAX_BYTES, is_same
from gossip.core.events import Event, SettingChanged
from gossip.core.settings import LiveSettings
from gossip.util.slices import in_slices, work_in_slices

_QUEUE_MAX = 256  # lines of news, and one answer, that wait for a client
_CHUNK_BYTES = 16_384
_IDLE_S = 300.0  # until a silent client is disconnected, unless it follows news or a trace
_PROBLEMS_MAX = 20  # invalid lines, after which a client is disconnected
_NAMES_MAX = 256  # of questions that a client answers
_LONG, _PIECE = 65_536, 8192  # characters of a line
_CLOSE_S = 0.5  # to send the rest before disconnecting


class ControlServer:
    """Serves one node's control socket; calls `crashed` with each greenlet that dies of a bug."""

    def __init__(
        self,
        sock: socket.socket,
        path: Path,
        console: Console,
        settings: LiveSettings,
        crashed: Callable[[Greenlet], None],
        why_incomplete: Callable[[], str | None] = lambda: None,
    ) -> None:
        self.path = path
        self._inode = path.lstat().st_ino
        self._console = console
        self._node = str(console.status().own.address)
        self._settings = settings
        self._crashed = crashed
        self._why_incomplete = why_incomplete
        self._clients: set[_Client] = set()
        self._is_stopping = False
        self._closed = Flag()
        self._server = StreamServer(
            sock, self._serve, spawn=lambda *args: gevent.spawn(*args).link_exception(crashed)
        )

    def start(self) -> None:
        self._server.start()

    def tell(self, event: Event) -> None:
        """Send an event to clients that follow the news or trace its address; never waits."""
        followers = [client for client in self._clients if client.follows == "text"]
        line = overview.news(self._console, event) if followers else None
        for client in followers:
            if line is not None:
                client.tell(protocol.News(str(line), 0, line.kind, round(time(), 3), tuple(line.about)))
            if isinstance(event, SettingChanged) and event.setting == "node.name":
                client.offer(self._hello())
        programs = [client for client in self._clients if client.follows == "json"]
        if programs and is_news(event):
            own = self._console.status().own.address
            raw = msgspec.Raw(json_line(event, time(), own).encode())
            happened = protocol.Happened(raw, overview.row_of(self._console, subject(event, own)))
            for client in programs:
                client.tell(happened)
        for client in list(self._clients):
            seen = client.tracer(event, time()) if client.tracer is not None else None
            if seen is not None:
                client.tell(protocol.Traced(str(seen), kind=as_text.kind_of(seen)))

    def answers(self, name: str) -> bool:
        return any(name in client.names for client in self._clients)

    def ask(self, sender: str, name: str, text: str) -> list[AsyncResult[Reply]]:
        """Ask all clients that answer questions of this name; return what will have their replies."""
        return [client.ask(sender, name, text) for client in self._clients if name in client.names]

    def begin_stop(self) -> None:
        """Refuse commands from now on; callable from any greenlet, returns at once."""
        self._is_stopping = True

    def close(self) -> None:
        """Send what is queued, disconnect all clients and remove the socket; takes a second at most."""
        self.begin_stop()
        self._closed.set()
        self._server.stop()
        if is_same(self.path, self._inode):
            with suppress(OSError):
                self.path.unlink()
        gevent.joinall([gevent.spawn(client.finish) for client in self._clients], timeout=2 * _CLOSE_S)

    def _serve(self, sock: socket.socket, _: object) -> None:
        client = _Client(sock, self._console, self._settings, self._crashed, may_change=may_change(sock))
        try:
            alike = sum(other.may_change is client.may_change for other in self._clients)
            most = self._settings.now.control.max_clients
            if alike >= most:  # so readers never lock the node's user out
                client.put(protocol.Problem(f"too many clients: control.max_clients is {most}"))
                return
            self._clients.add(client)
            client.put(self._hello())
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
        name = overview.own_name(self._console)
        keeps_history = bool(self._console.tuning.now.shell.history)
        return protocol.Hello(
            self._node, pid=os.getpid(), folder=folder, name=name, keeps_history=keeps_history
        )

    def _run_requests(self, client: _Client) -> None:
        work_in_slices()
        problems = 0
        for line in client.lines():
            try:
                request = protocol.read_request(line)
            except ValueError as error:
                problems += 1
                client.put(protocol.Problem(as_text.shown(str(error))))
                if problems >= _PROBLEMS_MAX:
                    return
                continue
            if isinstance(request, protocol.Run) and request.live and command_of(request.line).is_slow:
                client.run_live(partial(self._run_live, client, request))
                continue
            answer = self._answer(client, request)
            if answer is not None:
                client.put(answer)
            if isinstance(answer, protocol.Outcome) and answer.stop:
                if self._is_stopping:
                    self._closed.wait()  # so that the connection ends when the node is down
                return
            gevent.sleep(0)  # so that a burst of requests doesn't block the node

    def _answer(self, client: _Client, request: protocol.Request) -> Answer | None:
        problem, is_misuse = "", False
        match request:
            case protocol.Run(id, text):
                return _outcome(id, self._run(client, text))
            case protocol.Complete(id, text):
                found = candidates(client.console, text)
                return protocol.Offers(
                    id, tuple(protocol.Offer(one.text, one.meaning, one.replaces) for one in found)
                )
            case protocol.Look(id):
                return protocol.Looked(id, overview.take(self._console), self._why_incomplete())
            case Reply():
                client.take(request)
                return None
            case protocol.Follow(_, json):
                client.follows = "json" if json else "text"
            case protocol.Trace(_, text, json):
                try:
                    own = self._console.status().own.address
                    client.tracer = partial(traced, about=address(text), own=own, json=json)
                except UsageError as error:
                    problem, is_misuse = str(error), True
            case protocol.Untrace():
                client.tracer = None
            case protocol.AnswerTo(_, name) if not client.may_change:
                problem = _refusal()
            case protocol.AnswerTo(_, name) if len(client.names | {name}) > _NAMES_MAX:
                problem = f"a client can answer at most {_NAMES_MAX} kinds of questions"
            case protocol.AnswerTo(_, name):
                client.names.add(name)
        return protocol.Outcome(request.id, not problem, (problem,) if problem else (), is_misuse=is_misuse)

    def _run_live(self, client: _Client, request: protocol.Run) -> None:
        work_in_slices()

        def show(line: str) -> None:
            client.put(protocol.Early(request.id, str(line), as_text.kind_of(line)))

        with suppress(Full):  # the client doesn't read
            client.put(_outcome(request.id, self._run(client, request.line, show)))

    def _run(self, client: _Client, line: Typed, show: Callable[[str], None] | None = None) -> Result:
        if command_of(line).name in LEAVING:
            return Result((f"{overview.own_title(self._console)} keeps running; stop stops it",), stop=True)
        if self._is_stopping:
            return Result((f"{self._node} is stopping",), ok=False)
        result = run(client.console, line, show)
        if result.stop:
            self.begin_stop()
            return Result((f"{self._node} stops",), stop=True)
        return result


def _outcome(id: int, result: Result) -> protocol.Outcome:
    lines = tuple(_text(line) for line in in_slices(result.lines))
    kinds = enumerate(map(as_text.kind_of, result.lines))
    marked = {number: kind for number, kind in in_slices(kinds) if kind}
    more = (each or msgspec.UNSET for each in (result.hint, result.unsaved))
    return protocol.Outcome(id, result.ok, lines, result.stop, result.is_misuse, result.opens, marked, *more)


def _text(line: str) -> str:
    """Return a line for an Outcome. One of JSON can have 5 MB, and is written in slices."""
    if len(line) < _LONG or not line.isascii():
        return str(line)
    pieces = (line[at : at + _PIECE] for at in range(0, len(line), _PIECE))
    written = b"".join(msgspec.json.encode(piece)[1:-1] for piece in in_slices(pieces))
    return cast(str, msgspec.Raw(b'"%s"' % written))


class _Client:
    """One connection: lines in, a queue of answers out, and the questions that it answers."""

    def __init__(
        self,
        sock: socket.socket,
        console: Console,
        settings: LiveSettings,
        crashed: Callable[[Greenlet], None],
        *,
        may_change: bool,
    ) -> None:
        self.may_change = may_change
        self.console = console if may_change else _for_reader(console)  # as this client may use it
        self.follows: Literal["", "text", "json"] = ""
        self.tracer: Callable[[Event, float], str | None] | None = None
        self.names: set[str] = set()  # of the questions that it answers
        self._settings = settings
        self._sock = sock
        self._lost = dict[type[protocol.News | protocol.Traced | protocol.Happened], int]()
        self._queue: Queue[tuple[bytes, bool] | None] = Queue(_QUEUE_MAX)  # and whether it is an answer
        self._is_sent = Semaphore(1)  # only one answer waits, because it can be as large as the table
        self._sender = gevent.spawn(self._send)
        self._sender.link_exception(crashed)
        self._live: Greenlet | None = None
        self._crashed = crashed
        self._ids = count(1)
        self._asked: dict[int, AsyncResult[Reply]] = {}
        self._has_ended = False

    @property
    def _timeout_s(self) -> float:
        return self._settings.now.control.timeout_s

    def lines(self) -> Iterator[bytes]:
        """Yield each line until the client disconnects or is idle for too long."""
        pending = b""
        while chunk := self._receive():
            *ended, pending = (pending + chunk).split(b"\n")
            for line in [*ended, pending]:
                if len(line) > LINE_MAX_BYTES:
                    self.put(protocol.Problem(f"a line is longer than {LINE_MAX_BYTES} bytes"))
                    return
            yield from (line for line in ended if line.strip())

    def run_live(self, function: Callable[[], None]) -> None:
        """Call a function beside the client's other requests, instead of the last one that still runs."""
        if self._live is not None:
            self._live.kill()
        self._live = gevent.spawn(function)
        self._live.link_exception(self._crashed)
        self._live.link_exception(lambda _: self._shut())

    def put(self, answer: Answer) -> None:
        """Queue an answer; raise Full if the client has gone, or hasn't read for `timeout_s`."""
        if not self._is_sent.acquire(timeout=self._timeout_s) or self._sender.ready():
            raise Full
        try:
            self._queue.put((protocol.encode(answer), True), timeout=self._timeout_s)
        except BaseException:  # it was not queued, so `_send` won't release this
            self._is_sent.release()
            raise

    def offer(self, message: Answer) -> bool:
        """Queue a message if there is room for it; never waits."""
        try:
            self._queue.put_nowait((protocol.encode(message), False))
        except Full:
            return False
        return True

    def tell(self, told: protocol.News | protocol.Traced | protocol.Happened) -> None:
        """Queue news or a line of the trace, or count it as lost."""
        lost = self._lost.pop(type(told), 0)
        if not self.offer(replace(told, lost=lost) if lost else told):
            self._lost[type(told)] = lost + 1

    def ask(self, sender: str, name: str, text: str) -> AsyncResult[Reply]:
        """Queue a question, and return what will have the reply."""
        question, reply = protocol.Question(next(self._ids), name, text, sender), AsyncResult()
        self._asked[question.id] = reply
        reply.rawlink(lambda _: self._asked.pop(question.id, None))
        if self._has_ended:
            reply.set(Reply(question.id, problem="its program has ended"))
        elif not self.offer(question):
            reply.set(Reply(question.id, problem="its program is busy"))
        return reply

    def take(self, reply: Reply) -> None:
        """Take a reply; one that nobody waits for any more is left out."""
        if reply.id in self._asked:
            self._asked[reply.id].set(reply)

    def finish(self) -> None:
        """Send what is queued, for a moment at most, and disconnect; a second call does nothing."""
        if self._live is not None:
            self._live.kill()
        self._has_ended = True
        for id, reply in list(self._asked.items()):
            reply.set(Reply(id, problem="its program has ended"))
        with suppress(Full):
            self._queue.put_nowait(None)
            self._sender.join(_CLOSE_S)
        self._sender.kill()
        self._shut()

    def _receive(self) -> bytes:
        try:
            listens = self.follows or self.tracer or self._live or self.names
            with Timeout(None if listens else _IDLE_S, TimeoutError):
                data: bytes = self._sock.recv(_CHUNK_BYTES)
                return data
        except OSError:  # the client has gone, or is idle
            return b""

    def _send(self) -> None:
        try:
            for data, is_answer in iter(self._queue.get, None):
                with Timeout(self._timeout_s, TimeoutError):
                    self._sock.sendall(data)
                if is_answer:
                    self._is_sent.release()
                if self._lost and self._queue.empty():  # it may be long until there is more to tell
                    for kind in list(self._lost):
                        self.tell(kind())
        except OSError:  # the client has gone, or doesn't read
            self._shut()  # ends `lines`
        finally:
            self._is_sent.release()  # so that `put` doesn't wait in vain

    def _shut(self) -> None:
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
