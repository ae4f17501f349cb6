"""A log file as the destination of a LogWriter, with optional rotation."""

import errno
import os
import stat
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from gossip.common.config.data_dir import is_same_file
from gossip.core.settings import LogSettings
from gossip.server.log.destinations import DescriptorDestination, ends_with, missing_newline
from gossip.server.log.rotation import (
    create_successor,
    has_other_writer,
    lock_rotation,
    names_descriptor,
    rotate_files,
)
from gossip.server.log.ship.event_header import parse_event_header, parse_timestamp_ns

_NEW_LOG_MODE = 0o640
_CREATE_ATTEMPTS = 5  # another node may rotate a new file before this node has opened it


class LogFile(DescriptorDestination):
    """A file to append to. With `settings` it rotates by size and age: `log` becomes `log.1`, and so on.

    It follows its path: a file that was deleted or moved is created again with the same permissions, and so
    is its directory. A named pipe or a device is only reopened, because its reader creates it.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        settings: LogSettings | None = None,
        may_rotate_shared: Callable[[], bool] = lambda: True,
    ) -> None:
        self._path = Path(path).expanduser()
        self._settings = settings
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
        if self._cut_bytes and self.is_regular and not ends_with(self._path, lines[0][: self._cut_bytes]):
            self._start_new_line()  # the file was truncated to make room, or another node has written to it
        return super().put(lines, stopped)

    def reopen(self) -> None:
        self._is_stale = True

    def _start_new_line(self) -> None:
        """Make the next line start from its beginning, after any partial line in the file."""
        self._cut_bytes = 0
        self._separator = missing_newline(self._fd, self._path)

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
        is_other_file = self._fd < 0 or not os.path.sameopenfile(fd, self._fd)
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = fd
        if is_other_file:
            self._start_new_line()
        self.is_regular = stat.S_ISREG(os.fstat(fd).st_mode)
        self._created_at = time.time()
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
        mode = _NEW_LOG_MODE if self._fd < 0 else os.fstat(self._fd).st_mode & 0o777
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
        now = time.time()
        written = os.fstat(self._fd).st_size
        if not written or now < self._created_at:  # the first line, or the clock was set back
            self._created_at = now
        is_old = 0 < self._limits.rotate_max_age_s <= now - self._created_at
        is_full = written > 0 and written + size > self._limits.rotate_max_bytes
        if (is_old or is_full) and not self._belongs_to_running_node(self._limits):
            self._rotate(self._limits)

    def _belongs_to_running_node(self, limits: LogSettings) -> bool:
        """Tell a second copy of a node from a restart loop, whose file no other process would rotate."""
        if self._may_rotate_shared():
            return False
        is_shared = has_other_writer(self._target)
        if is_shared is None:  # a running node would not let its file grow so far
            return os.fstat(self._fd).st_size < 2 * limits.rotate_max_bytes
        return is_shared

    def _rotate(self, limits: LogSettings) -> None:
        """Continue in a new file. If that fails, the open file grows: events matter more than its size."""
        with suppress(OSError), lock_rotation(self._fd):
            if is_same_file(os.fstat(self._fd), self._path):  # or else another node has just rotated it
                rotate_files(self._path.resolve(), self._fd, limits)
        self._follow_path()
