"""The shell of a node in another process. If that goes away, the shell waits until it is back."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count

import gevent
import msgspec
from gevent import Greenlet

from gossip.commands import as_text
from gossip.commands.as_text import StyledLine
from gossip.commands.completion import Suggestion
from gossip.commands.overview import NodeOverview
from gossip.commands.registry import DETACH_COMMANDS, CommandResult, command_in_line
from gossip.control.client import ControlClient, ControlMessage, InvalidRequestError, PendingRequest
from gossip.control.sockets import SocketError, connect_to_node
from gossip.core.text import printable
from gossip.shell.local import LineQueue, LocalShell

_RECONNECT_EVERY_S = 0.25
_COMPLETE_TIMEOUT_S = 1.0  # nobody waits longer for a Tab
_OVERVIEW_TIMEOUT_S = 2.0
_TOOLBAR_EVERY_S = 1.0
_TOOLBAR_WAIT_S = 60.0  # it comes after a slow command
_UNRESPONSIVE_AFTER_S = 10.0  # no command takes as long unless the user wants it
NoticeCallback = Callable[
    ..., None
]  # takes a line of news and, if it is known, the Unix time when it happened


class RemoteShell:
    """The shell of a node in another process, which keeps running when the shell ends."""

    is_local = False

    def __init__(self, node: ControlClient) -> None:
        self.has_left = self.left_while_disconnected = False  # the user; the node then
        self._notify: NoticeCallback = lambda line, at=None: None
        self._trace_lines: LineQueue | None = None
        self._overview_request: PendingRequest | None = None
        self._toolbar = node.address
        self._status_requested_at: float | None = None  # the node, for its status
        self._use_connection(node)
        self._poller = gevent.spawn(self._poll_status)
        self._reconnector: Greenlet | None = None

    def _use_connection(self, node: ControlClient) -> None:
        self._node = node
        self._name = as_text.escape_text(node.hello.get("name", ""))
        self._reader = gevent.spawn(self._read_messages, node)

    def follow(self, notify: NoticeCallback) -> None:
        """Call `tell` with every line of news and its time, and with what becomes of the connection."""
        self._notify = notify
        self._node.start_request(do="follow").wait()
        self._reconnector = gevent.spawn(self._stay_connected)

    def run(self, line: str, show: Callable[[str], None] | None = None) -> CommandResult:
        early = (
            None
            if show is None or not command_in_line(line).is_slow
            else lambda message: show(_styled_line(message))
        )
        try:
            outcome = self._node.start_request(early, do="run", line=line).wait()
        except InvalidRequestError as error:
            return CommandResult((str(error),), ok=False, is_usage_error=True)
        except SocketError:
            if command_in_line(line).name in DETACH_COMMANDS:
                self.leave()
            return CommandResult((f"no answer: {self.name()} has gone away",), ok=False, stop=self.has_left)
        self.has_left = self.has_left or outcome["stop"]
        kinds = outcome["kinds"]
        lines = (
            StyledLine(printable(text), kinds.get(str(at), "")) for at, text in enumerate(outcome["lines"])
        )
        opens, hint = printable(outcome["opens"]), printable(outcome.get("hint", ""))
        return CommandResult(tuple(lines), outcome["ok"], outcome["stop"], outcome["is_misuse"], opens, hint)

    def trace(self, address: str, show: Callable[[str], None], *, json: bool = False) -> None:
        self._trace_lines = lines = LineQueue()
        with suppress(SocketError):
            try:
                self._node.start_request(do="trace", address=address, json=json).wait()
                lines.consume(show)
            finally:
                self._trace_lines = None
                with suppress(TimeoutError):
                    self._node.start_request(do="untrace").wait(_COMPLETE_TIMEOUT_S)

    def complete(self, text: str) -> Sequence[Suggestion]:
        try:
            offers = self._node.start_request(do="complete", text=text).wait(_COMPLETE_TIMEOUT_S)["offers"]
        except (TimeoutError, SocketError):
            return []
        return [
            Suggestion(printable(each["text"]), printable(each["meaning"]), min(each["replaces"], len(text)))
            for each in offers
        ]

    def name(self) -> str:
        return self._name or self._node.address

    def toolbar(self) -> str:
        asked_at = self._status_requested_at
        if asked_at is None or time.time() - asked_at < _UNRESPONSIVE_AFTER_S:
            return self._toolbar
        return f"{self._node.address} | no answer since {time.strftime('%H:%M', time.localtime(asked_at))}"

    def fetch_overview(self) -> NodeOverview | None:
        """Return a picture of the node, or None if it is busy or has gone away.

        An answer that is late is not asked for again: the next call returns it.
        """
        picture: NodeOverview | None = None
        try:
            looking = self._overview_request = self._overview_request or self._node.start_request(do="look")
            picture = msgspec.convert(looking.wait(_OVERVIEW_TIMEOUT_S)["picture"], NodeOverview)
        except TimeoutError:
            return None
        except (SocketError, msgspec.ValidationError):  # a much older node has other rows
            pass
        self._overview_request = None
        return picture

    def leave(self) -> None:
        self.has_left, self.left_while_disconnected = True, self._node.disconnected.is_set()

    def close(self) -> None:
        for greenlet in filter(None, (self._reconnector, self._poller)):
            greenlet.kill()
        self._node.close()
        self._reader.join(1)

    def _read_messages(self, node: ControlClient) -> None:
        """Take what the node says until the connection ends."""
        while message := node.read():
            if message["is"] == "news":
                _show_message(message, partial(self._notify, at=message.get("at") or None))
            elif message["is"] == "trace" and self._trace_lines is not None:
                _show_message(message, self._trace_lines.put)
            elif message["is"] == "hello":
                self._name = as_text.escape_text(message["name"])
            else:
                node.dispatch(message)
        node.mark_disconnected()
        if self._trace_lines is not None:
            self._trace_lines.put(None)

    def _stay_connected(self) -> None:
        """Connect again whenever the connection has ended, unless the user wants that."""
        while True:
            self._node.disconnected.wait()
            if self.has_left:
                return
            self._reconnect()

    def _reconnect(self) -> None:
        before, name = self._node, self.name()
        before.close()
        for tries in count():
            with suppress(SocketError):
                self._use_connection(ControlClient(connect_to_node(before.target), target=before.target))
                self._node.start_request(do="follow").wait()
                break
            if tries == 0:
                away = f"{name} has gone away; this shell waits for it, and Ctrl-D leaves"
                self._notify(StyledLine(away, as_text.SUSPECT))
                self._toolbar = f"{before.address} | away since {time.strftime('%H:%M')}"
            gevent.sleep(_RECONNECT_EVERY_S)
        is_same = self._node.pid == before.pid
        again = f"connected to {name} again; some news may be missing"
        self._notify(again if is_same else f"{name} is back")

    def _poll_status(self) -> None:
        while True:
            self._status_requested_at = time.time()
            with suppress(TimeoutError, SocketError):
                for line in ("status --brief", "status"):  # 0.2.0 knows only the second
                    found = self._node.start_request(do="run", line=line).wait(_TOOLBAR_WAIT_S)
                    if found["ok"]:
                        self._toolbar = printable(found["lines"][0], 200)
                        break
            self._status_requested_at = None
            gevent.sleep(_TOOLBAR_EVERY_S)


Shell = LocalShell | RemoteShell


def _styled_line(message: ControlMessage) -> StyledLine:
    return StyledLine(printable(message["line"]), message["kind"], message.get("about", ()))


def _show_message(message: ControlMessage, show: Callable[[str], None]) -> None:
    if message["lost"]:
        show(f"({message['lost']} lines left out)")
    if message["line"]:
        show(_styled_line(message))
