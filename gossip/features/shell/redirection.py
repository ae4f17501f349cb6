"""Output redirection at the prompt: `members | grep web`, `members > file`, and the pager.

The job control signals of a pager or an editor must not reach the node. The terminal sends the signals of
keys to its whole foreground process group, and editors that read Ctrl-Z themselves stop their whole group
too, some with SIGSTOP. As in a Unix shell, the program therefore gets a process group of its own. There is no
`fg` to return to it, so a job that stops is continued at once.
"""

import errno
import os
import re
import shlex
import shutil
import signal
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

import gevent
from gevent.event import Event as Flag
from gevent.os import make_nonblocking, nb_write
from gevent.subprocess import PIPE, Popen, TimeoutExpired
from prompt_toolkit.input.vt100 import cooked_mode

from gossip.common.util.termination import GRACE_S
from gossip.core.text import describe_error, printable
from gossip.features.shell.blocking_io import call_in_thread
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import ParsedLine
from gossip.server.log.destinations import VerbatimDestination

_FIFO_RETRY_S = 0.1
_LISTING_TIMEOUT_S = 1.0  # Tab must feel immediate, even on a hung file system
_NEEDS_QUOTES = re.compile(r"""[\s"'\\$`|&;<>*?]|^[#(!]""")


def redirect_output(lines: Sequence[str], redirection: ParsedLine, *, hosts_node: bool = False) -> str:
    """Pipe lines to a shell command or write them to a file. Return an error message, or "" on success.

    Blocks this greenlet, but no other, until the command exits or the file is written. KeyboardInterrupt
    ends the wait. Status 1 is not an error, because `grep` uses it for no match. If this process
    `hosts_node`, the command runs as a job of its own. `redirection` must have no `problem`.
    """
    data = "".join(f"{line}\n" for line in lines).encode(errors="replace")
    if redirection.operator == "|":
        try:
            with cooked_mode(sys.stdin.fileno()):
                status = _pipe_to_command(data, redirection.target, is_own_job=hosts_node)
        except (OSError, ValueError) as error:  # ValueError: a NUL in the command
            return f"{printable(redirection.target)}: can't be started ({describe_error(error)})"
        return f"{printable(redirection.target)} exited with status {status}" if status > 1 else ""
    (path,) = shlex.split(redirection.target)
    mode = os.O_APPEND if redirection.operator == ">>" else os.O_TRUNC
    abandoned = Flag()
    try:
        while not call_in_thread(partial(_write_file, path, mode, data, abandoned.is_set)):
            gevent.sleep(_FIFO_RETRY_S)
    except (OSError, ValueError) as error:
        return f"{printable(path)}: can't be written ({describe_error(error)})"
    finally:
        abandoned.set()
    return ""


def _pipe_to_command(data: bytes, command: str, *, is_own_job: bool) -> int:
    """Run a shell command with `data` as its input, and return its status. An interrupt ends the command."""
    # Unbuffered, because closing a buffered pipe would wait for a command that has stopped reading.
    start = partial(Popen, ["sh", "-c", command], stdin=PIPE, bufsize=0)
    with start_foreground_job(start) if is_own_job else nullcontext(start()) as process:
        assert process.stdin is not None
        try:
            with process.stdin as pipe, suppress(BrokenPipeError):
                make_nonblocking(pipe.fileno())
                while data:
                    data = data[nb_write(pipe.fileno(), data) :]
            return int(process.wait())
        except KeyboardInterrupt:
            try:
                process.terminate()
                with suppress(TimeoutExpired):
                    process.wait(GRACE_S)
            finally:
                process.kill()
            raise


def _write_file(path: str, mode: int, data: bytes, is_abandoned: Callable[[], bool]) -> bool:
    """In a thread: write `data` to a file. Return False if it is a FIFO without a reader. Raise OSError."""
    path = os.path.expanduser(path)
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY | mode, 0o600)
    except OSError as error:
        if error.errno == errno.ENXIO and stat.S_ISFIFO(os.stat(path).st_mode):
            return False
        raise
    with closing(VerbatimDestination(fd)) as file:
        _, failure = file.put([data], is_abandoned)
    if failure is not None:
        raise failure
    return True


def complete_file_name(typed: str) -> list[Suggestion]:
    """Suggest the paths that begin with `typed`, the text after `>`, whose quote may still be open."""
    for closing_quote in ("", "'", '"'):
        with suppress(ValueError, OSError):  # not one word, or the directory cannot be listed
            (path,) = shlex.split(f"{typed}{closing_quote}\0")  # the NUL reveals a finished word
            paths = call_in_thread(partial(_list_paths, path.removesuffix("\0")), _LISTING_TIMEOUT_S)
            return [
                Suggestion(shlex.quote(each) if _NEEDS_QUOTES.search(each) else each, "", len(typed))
                for each in paths
            ]
    return []


def _list_paths(prefix: str) -> list[str]:
    """In a thread: return the paths that begin with `prefix`, directories with a final `/`. Raise OSError.

    Hidden files are listed only if the prefix of their name begins with a dot.
    """
    start = os.path.basename(prefix)
    directory = prefix.removesuffix(start)
    with os.scandir(os.path.expanduser(directory) or ".") as entries:
        return sorted(
            f"{directory}{entry.name}{'/' if os.path.isdir(entry) else ''}"
            for entry in entries
            if entry.name.startswith(start) and entry.name.isprintable() and (start or entry.name[0] != ".")
        )


def pager_command() -> str:
    """Return the shell command for the user's pager, or "" if PAGER is blank, malformed or not installed.

    As with git, `less` leaves its text on the screen. It runs in secure mode, unable to start programs or
    write files, because it may receive keys that were typed before it opened.
    """
    chosen = os.environ.get("PAGER", "less")
    try:
        program, *_ = shlex.split(chosen)
    except ValueError:  # no word, or an unbalanced quote
        return ""
    if not shutil.which(program):
        return ""
    return f"LESSSECURE=1 LESS=${{LESS-FRX}} {chosen}"


@contextmanager
def start_foreground_job(start: Callable[..., Popen[Any]]) -> Iterator[Popen[Any]]:
    """Yield the process that `start` creates, as the terminal's foreground job until the block ends.

    `start` takes further arguments of `Popen`. Without a controlling terminal, the process is an ordinary
    child. Call this in the main thread.
    """
    terminal = sys.stdin.fileno()
    if not _is_in_foreground(terminal):
        yield start()
        return

    def take_terminal() -> None:
        """In the child, before the program can read a key."""
        os.setpgid(0, 0)
        own_terminal = os.open(os.ctermid(), os.O_RDWR)  # standard input may be a pipe by now
        os.tcsetpgrp(own_terminal, os.getpid())
        os.close(own_terminal)
        signal.signal(signal.SIGTTOU, signal.SIG_DFL)

    with ExitStack() as stack:
        # SIGTTOU would stop a background process that takes the terminal, or writes under `stty tostop`.
        stack.callback(signal.signal, signal.SIGTTOU, signal.signal(signal.SIGTTOU, signal.SIG_IGN))
        stack.callback(_take_terminal_back, terminal)
        process = start(preexec_fn=take_terminal)
        stack.enter_context(_continue_when_stopped(process.pid))
        yield process


def _is_in_foreground(terminal: int) -> bool:
    with suppress(OSError):  # it is not the controlling terminal
        return os.tcgetpgrp(terminal) == os.getpgrp()
    return False


def _take_terminal_back(terminal: int) -> None:
    with suppress(OSError):  # the terminal is gone
        os.tcsetpgrp(terminal, os.getpgrp())


@contextmanager
def _continue_when_stopped(leader: int) -> Iterator[None]:
    """For the block, continue the process group of the child `leader` whenever that child stops."""

    def resume() -> None:
        with suppress(OSError):  # the job has ended
            os.killpg(leader, signal.SIGCONT)

    watcher = gevent.get_hub().loop.child(leader, trace=True)
    watcher.start(lambda: resume() if os.WIFSTOPPED(watcher.rstatus) else None)
    resume()  # it may have stopped before the watcher began
    try:
        yield
    finally:
        watcher.stop()
        watcher.close()
