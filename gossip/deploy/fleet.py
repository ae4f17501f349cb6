"""Work on several machines at once by ssh: for `install`, `roll`, `secret --replace` and `inventory`.

Each machine has a line: at a terminal what happens there now, and everywhere how it ended. What `ssh` and
`sudo` ask comes one question after the other, for all machines together.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from getpass import getpass
from queue import SimpleQueue
from threading import BoundedSemaphore, Event, Lock
from typing import Final, TypeVar

from gossip.core.text import printable
from gossip.deploy import InstallError
from gossip.deploy.ssh import Question, Remote, Session, Unanswered, command
from gossip.util.terminal import note, put

_AT_ONCE: Final = 32
_CONNECTING: Final = 8  # sshd drops callers from the tenth on that haven't logged in, and a jump host is one
_UP: Final = "\x1b[{}F\x1b[J"  # and clears what is below
_BACK: Final = "\x1b[F"  # before the end of a line that has nothing
_Opened = TypeVar("_Opened", bound=Session)
_Item = TypeVar("_Item")


class Board:
    """Shows what machines do. Threads may call it."""

    def __init__(self, *, is_shown: bool) -> None:
        self._column = 0
        self._size = shutil.get_terminal_size()
        self._is_shown, self._is_live = is_shown, sys.stdout.isatty()
        self._now: dict[str, str] = {}  # what those do that haven't ended
        self._drawn = 0  # how many lines have that at the terminal
        self._ended: list[str] = []  # lines that are still to be shown
        self._lock = Lock()

    def begin(self, names: Sequence[str]) -> None:
        with self._lock:
            self._now |= dict.fromkeys(names, "connects")
            self._column = max(self._column, *(len(name) + 2 for name in names))
            self._draw()

    def tell(self, name: str, text: str) -> None:
        with self._lock:
            self._now[name] = text
            self._draw()

    def end(self, name: str, text: str, below: Sequence[str] = ()) -> None:
        """Show how it ended at a machine, with these lines below; nothing without a text."""
        with self._lock:
            del self._now[name]
            if text:
                self._ended += [self._line(name, text), *(f"    {line}" for line in below)]
            self._draw()

    @contextmanager
    def quiet(self) -> Iterator[None]:
        """Draw nothing before the end, because the user is asked something."""
        with self._lock:
            was_shown, self._is_shown = self._is_shown, False
        try:
            yield
        finally:
            with self._lock:
                self._is_shown, self._drawn = was_shown, 0
                self._draw()

    def _draw(self) -> None:
        if not self._is_shown:
            return
        is_live = self._is_live and len(self._now) < self._size.lines
        now = [self._line(*row)[: self._size.columns - 1] for row in self._now.items()] if is_live else []
        lines, self._ended = [*self._ended, *now], []
        if lines or self._drawn:
            up = _UP.format(self._drawn) if self._drawn else ""
            first, *others = lines or [_BACK]
            put([up + first, *others])
            self._drawn = len(now)

    def _line(self, name: str, text: str) -> str:
        return f"{name.ljust(self._column)}{text}"


class Fleet:
    """The connections to several machines, and what people are asked and shown meanwhile.

    The main thread asks, because Ctrl-C reaches only that one. The others wait for their answers, which are
    remembered as long as the command runs.
    """

    def __init__(self, *, is_shown: bool = True) -> None:
        self.board = Board(is_shown=is_shown)
        self.asked: set[str] = set()  # those on whose way somebody was asked something
        self.stopped = Event()
        self._connecting = BoundedSemaphore(_CONNECTING)
        self._opening = Lock()
        self._open: list[Session] = []
        self._waiting: SimpleQueue[Callable[[], None] | None] = SimpleQueue()  # for answers
        self._known: dict[str, str] = {}
        self._may_ask = sys.stdin.isatty()

    def each(
        self,
        work: Callable[[_Item], object],
        items: Sequence[_Item],
        stop: Callable[[], object] | None = None,
    ) -> None:
        """Do this work on all items at once.

        Each Ctrl-C calls `stop`, or else ends all connections. KeyboardInterrupt is raised at the end.
        """
        was_stopped = False
        with ThreadPoolExecutor(_AT_ONCE) as pool:
            jobs = [pool.submit(work, item) for item in items]
            for job in jobs:
                job.add_done_callback(lambda _: self._waiting.put(None))
            while not all(job.done() for job in jobs):
                try:
                    if answer := self._waiting.get():
                        answer()
                except KeyboardInterrupt:
                    self._may_ask, was_stopped = False, True
                    (stop or self.end)()
        for job in jobs:
            job.result()  # raises what is a fault of ours
        if was_stopped:
            raise KeyboardInterrupt

    def problem(self, work: Callable[[], object]) -> str:
        """Do something to a machine, and return why it failed, or nothing."""
        try:
            work()
        except InstallError as error:
            return "interrupted" if self.stopped.is_set() else str(error)
        return ""

    def reach(self, name: str, where: str) -> Remote:
        """Connect to a machine; do it again if the connection has ended because the user was asked."""
        with self._connecting:
            remote = self._opened(partial(Remote, where, partial(self._ask, name)))
            while not remote.hello():
                remote = self._opened(partial(Remote, where, partial(self._ask, name), is_patient=True))
        return remote

    def command(self, name: str, where: str, line: str, tell: Callable[[str], None]) -> int:
        """Run a line of shell on a machine, and return its exit status; `tell` gets what it prints."""
        return self._opened(partial(command, where, partial(self._ask, name), line, tell)).wait()

    def end(self) -> None:
        """End all connections, so that all work ends."""
        with self._opening:
            self.stopped.set()
            for each in self._open:
                each.end()

    def _opened(self, connect: Callable[[], _Opened]) -> _Opened:
        with self._opening:
            if self.stopped.is_set():
                raise InstallError("interrupted")
            self._open.append(opened := connect())
        return opened

    # Questions.

    def _ask(self, name: str, question: Question, tried: Iterable[str]) -> str:
        """Return the answer for a machine, other than those that it has refused; raise Unanswered."""
        self.asked.add(name)
        answer: Future[str] = Future()
        self._waiting.put(partial(self._answer, name, question, tried, answer))
        return answer.result()

    def _answer(self, name: str, question: Question, tried: Iterable[str], answer: Future[str]) -> None:
        known = self._known.get(question.subject)
        try:
            if known is None or known in tried:
                known = self._typed(name, question)
        except Unanswered as error:
            answer.set_exception(error)
        except BaseException:
            answer.set_exception(Unanswered("interrupted"))
            raise
        else:
            if question.subject:
                self._known[question.subject] = known
            answer.set_result(known)

    def _typed(self, name: str, question: Question) -> str:
        if not question.is_open():
            raise Unanswered("nobody waits for the answer any more")
        if not self._may_ask:
            raise Unanswered(f"{question.remedy}, or type the same command at a terminal")
        *before, last = [printable(line) for line in question.text.splitlines() if line.strip()]
        with self.board.quiet():
            for line in before:
                note(line)
            try:
                if question.is_hidden:
                    return getpass(f"{name}: {last.strip()} ")
                note(f"{name}: {last}")
                return input()
            except EOFError:
                raise Unanswered(question.remedy) from None
