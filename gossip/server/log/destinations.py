"""The blocking destinations of a LogWriter: their protocol, and file descriptors. See also `log_file.py`."""

import os
import select
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from gossip.common.config.data_dir import is_same_file


class Destination(Protocol):
    """Where a LogWriter writes. `put` and `close` run in the writer's thread and may block."""

    written: int = 0  # lines so far, if they are counted. This shows how far a stalled `put` has got.

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write lines until done, an error, or `stopped()`; return how many are complete, and any error.

        The next call must begin with the first incomplete line, because a part of it may be written.
        """

    def reopen(self) -> None:
        """If this is a file, reopen its path before the next line: the file was rotated externally."""
        return

    def close(self) -> None:
        """Release the destination's resources."""


_POLL_MS = 100  # how often a thread that waits for a non-blocking descriptor checks whether to stop


class DescriptorDestination(Destination):
    """Writes whole lines to a file descriptor, which `close` closes."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._cut_bytes = 0  # how much of the next line is already written
        self._separator = missing_newline(fd, f"/dev/fd/{fd}")

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Write `lines`, continuing the first where an earlier call was cut off."""
        done = 0
        while done < len(lines) and not stopped():
            chunk = _next_chunk(lines, done)
            data = b"".join(chunk)
            try:
                if not self._cut_bytes:
                    self._prepare_write(len(data))
            except OSError as error:
                return done, error
            self._separator, failure = _write_all(self._fd, self._separator, stopped)
            if self._separator:
                return done, failure
            rest, failure = _write_all(self._fd, data[self._cut_bytes :], stopped)
            if rest:
                whole, self._cut_bytes = _count_whole_lines(chunk, len(data) - len(rest))
                self.written += whole
                return done + whole, failure
            self._cut_bytes = 0
            self.written += len(chunk)
            done += len(chunk)
        return done, None

    def close(self) -> None:
        os.close(self._fd)

    def _prepare_write(self, size: int) -> None:
        """Hook for subclasses, called before `size` bytes are written. May raise OSError."""


class VerbatimDestination(DescriptorDestination):
    """Adds no newline to what the file already has. A "line" may be any text, such as a progress bar."""

    def __init__(self, fd: int) -> None:
        super().__init__(fd)
        self._separator = b""


def missing_newline(fd: int, name: str | Path) -> bytes:
    """Return a newline if the open file ends in a partial line, as after a full disk; otherwise b""."""
    size = os.fstat(fd).st_size  # 0 for a pipe or a terminal
    if size and is_same_file(os.fstat(fd), name) and not ends_with(name, b"\n"):
        return b"\n"
    return b""


def ends_with(path: str | Path, end: bytes) -> bool:
    """Return whether a regular file ends with these bytes. If it cannot be read, assume that it does."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        return os.pread(file.fileno(), len(end), max(0, size - len(end))) == end
    return True


def _count_whole_lines(lines: Sequence[bytes], size: int) -> tuple[int, int]:
    """Return how many `lines` fit into their first `size` bytes, and how many bytes of the next do."""
    whole = 0
    while size >= len(lines[whole]):
        size -= len(lines[whole])
        whole += 1
    return whole, size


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
            poller = select.poll()
            poller.register(fd, select.POLLOUT)
            poller.poll(_POLL_MS)
        except OSError as error:
            return data, error
    return data, None
