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
from gossip.commands.as_text import Line
from gossip.commands.completion import Candidate
from gossip.commands.overview import Picture
from gossip.commands.registry import LEAVING, Result, command_of
from gossip.control.client import Link, Message, Reply, Unfit
from gossip.control.sockets import SocketError, reach
from gossip.core.text import printable
from gossip.shell.local import Lines, LocalShell

_AGAIN_S = 0.25
_COMPLETE_S = 1.0  # nobody waits longer for a Tab
_LOOK_S = 2.0
_TOOLBAR_EVERY_S = 1.0
_TOOLBAR_WAIT_S = 60.0  # it comes after a slow command
_SILENT_S = 10.0  # no command takes as long unless the user wants it
Tell = Callable[..., None]  # takes a line of news and, if it is known, the Unix time when it happened


class RemoteShell:
    """The shell of a node in another process, which keeps running when the shell ends."""

    is_own = False

    def __init__(self, node: Link) -> None:
        self.has_left = self.was_away = False  # the user; the node then
        self._tell: Tell = lambda line, at=None: None
        self._traced: Lines | None = None
        self._looking: Reply | None = None
        self._toolbar = node.address
        self._asked_at: float | None = None  # the node, for its status
        self._take(node)
        self._poller = gevent.spawn(self._poll)
        self._keeper: Greenlet | None = None

    def _take(self, node: Link) -> None:
        self._node = node
        self._name = as_text.shown(node.hello.get("name", ""))
        self._reader = gevent.spawn(self._read, node)

    def follow(self, tell: Tell) -> None:
        """Call `tell` with every line of news and its time, and with what becomes of the connection."""
        self._tell = tell
        self._node.begin(do="follow").wait()
        self._keeper = gevent.spawn(self._keep)

    def run(self, line: str, show: Callable[[str], None] | None = None) -> Result:
        early = None if show is None or not command_of(line).is_slow else lambda message: show(_line(message))
        try:
            outcome = self._node.begin(early, do="run", line=line).wait()
        except Unfit as error:
            return Result((str(error),), ok=False, is_misuse=True)
        except SocketError:
            if command_of(line).name in LEAVING:
                self.leave()
            return Result((f"no answer: {self.name()} has gone away",), ok=False, stop=self.has_left)
        self.has_left = self.has_left or outcome["stop"]
        kinds = outcome["kinds"]
        lines = (Line(printable(text), kinds.get(str(at), "")) for at, text in enumerate(outcome["lines"]))
        opens, hint = printable(outcome["opens"]), printable(outcome.get("hint", ""))
        return Result(tuple(lines), outcome["ok"], outcome["stop"], outcome["is_misuse"], opens, hint)

    def trace(self, address: str, show: Callable[[str], None], *, json: bool = False) -> None:
        self._traced = lines = Lines()
        with suppress(SocketError):
            try:
                self._node.begin(do="trace", address=address, json=json).wait()
                lines.show(show)
            finally:
                self._traced = None
                with suppress(TimeoutError):
                    self._node.begin(do="untrace").wait(_COMPLETE_S)

    def candidates(self, text: str) -> Sequence[Candidate]:
        try:
            offers = self._node.begin(do="complete", text=text).wait(_COMPLETE_S)["offers"]
        except (TimeoutError, SocketError):
            return []
        return [
            Candidate(printable(each["text"]), printable(each["meaning"]), min(each["replaces"], len(text)))
            for each in offers
        ]

    def name(self) -> str:
        return self._name or self._node.address

    def toolbar(self) -> str:
        asked_at = self._asked_at
        if asked_at is None or time.time() - asked_at < _SILENT_S:
            return self._toolbar
        return f"{self._node.address} | no answer since {time.strftime('%H:%M', time.localtime(asked_at))}"

    def look(self) -> Picture | None:
        """Return a picture of the node, or None if it is busy or has gone away.

        An answer that is late is not asked for again: the next call returns it.
        """
        picture: Picture | None = None
        try:
            looking = self._looking = self._looking or self._node.begin(do="look")
            picture = msgspec.convert(looking.wait(_LOOK_S)["picture"], Picture)
        except TimeoutError:
            return None
        except (SocketError, msgspec.ValidationError):  # a much older node has other rows
            pass
        self._looking = None
        return picture

    def leave(self) -> None:
        self.has_left, self.was_away = True, self._node.ended.is_set()

    def close(self) -> None:
        for greenlet in filter(None, (self._keeper, self._poller)):
            greenlet.kill()
        self._node.close()
        self._reader.join(1)

    def _read(self, node: Link) -> None:
        """Take what the node says until the connection ends."""
        while message := node.read():
            if message["is"] == "news":
                _show(message, partial(self._tell, at=message.get("at") or None))
            elif message["is"] == "trace" and self._traced is not None:
                _show(message, self._traced.put)
            elif message["is"] == "hello":
                self._name = as_text.shown(message["name"])
            else:
                node.settle(message)
        node.end()
        if self._traced is not None:
            self._traced.put(None)

    def _keep(self) -> None:
        """Connect again whenever the connection has ended, unless the user wants that."""
        while True:
            self._node.ended.wait()
            if self.has_left:
                return
            self._come_back()

    def _come_back(self) -> None:
        before, name = self._node, self.name()
        before.close()
        for tries in count():
            with suppress(SocketError):
                self._take(Link(reach(before.where), where=before.where))
                self._node.begin(do="follow").wait()
                break
            if tries == 0:
                away = f"{name} has gone away; this shell waits for it, and Ctrl-D leaves"
                self._tell(Line(away, as_text.SUSPECT))
                self._toolbar = f"{before.address} | away since {time.strftime('%H:%M')}"
            gevent.sleep(_AGAIN_S)
        is_same = self._node.pid == before.pid
        again = f"connected to {name} again; some news may be missing"
        self._tell(again if is_same else f"{name} is back")

    def _poll(self) -> None:
        while True:
            self._asked_at = time.time()
            with suppress(TimeoutError, SocketError):
                for line in ("status --brief", "status"):  # 0.2.0 knows only the second
                    found = self._node.begin(do="run", line=line).wait(_TOOLBAR_WAIT_S)
                    if found["ok"]:
                        self._toolbar = printable(found["lines"][0], 200)
                        break
            self._asked_at = None
            gevent.sleep(_TOOLBAR_EVERY_S)


Shell = LocalShell | RemoteShell


def _line(message: Message) -> Line:
    return Line(printable(message["line"]), message["kind"], message.get("about", ()))


def _show(message: Message, show: Callable[[str], None]) -> None:
    if message["lost"]:
        show(f"({message['lost']} lines left out)")
    if message["line"]:
        show(_line(message))
