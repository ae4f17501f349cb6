"""Runs the user's programs: each in a session of its own, and with the signals and limits of a shell.

What they print may be sent to people and collectors, but passwords in it are not.
"""

from __future__ import annotations

import errno
import os
import resource
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial

import gevent
from gevent import Timeout, get_hub
from gevent.event import AsyncResult
from gevent.monkey import get_original
from gevent.os import nb_read

from gossip.util.exhaustion import exhausted_resource

_CHUNK_BYTES = 65_536
_USUAL_DESCRIPTORS = 256
_posix_spawnp = get_original("os", "posix_spawnp")  # gevent's own watches the child, too
_close = get_original("os", "close")  # gevent closes late: programs would wait for the end of their input
# Python ignores the first two, and a script's `&` the others.
_RESET_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGQUIT)


class SpawnResourceError(Exception):
    """A program can't be started now, because something is missing."""

    def __init__(self, lacking: str) -> None:
        super().__init__(lacking)
        self.resource = lacking


def run_program(
    program: Sequence[str],
    environment: Mapping[str, str],
    stdin: bytes,
    timeout_s: float,
    output_max: int,
    open_files: int,
    *,
    keep_tail: bool = False,
) -> tuple[str, bytes]:
    """Run a program; return why it failed, or "", and the first (`is_end`: last) `kept_bytes` of its output.

    It has ended when its first process has: what that leaves behind lives on, but its output is lost. Raise
    NotNow if another try may work. `open_files` is the program's limit on descriptors.
    """
    _disable_fd_inheritance()
    try:
        output, printing = os.pipe()
    except OSError:
        raise SpawnResourceError("descriptors") from None
    os.set_blocking(output, False)
    kept, pid = bytearray(), 0
    part = slice(-output_max, None) if keep_tail else slice(output_max)
    reader = gevent.spawn(_drain_output, output, kept, part)
    try:
        with Timeout(timeout_s):
            get_hub().loop.install_sigchld()  # before the end of a quick program
            with _open_files_limit(open_files):
                pid = _spawn(program, environment, stdin, printing)
            ended = _watch_exit(pid)
            code = ended.get()
        problem = f"exit status {code}" if code > 0 else f"ended by signal {-code}" if code else ""
    except Timeout:
        problem = f"took longer than {timeout_s:g} s"
    except OSError as error:
        missing = "processes" if error.errno == errno.EAGAIN else exhausted_resource(error)
        if missing and not pid:
            raise SpawnResourceError(missing) from None
        problem = f"{program[0]}: {error.strerror}"
    finally:
        if pid and not ended.ready():
            with suppress(PermissionError):  # another user's, as with sudo
                os.killpg(pid, signal.SIGKILL)
                ended.get()
        _close(printing)
        reader.kill()
        with suppress(BlockingIOError):
            kept += os.read(output, _CHUNK_BYTES)  # what came since the reader last looked
        os.close(output)
    return problem, bytes(kept[part])


@cache
def _disable_fd_inheritance() -> None:
    """Keep programs from inheriting what this process was started with, such as the lock of `flock`."""
    numbers = set(range(_USUAL_DESCRIPTORS))  # FreeBSD lists only the first three
    with suppress(OSError):  # a container may have no such folder
        numbers |= {int(name) for name in os.listdir("/dev/fd")}
    for number in numbers:
        if number > 2:
            with suppress(OSError):  # it is closed, as the one that has listed them
                os.set_inheritable(number, False)


def reap_orphans() -> None:
    """Reap what programs leave behind, from now on: all orphans of a container are children of process 1."""
    get_hub().loop.install_sigchld()


@contextmanager
def _open_files_limit(open_files: int) -> Iterator[None]:
    """Lower this process's limit on descriptors for a moment, as a child inherits it.

    Above 1,024 `select()` fails, and some programs close all descriptors that there may be, one by one.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    is_low = open_files == resource.RLIM_INFINITY or 0 <= soft <= open_files
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft if is_low else open_files, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def _spawn(program: Sequence[str], environment: Mapping[str, str], data: bytes, printing: int) -> int:
    """Start a program in a session of its own, and return its process.

    gevent.subprocess would fork, which stops a large node for 10 to 20 ms.
    """
    reading, giving = os.pipe()
    streams = enumerate((reading, printing, printing))
    try:
        os.set_blocking(giving, False)
        os.write(giving, data)  # a pipe holds that much, so nobody waits for a program that doesn't read
        start = partial(
            _posix_spawnp,
            program[0],
            [*program],
            environment,
            file_actions=[(os.POSIX_SPAWN_DUP2, fd, number) for number, fd in streams],
            setsigmask=(),
            setsigdef=_RESET_SIGNALS,
        )
        try:
            pid: int = start(setsid=True)
        except NotImplementedError:  # on FreeBSD it gets only a process group
            pid = start(setpgroup=0)
        return pid
    finally:
        _close(reading)
        _close(giving)


def _watch_exit(pid: int) -> AsyncResult[int]:
    """Return what gets the exit status of a process that was just started, or a signal as a negative number.

    Only gevent's loop can tell it: once any part of this process has waited for a child by gevent, as for
    a pager, the loop takes the status of every child.
    """
    ended: AsyncResult[int] = AsyncResult()
    watcher = get_hub().loop.child(pid)

    def note() -> None:
        ended.set(os.waitstatus_to_exitcode(watcher.rstatus))
        watcher.stop()
        watcher.close()

    watcher.start(note)
    return ended


def _drain_output(output: int, kept: bytearray, part: slice) -> None:
    """Read all output, so that the program never waits, and keep a part."""
    while chunk := nb_read(output, _CHUNK_BYTES):
        kept[:] = (kept + chunk)[part]
