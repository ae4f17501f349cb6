"""Run the user's programs (hooks, health checks and alert receivers) without blocking the event loop.

Each program starts through `posix_spawn` in its own session, with the signal handling and descriptor limit
that it would get from a shell. Pass its output through `redact_passwords` before logging or sending it.
"""

import _thread
import errno
import os
import resource
import shutil
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial

import gevent
from gevent import Timeout, get_hub
from gevent.event import AsyncResult
from gevent.os import nb_read

from gossip.common.util.exhaustion import exhausted_resource
from gossip.common.util.stuck_run import KILL_WAIT_S, STUCK_REASON, StuckRun, find_last_run
from gossip.common.util.system import INITIAL_OPEN_FILES
from gossip.common.util.termination import GRACE_S, terminate_group

STUCK_POLL_S = 0.1
_READ_POLL_S = 0.005
_START_RETRIES_S = (0.001, 0.01, 0.05)
_BAD_SCRIPT = "its interpreter is missing, or it has Windows line ends"
_CHUNK_BYTES = 65_536
_USUAL_DESCRIPTORS = 256
# Python ignores the first two, and a script's `&` the others. Children would inherit that.
_RESET_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGQUIT)


class SpawnResourceError(Exception):
    """A program cannot start because `resource`, such as "descriptors", is exhausted. A retry may succeed."""

    def __init__(self, exhausted: str) -> None:
        super().__init__(exhausted)
        self.resource = exhausted


def run_program(
    program: Sequence[str],
    environment: Mapping[str, str],
    stdin: bytes,
    timeout_s: float,
    output_max: int,
    *,
    keep_tail: bool = False,
    last_run: StuckRun | None = None,
    grace_s: float = GRACE_S,
) -> tuple[str, bytes]:
    """Run a program without a shell, and return an error message ("" on success) and its output.

    The output is the first `output_max` bytes of stdout and stderr combined, or the last with `keep_tail`.
    `stdin` must fit a pipe buffer. On a timeout, or if the calling greenlet is killed, the program's process
    group gets SIGTERM, and SIGKILL if it still runs after `grace_s`.
    After a normal exit, background children live on but their output is lost.

    If `last_run` is stuck, this run first waits up to `timeout_s` for it, and then fails without starting.
    The default is the last run of the same command line.

    Blocks only the calling greenlet. Raises SpawnResourceError if a retry may succeed.
    """
    last_run = last_run or find_last_run(*program)
    if not _wait_for_turn(last_run, timeout_s):
        return STUCK_REASON, b""
    if not _wait_for_file(program[0], last_run, timeout_s):
        return f"{program[0]}: reading the file took longer than {timeout_s:g} s", b""
    _disable_fd_inheritance()
    try:
        read_fd, write_fd = os.pipe()
    except OSError:
        raise SpawnResourceError("descriptors") from None
    os.set_blocking(read_fd, False)
    output = bytearray()
    pid = 0
    part = slice(-output_max, None) if keep_tail else slice(output_max)
    reader = gevent.spawn(_drain_output, read_fd, output, part)
    is_aborted = False
    try:
        try:
            with Timeout(timeout_s):
                get_hub().loop.install_sigchld()  # before the end of a quick program
                pid = _start_with_retries(partial(_spawn, program, environment, stdin, write_fd))
                ended = _watch_exit(pid)
                problem = describe_exit(ended.get())
        finally:
            if is_aborted := bool(pid) and not ended.ready():
                terminate_group(pid, ended.ready, gevent.sleep, grace_s)
        last_run.clear()
    except Timeout:
        problem = f"took longer than {timeout_s:g} s"
    except OSError as error:
        exhausted = "processes" if error.errno == errno.EAGAIN else exhausted_resource(error)
        if exhausted and not pid:
            raise SpawnResourceError(exhausted) from None
        is_bad_script = error.errno == errno.ENOENT and shutil.which(program[0])
        problem = f"{program[0]}: {_BAD_SCRIPT if is_bad_script else error.strerror}"
    finally:
        if is_aborted:
            last_run.kill(program[0], pid, ended.ready)
        os.close(write_fd)
        reader.kill()
        with suppress(BlockingIOError):
            output += os.read(read_fd, _CHUNK_BYTES)  # output that the reader has not seen yet
        os.close(read_fd)
        if pid and last_run.is_program_stuck:
            ended.wait(KILL_WAIT_S)
    return problem, bytes(output[part])


def describe_exit(code: int) -> str:
    """Return the error message for an exit status, or "" for success."""
    if code < 0:
        return f"ended by signal {-code}"
    return f"exit status {code}" if code else ""


def _wait_for_turn(last_run: StuckRun, timeout_s: float) -> bool:
    """Return whether the next run may start in time. On a merely slow disk, the last one ends soon."""
    with Timeout(timeout_s, False):
        while last_run.blocks_next_run:
            gevent.sleep(STUCK_POLL_S)
        return True  # without a second look, because a process that is busy with a disk keeps changing state
    return not last_run.blocks_next_run


def _wait_for_file(name: str, last_run: StuckRun, timeout_s: float) -> bool:
    """Return whether the file system of a program's file responds in time.

    `posix_spawn` holds the GIL until the file is loaded, so on a hung share it would freeze the whole node,
    even from a thread. A plain read in a thread does not. Any error is left for `posix_spawn` to report.

    The thread is not from a pool, whose idle threads would count against the limit on processes for ever.
    """
    reading = _thread.allocate_lock()
    reading.acquire()
    try:
        _thread.start_new_thread(_read_first_byte, (name, reading.release))
    except RuntimeError:  # no thread can be started
        return True
    if reading.acquire(timeout=_READ_POLL_S):
        return True
    with Timeout(timeout_s, False):
        while reading.locked():
            gevent.sleep(_READ_POLL_S)
    if reading.locked():
        gevent.sleep(STUCK_POLL_S)  # the whole process may have been paused
    if reading.locked():
        last_run.abandon(lambda: not reading.locked())
    return not reading.locked()


def _read_first_byte(name: str, on_end: Callable[[], None]) -> None:
    try:
        with suppress(OSError, ValueError):
            if path := shutil.which(name):
                with open(path, "rb", buffering=0) as file:
                    file.read(1)
    finally:
        on_end()


@cache
def _disable_fd_inheritance() -> None:
    """Mark the descriptors above stderr close-on-exec, once, so that children inherit no `flock` lock."""
    numbers = set(range(_USUAL_DESCRIPTORS))  # FreeBSD lists only the first three
    with suppress(OSError):  # a container may lack /dev/fd
        numbers |= {int(name) for name in os.listdir("/dev/fd")}
    for number in numbers:
        if number > 2:
            with suppress(OSError):  # not open
                os.set_inheritable(number, False)


def reap_orphans() -> None:
    """Reap all exited children from now on.

    Process 1 of a container must, because it inherits all orphans.
    """
    get_hub().loop.install_sigchld()


@contextmanager
def _open_files_limit(open_files: int) -> Iterator[None]:
    """Lower this process's soft descriptor limit for the `with` block, so that a child inherits the low
    limit.

    `select()` fails above 1,024, and some programs close every possible descriptor one by one.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    is_low = 0 <= soft <= open_files
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft if is_low else open_files, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def _start_with_retries(start: Callable[[], int]) -> int:
    """Return the PID from `start`. The thread of `_wait_for_file` may briefly hold the last process slot."""
    for delay_s in _START_RETRIES_S:
        with suppress(BlockingIOError), _open_files_limit(INITIAL_OPEN_FILES):
            return start()
        gevent.sleep(delay_s)
    with _open_files_limit(INITIAL_OPEN_FILES):
        return start()


def _spawn(program: Sequence[str], environment: Mapping[str, str], stdin: bytes, output_fd: int) -> int:
    """Start a program in a new session, with stdout and stderr on `output_fd`, and return its PID.

    gevent.subprocess would fork, which stalls a large node for 10 to 20 ms.
    """
    stdin_read, stdin_write = os.pipe()
    streams = enumerate((stdin_read, output_fd, output_fd))
    try:
        os.set_blocking(stdin_write, False)
        os.write(stdin_write, stdin)  # fits the pipe buffer, so the program need not read it
        start = partial(
            os.posix_spawnp,
            program[0],
            [*program],
            environment,
            file_actions=[(os.POSIX_SPAWN_DUP2, fd, number) for number, fd in streams],
            setsigmask=(),
            setsigdef=_RESET_SIGNALS,
        )
        try:
            pid: int = start(setsid=True)
        except NotImplementedError:  # FreeBSD and portable builds of Python support only a new process group
            pid = start(setpgroup=0)
        return pid
    finally:
        os.close(stdin_read)
        os.close(stdin_write)


def _watch_exit(pid: int) -> AsyncResult[int]:
    """Return a future for a just-started child's exit status, which is negative if a signal killed it.

    The status must come from gevent's loop: once anything in this process has waited for a child through
    gevent, such as a pager, the loop reaps every child.
    """
    ended: AsyncResult[int] = AsyncResult()
    watcher = get_hub().loop.child(pid)

    def on_exit() -> None:
        ended.set(os.waitstatus_to_exitcode(watcher.rstatus))
        watcher.stop()
        watcher.close()

    watcher.start(on_exit)
    return ended


def _drain_output(fd: int, buffer: bytearray, part: slice) -> None:
    """Read `fd` until EOF so that the program never blocks, keeping only the slice `part` in `buffer`."""
    while chunk := nb_read(fd, _CHUNK_BYTES):
        buffer[:] = (buffer + chunk)[part]
