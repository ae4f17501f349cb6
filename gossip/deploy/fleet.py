"""Parallel ssh sessions, shared by `install`, `roll`, `secret --replace` and `inventory`.

Worker threads do the work on each host. Each host has one line of output: its progress (at a terminal only),
then its result. Prompts from `ssh` and `sudo` are forwarded to the main thread, which shows one at a time.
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
_CONNECTING_MAX: Final = 8  # sshd, as on a jump host, drops unauthenticated connections from the tenth on
_CURSOR_UP_AND_CLEAR: Final = "\x1b[{}F\x1b[J"
_CURSOR_UP_ONE: Final = "\x1b[F"  # cancels the newline after an empty redraw
_SessionT = TypeVar("_SessionT", bound=SshSession)
_Item = TypeVar("_Item")


class ProgressBoard:
    """A status line per host, redrawn in place at a terminal. Elsewhere only results are printed.

    Thread-safe. Prints nothing unless `is_visible`.
    """

    def __init__(self, *, is_visible: bool) -> None:
        self._column = 0
        self._size = shutil.get_terminal_size()
        self._is_visible = is_visible
        self._is_terminal = sys.stdout.isatty()
        self._in_progress: dict[str, str] = {}  # status text by host
        self._drawn_lines = 0  # progress lines now on the terminal
        self._finished_lines: list[str] = []  # results not printed yet
        self._lock = Lock()

    def add_hosts(self, names: Sequence[str]) -> None:
        """Add a progress line for each host. `names` must not be empty."""
        with self._lock:
            self._in_progress |= dict.fromkeys(names, "connecting")
            self._column = max(self._column, *(len(name) + 2 for name in names))
            self._draw()

    def update(self, name: str, text: str) -> None:
        """Replace a host's progress text."""
        with self._lock:
            self._in_progress[name] = text
            self._draw()

    def finish(self, name: str, text: str, details: Sequence[str] = ()) -> None:
        """Remove a host's progress line. Unless `text` is empty, print it with `details` indented below."""
        with self._lock:
            del self._in_progress[name]
            if text:
                self._finished_lines += [self._format_line(name, text), *(f"    {line}" for line in details)]
            self._draw()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend drawing for the `with` block, so that a prompt or notice is not overwritten."""
        with self._lock:
            was_visible = self._is_visible
            self._is_visible = False
        try:
            yield
        finally:
            with self._lock:
                self._is_visible = was_visible
                self._drawn_lines = 0
                self._draw()

    def _draw(self) -> None:
        """Print new results, then redraw the progress lines if they fit the terminal. Needs the lock."""
        if not self._is_visible:
            return
        progress = []
        if self._is_terminal and len(self._in_progress) < self._size.lines:
            width = self._size.columns - 1
            progress = [self._format_line(name, text)[:width] for name, text in self._in_progress.items()]
        lines = [*self._finished_lines, *progress]
        self._finished_lines = []
        if lines or self._drawn_lines:
            up = _CURSOR_UP_AND_CLEAR.format(self._drawn_lines) if self._drawn_lines else ""
            first, *others = lines or [_CURSOR_UP_ONE]
            print_lines([up + first, *others])
            self._drawn_lines = len(progress)

    def _format_line(self, name: str, text: str) -> str:
        return f"{name.ljust(self._column)}{text}"


class Fleet:
    """The ssh sessions of one command, with their progress display and their prompts.

    Only the main thread prompts the user, because only it receives Ctrl-C. A worker blocks until its prompt
    is answered. Answers are cached in memory until the command ends. `stopped` is set by `abort`.
    """

    def __init__(self, *, show_progress: bool = True) -> None:
        self.board = ProgressBoard(is_visible=show_progress)
        self.prompted_hosts: set[str] = set()  # hosts that have caused a prompt
        self.stopped = Event()
        self._connecting = BoundedSemaphore(_CONNECTING_MAX)
        self._sessions_lock = Lock()
        self._sessions: list[SshSession] = []
        self._main_thread_calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()  # None only wakes it
        self._cached_answers: dict[str, str] = {}
        self._may_prompt = sys.stdin.isatty()

    def run_parallel(
        self,
        work: Callable[[_Item], object],
        items: Sequence[_Item],
        on_interrupt: Callable[[], object] | None = None,
    ) -> None:
        """Call `work` for each item in a thread pool, and serve prompts until all calls have returned.

        Must be called from the main thread. Each Ctrl-C calls `on_interrupt` (default: `abort`), and
        KeyboardInterrupt is raised once the workers have finished. An exception from `work` is re-raised
        then, too.
        """
        was_interrupted = False
        with ThreadPoolExecutor(_WORKERS_MAX) as pool:
            jobs = [pool.submit(work, item) for item in items]
            for job in jobs:
                job.add_done_callback(lambda _: self._main_thread_calls.put(None))
            while not all(job.done() for job in jobs):
                try:
                    if serve_prompt := self._main_thread_calls.get():
                        serve_prompt()
                except KeyboardInterrupt:
                    self._may_prompt = False
                    was_interrupted = True
                    (on_interrupt or self.abort)()
        for job in jobs:
            job.result()  # re-raises an exception from the worker
        if was_interrupted:
            raise KeyboardInterrupt

    def capture_error(self, work: Callable[[], object]) -> str:
        """Call `work` and return the message of its DeployError ("interrupted" after `abort`), or "" on
        success.
        """
        try:
            work()
        except DeployError as error:
            return "interrupted" if self.stopped.is_set() else str(error)
        return ""

    def connect(self, name: str, destination: str) -> BootstrapSession:
        """Open a root session to `destination` ("" for this host) and complete the handshake.

        `name` labels the host's prompts. Reconnects if ssh timed out while the user was answering a prompt.
        Call it only from a worker of `run_parallel`. Raises DeployError.
        """
        new_session = partial(BootstrapSession, destination, partial(self._prompt, name))
        with self._connecting:
            remote = self._open_session(new_session)
            while not remote.handshake():
                remote = self._open_session(partial(new_session, use_long_timeout=True))
        return remote

    def run_command(self, name: str, destination: str, line: str, on_output: Callable[[str], None]) -> int:
        """Run a shell command on a host as the login user, and return its exit status.

        `on_output` receives each line that it prints. Raises DeployError if ssh cannot start or a prompt is
        not answered.
        """
        on_prompt = partial(self._prompt, name)
        session = self._open_session(partial(start_command, destination, on_prompt, line, on_output))
        return session.wait()

    def abort(self) -> None:
        """Kill all sessions and refuse new ones, so that all workers finish."""
        with self._sessions_lock:
            self.stopped.set()
            for session in self._sessions:
                session.kill()

    def _open_session(self, connect: Callable[[], _SessionT]) -> _SessionT:
        """Call `connect` and register the session for `abort`. Raises DeployError if already aborted."""
        with self._sessions_lock:
            if self.stopped.is_set():
                raise DeployError("interrupted")
            self._sessions.append(opened := connect())
        return opened

    # Prompts.

    def _prompt(self, name: str, prompt: LoginPrompt, tried: Iterable[str]) -> str:
        """Pass a prompt to the main thread and block until it is answered. Raises UnansweredPromptError.

        `tried` has the answers that this host has already rejected.
        """
        self.prompted_hosts.add(name)
        answer: Future[str] = Future()
        self._main_thread_calls.put(partial(self._resolve_prompt, name, prompt, tried, answer))
        return answer.result()

    def _resolve_prompt(
        self, name: str, prompt: LoginPrompt, tried: Iterable[str], answer: Future[str]
    ) -> None:
        """Complete `answer` from the cache or, if that has no untried answer, by prompting the user."""
        text = self._cached_answers.get(prompt.cache_key)
        try:
            if text is None or text in tried:
                text = self._read_answer(name, prompt)
        except UnansweredPromptError as error:
            answer.set_exception(error)
        except BaseException:
            answer.set_exception(UnansweredPromptError("interrupted"))
            raise
        else:
            if prompt.cache_key:
                self._cached_answers[prompt.cache_key] = text
            answer.set_result(text)

    def _read_answer(self, name: str, prompt: LoginPrompt) -> str:
        """Show a prompt and return what the user types. Raises UnansweredPromptError if nobody can answer."""
        if not prompt.is_pending():
            raise UnansweredPromptError("the connection closed before the prompt was answered")
        if not self._may_prompt:
            raise UnansweredPromptError(f"{prompt.remedy}, or run the same command in a terminal")
        *before, last = [printable(line) for line in prompt.text.splitlines() if line.strip()]
        with self.board.paused():
            for line in before:
                print_note(line)
            try:
                if prompt.is_hidden:
                    return getpass(f"{name}: {last.strip()} ")
                print_note(f"{name}: {last}")
                return input()
            except EOFError:
                raise UnansweredPromptError(prompt.remedy) from None
