"""The blocking destinations of a LogWriter: file descriptors, and log files with optional rotation."""

from __future__ import annotations

import errno
import os
import select
import stat
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from gevent.monkey import get_original

from gossip.core.settings import LogSettings
from gossip.server.log.rotation import (
    create_successor,
    has_other_writer,
    lock_rotation,
    names_descriptor,
    shift_files,
)
from gossip.server.log.ship.event_header import parse_event_header, parse_timestamp_ns


class Destination(Protocol):
    """Where a LogWriter writes. `put` and `close` run in the writer's thread and may block."""

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write lines until done, an error, or `stopped()`; return how many were taken, and any error."""

    def reopen(self) -> None:
        """If this is a file, reopen its path before the next line: the file was rotated externally."""
        return

    def close(self) -> None:
        """Release the destination's resources."""


_CREATE_ATTEMPTS = 5  # another node may rotate a new file before this node has opened it
_POLL_MS = 100  # how often a thread that waits for a non-blocking descriptor checks whether to stop
# gevent's own would start a second hub in the thread. os.write is never patched.
_native_poll: Callable[[], select.poll] = get_original("select", "poll")


class DescriptorDestination(Destination):
    """Writes whole lines to a file descriptor, which `close` closes."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._unfinished_line = _missing_newline(fd, f"/dev/fd/{fd}")  # the rest of a partially written line

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Complete any partial line, then write `lines`. A partially written line counts as taken."""
        done = 0
        while True:
            self._unfinished_line, failure = _write_all(self._fd, self._unfinished_line, stopped)
            if self._unfinished_line or done == len(lines) or stopped():
                return done, failure
            chunk = _next_chunk(lines, done)
            data = b"".join(chunk)
            try:
                self._prepare_write(len(data))
            except OSError as error:
                return done, error
            rest, failure = _write_all(self._fd, data, stopped)
            if not rest:
                done += len(chunk)
                continue
            sent = len(data) - len(rest)
            for line in chunk:
                if sent <= 0:
                    break
                done += 1
                self._unfinished_line = line[sent:]
                sent -= len(line)
            return done, failure

    def close(self) -> None:
        os.close(self._fd)

    def _prepare_write(self, size: int) -> None:
        """Hook for subclasses, called before `size` bytes are written. May raise OSError."""


class VerbatimDestination(Destination):
    """Writes to a file descriptor, which `close` closes. A "line" may be any text, such as a progress bar."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write the lines unchanged. Return how many were written whole, and the error that stopped that."""
        for done, line in enumerate(lines):
            rest, failure = _write_all(self._fd, line, stopped)
            if rest:
                return done, failure
        return len(lines), None

    def close(self) -> None:
        os.close(self._fd)


class LogFile(DescriptorDestination):
    """A file to append to. With `settings` it rotates by size and age: `log` becomes `log.1`, and so on.

    It follows its path: a file that was deleted or moved is created again with the same permissions, and so
    is its directory. A named pipe or a device is only reopened, because its reader creates it.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        settings: LogSettings | None = None,
        now: Callable[[], float] = time.time,
        may_rotate_shared: Callable[[], bool] = lambda: True,
    ) -> None:
        self._path = Path(path).expanduser()
        self._settings = settings
        self._now = now
        self._may_rotate_shared = may_rotate_shared
        self._fd = -1
        self._is_stale = False
        self.is_regular = True
        self._open()
        self._directory = self._target.parent
        self._directory_mode = stat.S_IMODE(self._directory.stat().st_mode)

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write lines to the file that the path names now."""
        try:
            self._follow_path()
        except OSError as error:
            return 0, error
        return super().put(lines, stopped)

    def reopen(self) -> None:
        self._is_stale = True

    def _follow_path(self) -> None:
        """Reopen the path if that was requested, or if it no longer names the open file. Raises OSError."""
        opened = os.fstat(self._fd)
        is_required = self._is_stale or not opened.st_nlink
        if not self._is_stale and is_same_file(opened, self._path):
            return
        self._is_stale = False  # first, as the file may be moved again meanwhile
        try:
            if self.is_regular and not self._path.exists():
                self._directory.mkdir(self._directory_mode, parents=True, exist_ok=True)
            self._open()
        except OSError:
            if is_required:  # otherwise the moved file serves until its successor can be opened
                self._is_stale = True
                raise

    def _open(self) -> None:
        """Open or create the file, replacing the current descriptor, and find its age. Raises OSError."""
        fd = self._open_descriptor()
        os.set_blocking(fd, True)
        if self._fd < 0 or not os.path.sameopenfile(fd, self._fd):
            self._unfinished_line = _missing_newline(fd, self._path)
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = fd
        self.is_regular = stat.S_ISREG(os.fstat(fd).st_mode)
        self._created_at = self._now()
        self._target: Path = self._path.resolve()  # the file, not a link to it
        is_rotatable = self.is_regular and not names_descriptor(self._path)
        self._limits = self._settings if is_rotatable else None
        if self._limits is not None:
            with suppress(OSError), self._path.open("rb") as file:  # so that its age survives a restart
                self._created_at = (
                    parse_timestamp_ns(parse_event_header(file.readline(65_536)).ts) / 1e9 or self._created_at
                )

    def _open_descriptor(self) -> int:
        """Return a new, non-blocking descriptor for the path. Raises OSError."""
        # With O_NONBLOCK, a named pipe without a reader is an error instead of a hang.
        flags = os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
        mode = 0o644 if self._fd < 0 else os.fstat(self._fd).st_mode & 0o777
        if self._fd >= 0 and self.is_regular and os.path.realpath(self._path) == str(self._target):
            with suppress(OSError):  # without hard links, the file is created below
                for _ in range(_CREATE_ATTEMPTS):
                    with suppress(FileNotFoundError):
                        return os.open(self._path, flags)
                    create_successor(self._target, self._fd)
        try:
            return os.open(self._path, flags | (os.O_CREAT if self.is_regular else 0), mode)
        except OSError as error:
            if error.errno == errno.ENXIO and self._path.is_fifo():
                raise OSError(errno.ENXIO, "the named pipe has no reader") from None
            raise

    def _prepare_write(self, size: int) -> None:
        """Rotate the file if it is too old, or if `size` more bytes would not fit."""
        if self._limits is None:
            return
        now = self._now()
        written = os.fstat(self._fd).st_size
        if not written or now < self._created_at:  # the first line, or the clock was set back
            self._created_at = now
        is_old = 0 < self._limits.rotate_max_age_s <= now - self._created_at
        is_full = written > 0 and written + size > self._limits.rotate_max_bytes
        if (is_old or is_full) and not self._belongs_to_running_node(self._limits):
            self._rotate(self._limits.rotate_keep)

    def _belongs_to_running_node(self, limits: LogSettings) -> bool:
        """Tell a second copy of a node from a restart loop, whose file no other process would rotate."""
        if self._may_rotate_shared():
            return False
        is_shared = has_other_writer(self._target)
        if is_shared is None:  # a running node would not let its file grow so far
            return os.fstat(self._fd).st_size < 2 * limits.rotate_max_bytes
        return is_shared

    def _rotate(self, keep: int) -> None:
        """Continue in a new file. If that fails, the open file grows: events matter more than its size."""
        with suppress(OSError), lock_rotation(self._fd):
            if is_same_file(os.fstat(self._fd), self._path):  # or else another node has just rotated it
                shift_files(self._path.resolve(), keep)
        self._follow_path()


def is_same_file(opened: os.stat_result, path: str | Path) -> bool:
    """Return whether `path` still names the file whose status is `opened`."""
    with suppress(OSError):
        return os.path.samestat(opened, os.stat(path))
    return False


def _missing_newline(fd: int, name: str | Path) -> bytes:
    """Return a newline if the open file ends in a partial line, as after a full disk; otherwise b""."""
    size = os.fstat(fd).st_size  # 0 for a pipe or a terminal
    with suppress(OSError):
        if size and is_same_file(os.fstat(fd), name):
            reader = os.open(name, os.O_RDONLY | os.O_CLOEXEC)
            try:
                return b"" if os.pread(reader, 1, size - 1) == b"\n" else b"\n"
            finally:
                os.close(reader)
    return b""


def _next_chunk(lines: Sequence[bytes], start: int) -> Sequence[bytes]:
    """Return lines from `start` up to PIPE_BUF bytes, which a pipe writes atomically, or one longer line."""
    size = len(lines[start])
    for end in range(start + 1, len(lines)):
        size += len(lines[end])
        if size > select.PIPE_BUF:
            return lines[start:end]
    return lines[start:]


def _write_all(fd: int, data: bytes, stopped: Callable[[], bool]) -> tuple[bytes, OSError | None]:
    """Write `data` until done, an error, or `stopped()`; return the unwritten rest, and any error."""
    while data:
        try:
            data = data[os.write(fd, data) :]
        except BlockingIOError:  # another process with the same terminal or pipe made it non-blocking
            if stopped():
                return data, None
            poller = _native_poll()
            poller.register(fd, select.POLLOUT)
            poller.poll(_POLL_MS)
        except OSError as error:
            return data, error
    return data, None
