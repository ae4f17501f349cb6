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
from gossip.deploy import DeployError
from gossip.deploy.ssh import BootstrapSession, LoginPrompt, SshSession, UnansweredPromptError, start_command
from gossip.util.terminal import print_lines, print_note

_WORKERS_MAX: Final = 32
_CONNECTING_MAX: Final = (
    8  # sshd drops callers from the tenth on that haven't logged in, and a jump host is one
)
_CURSOR_UP_AND_CLEAR: Final = "\x1b[{}F\x1b[J"  # and clears what is below
_CURSOR_UP_ONE: Final = "\x1b[F"  # before the end of a line that has nothing
_SessionT = TypeVar("_SessionT", bound=SshSession)
_Item = TypeVar("_Item")


class ProgressBoard:
    """Shows what machines do. Threads may call it."""

    def __init__(self, *, is_visible: bool) -> None:
        self._column = 0
        self._size = shutil.get_terminal_size()
        self._is_visible, self._is_terminal = is_visible, sys.stdout.isatty()
        self._in_progress: dict[str, str] = {}  # what those do that haven't ended
        self._drawn_lines = 0  # how many lines have that at the terminal
        self._finished_lines: list[str] = []  # lines that are still to be shown
        self._lock = Lock()

    def add_hosts(self, names: Sequence[str]) -> None:
        with self._lock:
            self._in_progress |= dict.fromkeys(names, "connects")
            self._column = max(self._column, *(len(name) + 2 for name in names))
            self._draw()

    def update(self, name: str, text: str) -> None:
        with self._lock:
            self._in_progress[name] = text
            self._draw()

    def finish(self, name: str, text: str, details: Sequence[str] = ()) -> None:
        """Show how it ended at a machine, with these lines below; nothing without a text."""
        with self._lock:
            del self._in_progress[name]
            if text:
                self._finished_lines += [self._format_line(name, text), *(f"    {line}" for line in details)]
            self._draw()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Draw nothing before the end, because the user is asked something."""
        with self._lock:
            was_shown, self._is_visible = self._is_visible, False
        try:
            yield
        finally:
            with self._lock:
                self._is_visible, self._drawn_lines = was_shown, 0
                self._draw()

    def _draw(self) -> None:
        if not self._is_visible:
            return
        is_live = self._is_terminal and len(self._in_progress) < self._size.lines
        now = (
            [self._format_line(*row)[: self._size.columns - 1] for row in self._in_progress.items()]
            if is_live
            else []
        )
        lines, self._finished_lines = [*self._finished_lines, *now], []
        if lines or self._drawn_lines:
            up = _CURSOR_UP_AND_CLEAR.format(self._drawn_lines) if self._drawn_lines else ""
            first, *others = lines or [_CURSOR_UP_ONE]
            print_lines([up + first, *others])
            self._drawn_lines = len(now)

    def _format_line(self, name: str, text: str) -> str:
        return f"{name.ljust(self._column)}{text}"


class Fleet:
    """The connections to several machines, and what people are asked and shown meanwhile.

    The main thread asks, because Ctrl-C reaches only that one. The others wait for their answers, which are
    remembered as long as the command runs.
    """

    def __init__(self, *, show_progress: bool = True) -> None:
        self.board = ProgressBoard(is_visible=show_progress)
        self.prompted_hosts: set[str] = set()  # those on whose way somebody was asked something
        self.stopped = Event()
        self._connecting = BoundedSemaphore(_CONNECTING_MAX)
        self._sessions_lock = Lock()
        self._sessions: list[SshSession] = []
        self._main_thread_calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()  # for answers
        self._cached_answers: dict[str, str] = {}
        self._may_prompt = sys.stdin.isatty()

    def run_parallel(
        self,
        work: Callable[[_Item], object],
        items: Sequence[_Item],
        on_interrupt: Callable[[], object] | None = None,
    ) -> None:
        """Do this work on all items at once.

        Each Ctrl-C calls `stop`, or else ends all connections. KeyboardInterrupt is raised at the end.
        """
        was_stopped = False
        with ThreadPoolExecutor(_WORKERS_MAX) as pool:
            jobs = [pool.submit(work, item) for item in items]
            for job in jobs:
                job.add_done_callback(lambda _: self._main_thread_calls.put(None))
            while not all(job.done() for job in jobs):
                try:
                    if answer := self._main_thread_calls.get():
                        answer()
                except KeyboardInterrupt:
                    self._may_prompt, was_stopped = False, True
                    (on_interrupt or self.abort)()
        for job in jobs:
            job.result()  # raises what is a fault of ours
        if was_stopped:
            raise KeyboardInterrupt

    def capture_error(self, work: Callable[[], object]) -> str:
        """Do something to a machine, and return why it failed, or nothing."""
        try:
            work()
        except DeployError as error:
            return "interrupted" if self.stopped.is_set() else str(error)
        return ""

    def connect(self, name: str, destination: str) -> BootstrapSession:
        """Connect to a machine; do it again if the connection has ended because the user was asked."""
        with self._connecting:
            remote = self._open_session(partial(BootstrapSession, destination, partial(self._prompt, name)))
            while not remote.handshake():
                remote = self._open_session(
                    partial(BootstrapSession, destination, partial(self._prompt, name), use_long_timeout=True)
                )
        return remote

    def run_command(self, name: str, destination: str, line: str, on_output: Callable[[str], None]) -> int:
        """Run a line of shell on a machine, and return its exit status; `tell` gets what it prints."""
        return self._open_session(
            partial(start_command, destination, partial(self._prompt, name), line, on_output)
        ).wait()

    def abort(self) -> None:
        """End all connections, so that all work ends."""
        with self._sessions_lock:
            self.stopped.set()
            for each in self._sessions:
                each.kill()

    def _open_session(self, connect: Callable[[], _SessionT]) -> _SessionT:
        with self._sessions_lock:
            if self.stopped.is_set():
                raise DeployError("interrupted")
            self._sessions.append(opened := connect())
        return opened

    # Questions.

    def _prompt(self, name: str, question: LoginPrompt, tried: Iterable[str]) -> str:
        """Return the answer for a machine, other than those that it has refused; raise Unanswered."""
        self.prompted_hosts.add(name)
        answer: Future[str] = Future()
        self._main_thread_calls.put(partial(self._resolve_prompt, name, question, tried, answer))
        return answer.result()

    def _resolve_prompt(
        self, name: str, question: LoginPrompt, tried: Iterable[str], answer: Future[str]
    ) -> None:
        known = self._cached_answers.get(question.cache_key)
        try:
            if known is None or known in tried:
                known = self._read_answer(name, question)
        except UnansweredPromptError as error:
            answer.set_exception(error)
        except BaseException:
            answer.set_exception(UnansweredPromptError("interrupted"))
            raise
        else:
            if question.cache_key:
                self._cached_answers[question.cache_key] = known
            answer.set_result(known)

    def _read_answer(self, name: str, question: LoginPrompt) -> str:
        if not question.is_pending():
            raise UnansweredPromptError("nobody waits for the answer any more")
        if not self._may_prompt:
            raise UnansweredPromptError(f"{question.remedy}, or type the same command at a terminal")
        *before, last = [printable(line) for line in question.text.splitlines() if line.strip()]
        with self.board.paused():
            for line in before:
                print_note(line)
            try:
                if question.is_hidden:
                    return getpass(f"{name}: {last.strip()} ")
                print_note(f"{name}: {last}")
                return input()
            except EOFError:
                raise UnansweredPromptError(question.remedy) from None
