"""Parallel ssh sessions, shared by `install`, `roll`, `secret --rotate` and `inventory`.

Worker threads do the work on each host. Each host has one line of output: its progress (at a terminal only),
then its result. Prompts from `ssh` and `sudo` are forwarded to the main thread, which shows one at a time.

While workers run, a signal handler only records the signal, and the main thread acts on it between two steps.
No exception is raised asynchronously. The main thread never blocks for longer than `_TICK_S`, because Python
delays the handler of a signal that reaches another thread, or that arrives just before a blocking call.
"""

import os
import select
import shutil
import signal
import sys
import termios
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from queue import Empty, Queue
from threading import BoundedSemaphore, Event, Lock, current_thread, main_thread
from typing import Final

from gossip.common.util.terminal import keep_output_after_interrupt, print_lines, print_note
from gossip.core.text import printable
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.ssh import (
    BootstrapSession,
    LoginPrompt,
    PromptHandler,
    SshSession,
    UnansweredPromptError,
)

_TICK_S: Final = 0.1
WORKERS_MAX: Final = 32
_CONNECTING_MAX: Final = 8  # sshd, as on a jump host, drops unauthenticated connections from the tenth on
_CURSOR_UP_AND_CLEAR: Final = "\x1b[{}F\x1b[J"
_CURSOR_UP_ONE: Final = "\x1b[F"  # cancels the newline after an empty redraw


def print_or_discard(lines: Iterable[str]) -> None:
    """Print lines like `print_lines`, but go on after it has reported an error, such as a closed terminal."""
    with suppress(SystemExit):  # exiting would leave hosts half changed
        print_lines(lines)


class ProgressBoard:
    """A status line per host, redrawn in place at a terminal. Elsewhere only results are printed.

    Thread-safe. Prints nothing unless `is_visible`.
    """

    def __init__(self, *, is_visible: bool) -> None:
        self._column = 0
        self._size = shutil.get_terminal_size()
        self._prints = is_visible
        self._is_paused = False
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

    def announce(self, name: str, *lines: str) -> None:
        """Print lines that stay on the screen, each after the host's name."""
        with self._lock:
            if self._prints:
                self._finished_lines += [self._format_line(name, line).rstrip() for line in lines]
                self._draw()

    def print_note(self, text: str) -> None:
        """Print a line on standard error, above the progress lines. This works without `is_visible` too."""
        with self._lock:
            if self._drawn_lines and not self._is_paused:
                print_or_discard([_CURSOR_UP_AND_CLEAR.format(self._drawn_lines) + _CURSOR_UP_ONE])
                self._drawn_lines = 0
            print_note(text)
            self._draw()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend drawing for the `with` block, so that a prompt or notice is not overwritten."""
        with self._lock:
            self._is_paused = True
        try:
            yield
        finally:
            with self._lock:
                self._is_paused = False
                self._drawn_lines = 0
                self._draw()

    def _draw(self) -> None:
        """Print new results, then redraw the progress lines if they fit the terminal. Needs the lock."""
        if self._is_paused or not self._prints:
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
            print_or_discard([up + first, *others])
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
        self._abort_callbacks: list[Callable[[], None]] = []
        self._signals: deque[int] = deque()  # received, but not handled yet
        # Not a SimpleQueue: its `get` blocks for ever if the timeout passes while a signal is handled.
        self._main_thread_calls: Queue[Callable[[], None] | None] = Queue()  # None only wakes it
        self._cached_answers: dict[str, str] = {}
        self.is_interactive = sys.stdin is not None and sys.stdin.isatty()
        self._may_prompt = self.is_interactive

    def run_parallel[Item, Result](
        self,
        work: Callable[[Item], Result],
        items: Sequence[Item],
        on_signal: Callable[[int], object] | None = None,
        signals: Sequence[int] = (signal.SIGINT,),
    ) -> list[Result]:
        """Call `work` for each item in a thread pool, serve prompts meanwhile, and return the results.

        Each of the `signals` calls `on_signal` with its number (default: `abort`), and KeyboardInterrupt is
        raised once the workers have finished. An exception from `work` is re-raised then, too. Signals are
        handled only if this is the main thread.
        """
        was_interrupted = False
        with _record_signals(signals, self._signals), ThreadPoolExecutor(WORKERS_MAX) as pool:
            jobs = [pool.submit(work, item) for item in items]
            for job in jobs:
                job.add_done_callback(lambda _: self._main_thread_calls.put(None))
            while not all(job.done() for job in jobs):
                with suppress(Empty):
                    if serve_prompt := self._main_thread_calls.get(timeout=_TICK_S):
                        serve_prompt()
                while self._signals:
                    number = self._signals.popleft()
                    self._may_prompt = False
                    was_interrupted = True
                    if on_signal is None:
                        self.abort()
                    else:
                        on_signal(number)
        results = [job.result() for job in jobs]  # re-raises an exception from the worker
        if was_interrupted or self._signals:
            self._signals.clear()
            raise KeyboardInterrupt
        return results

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
        new_session = partial(BootstrapSession, destination)
        with self._connecting:
            remote = self.open_session(name, new_session)
            while not remote.handshake():
                remote = self.open_session(name, partial(new_session, use_long_timeout=True))
        return remote

    @contextmanager
    def login_slot(self) -> Iterator[Callable[[], None]]:
        """Wait for a turn to log in, and yield a function that ends the turn before the `with` block does."""
        with ExitStack() as slot:
            slot.enter_context(self._connecting)
            yield slot.close

    def open_session[SessionT: SshSession](
        self, name: str, start: Callable[[PromptHandler], SessionT]
    ) -> SessionT:
        """Start a session whose prompts `name` labels, and which `abort` ends.

        Raises DeployError if already aborted.
        """
        with self._sessions_lock:
            if self.stopped.is_set():
                raise DeployError("interrupted")
            opened = start(partial(self._prompt, name))
            self._abort_callbacks.append(opened.abort)
        return opened

    @contextmanager
    def on_abort(self, callback: Callable[[], None]) -> Iterator[None]:
        """Let `abort` call `callback` during the `with` block. Raises DeployError if already aborted."""
        with self._sessions_lock:
            if self.stopped.is_set():
                raise DeployError("interrupted")
            self._abort_callbacks.append(callback)
        try:
            yield
        finally:
            with self._sessions_lock:
                self._abort_callbacks.remove(callback)

    def abort(self) -> None:
        """End all sessions and refuse new ones, so that all workers finish."""
        with self._sessions_lock:
            self.stopped.set()
            for callback in self._abort_callbacks:
                callback()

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
                with _show_prompt(f"{name}: {last.strip()}", is_hidden=prompt.is_hidden):
                    return self._read_line(prompt)
            except EOFError, OSError, termios.error:  # Ctrl-D, or the terminal has closed
                raise UnansweredPromptError(prompt.remedy) from None

    def _read_line(self, prompt: LoginPrompt) -> str:
        """Read a line from the terminal.

        Raises EOFError, or UnansweredPromptError as soon as a signal arrives or the prompt is withdrawn.
        """
        typed = b""
        while not typed.endswith(b"\n"):
            if self._signals:
                raise UnansweredPromptError("interrupted")
            if not prompt.is_pending():
                raise UnansweredPromptError("the connection closed before the prompt was answered")
            if select.select([sys.stdin], [], [], _TICK_S)[0]:
                if not (more := os.read(sys.stdin.fileno(), 1)):
                    raise EOFError
                typed += more
        return typed[:-1].decode(sys.stdin.encoding, "replace")


@contextmanager
def _record_signals(numbers: Sequence[int], received: deque[int]) -> Iterator[None]:
    """Append the given signals to `received` during the `with` block. Ignored ones, as by nohup, stay so."""

    def record(number: int, _frame: object) -> None:
        keep_output_after_interrupt()
        received.append(number)

    with ExitStack() as restore:
        if current_thread() is main_thread():
            for number in numbers:
                if signal.getsignal(number) is not signal.SIG_IGN:
                    before = signal.signal(number, record)
                    restore.callback(signal.signal, number, before)
            mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)  # `gossipd.py` blocks SIGHUP
            restore.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield


@contextmanager
def _show_prompt(text: str, *, is_hidden: bool) -> Iterator[None]:
    """Show a prompt on the terminal, even if output is redirected, and turn echo off for a hidden answer."""
    with ExitStack() as restore:
        try:
            terminal = os.open("/dev/tty", os.O_WRONLY)
        except OSError:  # there is no controlling terminal
            terminal = os.dup(sys.stderr.fileno())
        restore.callback(os.close, terminal)
        if is_hidden:
            modes = termios.tcgetattr(sys.stdin)
            restore.callback(os.write, terminal, b"\n")
            restore.callback(termios.tcsetattr, sys.stdin, termios.TCSAFLUSH, modes)
            termios.tcsetattr(
                sys.stdin, termios.TCSAFLUSH, [*modes[:3], modes[3] & ~termios.ECHO, *modes[4:]]
            )
        os.write(terminal, text.encode(sys.stdin.encoding, "replace") + (b" " if is_hidden else b"\n"))
        yield
