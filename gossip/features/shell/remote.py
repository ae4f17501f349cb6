"""The shell backend for a node in another process, reached through its control socket.

Three greenlets run in the background: one reads the node's messages, one polls its status for the toolbar,
and one reconnects whenever the connection ends. Text from the node is escaped before it is displayed.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import gevent
import msgspec
from gevent import Greenlet, socket
from gevent.event import Event as Flag
from gevent.lock import Semaphore

from gossip.common.control.client import (
    ClientRefusedError,
    ControlClient,
    ControlMessage,
    InvalidRequestError,
    PendingRequest,
    require_subscription,
)
from gossip.common.control.finder import NodeFinder, OtherClusterError
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import locate_node
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.slices import in_slices
from gossip.core.text import printable
from gossip.features.shell.blocking_io import call_in_thread
from gossip.features.shell.local import LineQueue, LocalShell
from gossip.server.commands import as_text
from gossip.server.commands.as_text import StyledLine
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.overview import NodeOverview
from gossip.server.commands.registry import DETACH_COMMANDS, CommandResult, command_in_line

_RECONNECT_EVERY_S = 0.25
_COMPLETE_TIMEOUT_S = 1.0  # Tab must feel immediate
_OVERVIEW_TIMEOUT_S = 2.0
_TOOLBAR_EVERY_S = 1.0
_TOOLBAR_WAIT_S = 60.0  # the request may queue behind a slow command
_UNRESPONSIVE_AFTER_S = 10.0  # longer than commands normally take
type NoticeCallback = Callable[..., None]  # takes a notice and, optionally, its Unix time as `at`


class GeventControlClient(ControlClient):
    """A client for greenlets. It needs a gevent socket."""

    make_event = staticmethod(Flag)
    make_lock = staticmethod(Semaphore)


def open_gevent_client(target: str | None, *, only_reads: bool = False) -> GeventControlClient:
    """Connect as `open_client` does, but block only the calling greenlet. Raise SocketError."""
    try:
        # The search waits for the greetings of other nodes, which may be frozen.
        sock, location = call_in_thread(partial(locate_node, target, only_reads=only_reads))
    except OSError as error:
        raise SocketError(f"can't connect to the node: {error}") from error
    return GeventControlClient(socket.socket(fileno=sock.detach()), target=location)


class RemoteShell:
    """The backend of an attached shell, with the methods of `LocalShell`. The node outlives the shell."""

    is_local = False

    def __init__(self, client: GeventControlClient) -> None:
        self.has_left = False  # whether the user has left the shell
        self.left_while_disconnected = False
        self._notify: NoticeCallback = lambda line, at=None: None
        self._trace_lines: LineQueue | None = None
        self._overview_request: PendingRequest | None = None
        self._preview_due_at = 0.0  # in monotonic seconds, while a preview is pending
        self._toolbar = client.address
        self._status_requested_at: float | None = None  # while a status request is pending
        self._finder = NodeFinder(client.target, open_gevent_client)
        self._finder.remember(client)
        self._use_connection(client)
        self._poller = gevent.spawn(self._poll_status)
        self._reconnector: Greenlet | None = None

    def _use_connection(self, client: ControlClient) -> None:
        """Make this the current connection and start reading from it."""
        self._client = client
        self._name = escape_text(client.hello["name"])
        self._reader = gevent.spawn(self._read_messages, client)

    def follow(self, notify: NoticeCallback) -> None:
        """Subscribe to the node's notices and start reconnecting automatically.

        `notify` receives each notice, and a line whenever the connection is lost or restored. Raise
        SocketError if the node has already disconnected, or has no room for a subscriber.
        """
        self._notify = notify
        require_subscription(self._client.start_request(do="follow").wait())
        self._reconnector = gevent.spawn(self._stay_connected)

    def run(self, line: str, show: Callable[[str], None] | None = None) -> CommandResult:
        """Run a command on the node and wait for its result. A lost connection gives a failed result.

        `show` receives the lines that a slow command outputs before it ends.
        """
        on_partial = (
            None
            if show is None or not command_in_line(line).is_slow
            else lambda message: show(_styled_line(message))
        )
        try:
            outcome = self._client.start_request(on_partial, do="run", line=line).wait()
        except InvalidRequestError as error:
            return CommandResult((str(error),), ok=False, is_usage_error=True)
        except SocketError:
            if command_in_line(line).name in DETACH_COMMANDS:
                self.leave()
            return CommandResult(
                (f"no response: {self.name()} is disconnected",), ok=False, stop=self.has_left
            )
        self.has_left = self.has_left or outcome["stop"]
        kinds = outcome["kinds"]
        lines = (
            StyledLine(printable(text), kinds.get(str(at), "")) for at, text in enumerate(outcome["lines"])
        )
        opens = printable(outcome["opens"])
        hint = printable(outcome.get("warning") or outcome.get("hint", ""))
        return CommandResult(
            lines=tuple(lines),
            ok=outcome["ok"],
            stop=outcome["stop"],
            is_usage_error=outcome["is_misuse"],
            opens=opens,
            hint=hint,
        )

    def trace(self, address: str, show: Callable[[str], None], *, json: bool = False) -> None:
        """Pass each event about `address` to `show`, until KeyboardInterrupt or the end of the connection."""
        self._trace_lines = lines = LineQueue()
        with suppress(SocketError):
            try:
                self._client.start_request(do="trace", address=address, json=json).wait()
                lines.consume(show)
            finally:
                self._trace_lines = None
                with suppress(TimeoutError):
                    self._client.start_request(do="untrace").wait(_COMPLETE_TIMEOUT_S)

    def complete(self, text: str) -> Sequence[Suggestion]:
        """Return the node's completions for `text`, or none if it does not respond within a second."""
        # The node answers in order, and a preview that is ahead of this request must not use up its second.
        queued_s = max(0.0, self._preview_due_at - time.monotonic())
        return self._request_completions(text, queued_s + _COMPLETE_TIMEOUT_S)

    def preview(self, text: str) -> Sequence[Suggestion]:
        """Return the completions without a timeout, so that no requests pile up at a frozen node."""
        self._preview_due_at = time.monotonic() + _COMPLETE_TIMEOUT_S
        try:
            return self._request_completions(text, None)
        finally:
            self._preview_due_at = 0.0

    def _request_completions(self, text: str, timeout_s: float | None) -> Sequence[Suggestion]:
        try:
            items = self._client.start_request(do="complete", text=text).wait(timeout_s)["offers"]
        except TimeoutError, SocketError:
            return []
        return [
            Suggestion(printable(each["text"]), printable(each["meaning"]), min(each["replaces"], len(text)))
            for each in in_slices(items)
        ]

    def is_connected(self) -> bool:
        return not self._client.disconnected.is_set()

    def name(self) -> str:
        """Return the node's escaped name, or its address if it has none."""
        return self._name or self._client.address

    def toolbar(self) -> str:
        """Return the last polled status line, or a warning if the node is unresponsive. Never blocks."""
        requested_at = self._status_requested_at
        if requested_at is None or time.time() - requested_at < _UNRESPONSIVE_AFTER_S:
            return self._toolbar
        since = time.strftime("%H:%M", time.localtime(requested_at))
        return f"{self._client.address} | no response since {since}"

    def fetch_overview(self) -> NodeOverview | None:
        """Return the node's overview, or None if it is disconnected or does not respond within two seconds.

        A request that timed out is not repeated: the next call waits for the same response.
        """
        overview: NodeOverview | None = None
        try:
            request = self._overview_request or self._client.start_request(do="look")
            self._overview_request = request
            overview = msgspec.convert(request.wait(_OVERVIEW_TIMEOUT_S)["picture"], NodeOverview)
        except TimeoutError:
            return None
        except SocketError, msgspec.ValidationError:  # a newer node may have values that are unknown here
            pass
        self._overview_request = None
        return overview

    def leave(self) -> None:
        """Record that the user has left, which stops reconnection. The node keeps running."""
        self.has_left = True
        self.left_while_disconnected = self._client.disconnected.is_set()

    def close(self) -> None:
        """Stop the background greenlets and close the connection."""
        for greenlet in filter(None, (self._reconnector, self._poller)):
            greenlet.kill()
        self._client.close()
        self._reader.join(1)

    def _read_messages(self, client: ControlClient) -> None:
        """Route the node's messages to notices, the trace or pending requests until the connection ends."""
        while message := client.read():
            if message["is"] == "news":
                _show_message(message, partial(self._notify, at=message.get("at") or None))
            elif message["is"] == "trace" and self._trace_lines is not None:
                _show_message(message, self._trace_lines.put)
            elif message["is"] == "hello":
                self._name = escape_text(message["name"])
            else:
                client.dispatch(message)
        client.mark_disconnected()
        if self._trace_lines is not None:
            self._trace_lines.put(None)

    def _stay_connected(self) -> None:
        """Reconnect whenever the connection ends, until the user leaves."""
        while True:
            self._client.disconnected.wait()
            if self.has_left:
                return
            self._reconnect()

    def _reconnect(self) -> None:
        """Retry until the node accepts a new connection, notifying the user of the loss and the recovery."""
        previous = self._client
        name = self.name()
        previous.close()
        reason = None
        while True:
            try:
                self._use_connection(self._finder.connect())
                require_subscription(self._client.start_request(do="follow").wait())
                break
            except SocketError as error:
                self._client.close()
                if reason is None:
                    away = f"lost the connection to {name}; waiting to reconnect (Ctrl-D exits)"
                    self._notify(StyledLine(away, as_text.SUSPECT))
                    self._toolbar = f"{previous.address} | disconnected since {time.strftime('%H:%M')}"
                if isinstance(error, ClientRefusedError | OtherClusterError) and str(error) != reason:
                    self._notify(StyledLine(str(error), as_text.SUSPECT))
                reason = str(error)
            gevent.sleep(_RECONNECT_EVERY_S)
        is_same = self._client.pid == previous.pid and self._client.address == previous.address
        again = f"reconnected to {name}; some notices may have been missed"
        self._notify(again if is_same else f"{name} is back")
        if change := self._finder.remember(self._client):
            self._notify(StyledLine(change, as_text.SUSPECT))

    def _poll_status(self) -> None:
        """Refresh the cached toolbar line from the node about once a second, forever."""
        while True:
            self._status_requested_at = time.time()
            with suppress(TimeoutError, SocketError):
                outcome = self._client.start_request(do="run", line="status --brief").wait(_TOOLBAR_WAIT_S)
                if outcome["ok"]:
                    self._toolbar = printable(outcome["lines"][0], 200)
            self._status_requested_at = None
            gevent.sleep(_TOOLBAR_EVERY_S)


type Shell = LocalShell | RemoteShell


def _styled_line(message: ControlMessage) -> StyledLine:
    """Convert a message that carries a `line` into an escaped `StyledLine`."""
    return StyledLine(printable(message["line"]), message["kind"], message.get("about", ()))


def _show_message(message: ControlMessage, show: Callable[[str], None]) -> None:
    """Pass a notice or trace message to `show`, preceded by a count of any lines lost before it."""
    if message["lost"]:
        show(f"({message['lost']} lines dropped)")
    if message["line"]:
        show(_styled_line(message))
