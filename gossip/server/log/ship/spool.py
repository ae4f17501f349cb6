"""The spool keeps events on disk until every collector has accepted them, up to a maximum size.

It is an append-only log of lines, split into segment files that are named after their starting position. Next
to the segments, each sink has an offset file with its position and a dead-letter file of refused events.

- Only `put` writes segments, in a LogWriter's native thread. Readers run in other threads. Both use `end` and
  `segment_starts`, so these are replaced and never mutated.
- A written line survives `kill -9`. It survives a power cut once it is synced, which happens when its segment
  is complete or the spool is closed.
- A killed process or a full disk can leave a partial line after `end`. It is never read, and is overwritten.
- A full spool deletes its oldest segment, but appends that segment's `events_dropped` lines again. They have
  the only count of the events that never reached the spool.
- A release that changes the format must first put a higher `version` into the offset files. This release then
  refuses to open the spool, because it would send events twice, or truncate and delete those it cannot read.
"""

import errno
import os
import re
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import gevent
import msgspec

from gossip.common.config.data_dir import (
    FileLock,
    find_abandoned_spools,
    is_same_file,
    quarantine_file,
    translate_directory_errors,
)
from gossip.common.config.sinks import Sink
from gossip.common.util.exhaustion import exhausted_resource
from gossip.core.text import describe_error
from gossip.core.wire.address import Address
from gossip.server.log.daemon_events import SpoolDamaged
from gossip.server.log.destinations import Destination
from gossip.server.log.writer import LogOpenError
from gossip.server.older_formats import rename_offset_file

_SEGMENTS: Final = 16  # in a full spool; to make room, the whole oldest one is deleted
_SEGMENT_MIN_BYTES = 64 * 1024
_SEGMENT_MAX_BYTES = 8 * 1024 * 1024
_SEGMENT_NAME: Final = re.compile(r"events-(\d{18})-(\d{15})\.jsonl", re.ASCII)
_READ_BYTES: Final = 1024 * 1024
_DROP_REPORT: Final = re.compile(rb'\{"ts":"[^"]*","level":"warning","event":"events_dropped".*\n')
_RESCUED_MAX: Final = 50  # per segment, or a long overload could fill the spool with reports
_LOCK_POLL_S: Final = 0.1
_IN_USE: Final = "another process ships from it; stop that process or choose another directory"


class SpoolPosition(NamedTuple):
    """A position between two lines, as the number of bytes and lines written before it."""

    byte: int
    line: int

    def after(self, lines: Sequence[bytes]) -> SpoolPosition:
        """Return the position after `lines`, if they start at this position."""
        return SpoolPosition(self.byte + sum(map(len, lines)), self.line + len(lines))


class Spool(Destination):
    """The spool of one process. It holds a lock on its directory until `release`.

    Set `readers` to a function that returns the sinks' saved positions; segments before all of them are
    deleted.
    """

    def __init__(self, directory: str | Path, max_bytes: int, lock_wait_s: float = 0.0) -> None:
        """Create and lock the directory, and resume after its last complete line. Raises LogOpenError.

        If another process holds the lock, wait up to `lock_wait_s` for it.
        """
        self._max_bytes = max_bytes
        self._segment_bytes = min(_SEGMENT_MAX_BYTES, max_bytes // _SEGMENTS)
        self._fd = -1
        self._last_write_failed = False
        self.segment_starts: tuple[SpoolPosition, ...] = ()
        self.end = SpoolPosition(0, 0)
        # By default, keep everything.
        self.readers: Callable[[], Iterable[SpoolPosition]] = lambda: self.segment_starts[:1]
        self.damaged = deque[SpoolDamaged]()  # waiting to be logged by a shipper
        with translate_directory_errors("log.spool_dir", str(directory), _IN_USE, LogOpenError):
            self.directory = Path(directory).expanduser()
            if problem := describe_newer_spool(self.directory):
                raise LogOpenError(problem)
            self._lock = self._wait_for_lock(lock_wait_s)
            try:
                self._recover()
            except OSError:
                self.close()
                self.release()
                raise

    def release(self) -> None:
        """Unlock the directory. Call this after the last read."""
        self._lock.release()

    def _wait_for_lock(self, wait_s: float) -> FileLock:
        deadline = time.monotonic() + wait_s
        while time.monotonic() < deadline:
            with suppress(BlockingIOError):
                return FileLock(self.directory / "lock")
            gevent.sleep(_LOCK_POLL_S)
        return FileLock(self.directory / "lock")

    def quarantine(self, path: Path, error: OSError) -> None:
        """Rename a file that failed with `error`, and queue a SpoolDamaged event.

        Re-raises `error` if it means resource exhaustion instead of a bad file, or if the rename fails.
        """
        if exhausted_resource(error):
            raise error
        try:
            self.damaged.append(SpoolDamaged(str(path), str(quarantine_file(path)), describe_error(error)))
        except FileNotFoundError:  # another reader has already renamed it
            pass
        except OSError:
            raise error from None

    # Called in the LogWriter's thread.

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Append lines and delete unneeded segments; return how many lines were written, and any error."""
        try:
            self._make_room()
        except OSError as failure:
            self._last_write_failed = True
            return 0, failure
        return self._append(lines)

    def _append(self, lines: Sequence[bytes]) -> tuple[int, OSError | None]:
        data = b"".join(lines)
        done = 0
        error = None
        try:
            while done < len(data):
                at = self.end.byte - self.segment_starts[-1].byte + done
                done += os.pwrite(self._fd, data[done:], at)
        except OSError as failure:
            error = failure
        self._last_write_failed = error is not None
        count = data.count(b"\n", 0, done)
        self.end = self.end.after(lines[:count])
        return count, error

    def close(self) -> None:
        """Sync and close the current segment. Call this after the last `put`."""
        if self._fd >= 0:
            with suppress(OSError):
                os.fsync(self._fd)
            os.close(self._fd)
            self._fd = -1

    def _make_room(self) -> None:
        """Start a new segment if one is due, and delete segments that all sinks have read or that exceed the
        limit.

        After a failed write (a full disk), a fully read segment is deleted even if it is small. A segment
        that was removed or replaced is not written to again, and a removed directory is created again.
        """
        self._lock.renew()
        size = self.end.byte - self.segment_starts[-1].byte
        is_read = size > 0 and min(self.readers(), default=self.end).byte >= self.end.byte
        is_done = is_read and (self._last_write_failed or size >= _SEGMENT_MIN_BYTES)
        is_in_place = is_same_file(os.fstat(self._fd), self._segment_path(self.segment_starts[-1]))
        if is_done or size >= self._segment_bytes or not is_in_place:
            if not is_read:
                os.fsync(self._fd)
            self._open_segment(self.end)
        read_up_to = min(self.readers(), default=self.end).byte
        for start, following in pairwise(self.segment_starts):
            if following.byte <= read_up_to or self.end.byte - start.byte > self._max_bytes:
                if following.byte > read_up_to:
                    self._rescue_reports(start)
                self.segment_starts = tuple(other for other in self.segment_starts if other != start)
                self._segment_path(start).unlink(missing_ok=True)

    def _rescue_reports(self, start: SpoolPosition) -> None:
        """Append the `events_dropped` lines of a segment that is about to be deleted. Raises OSError."""
        reports = []
        with suppress(OSError):  # a lost segment must not stop the spool
            reports = _DROP_REPORT.findall(self._segment_path(start).read_bytes())
        _, error = self._append(reports[-_RESCUED_MAX:])
        if error is not None:
            raise error

    def _open_segment(self, start: SpoolPosition) -> None:
        """Open or create the segment that begins at `start`, make it current, and set `end` to `start`."""
        fd = os.open(self._segment_path(start), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = fd
        self.end = start
        self.segment_starts = (*(known for known in self.segment_starts if known != start), start)

    def _recover(self) -> None:
        """Find the segments on disk, truncate the last one after its last complete line, and resume there."""
        found = (_SEGMENT_NAME.fullmatch(name) for name in os.listdir(self.directory))
        self.segment_starts = tuple(
            sorted(SpoolPosition(int(match[1]), int(match[2])) for match in found if match)
        )
        while self.segment_starts:
            start = self.segment_starts[-1]
            size = 0
            lines = 0
            complete_bytes = 0
            try:
                self._open_segment(start)
                while data := os.pread(self._fd, _READ_BYTES, size):
                    complete_bytes = size + data.rfind(b"\n") + 1 if b"\n" in data else complete_bytes
                    lines += data.count(b"\n")
                    size += len(data)
                os.ftruncate(self._fd, complete_bytes)
                self.end = SpoolPosition(start.byte + complete_bytes, start.line + lines)
                break
            except OSError as error:
                self.quarantine(self._segment_path(start), error)
                self.segment_starts = self.segment_starts[:-1]
        # A power cut or a user may have removed shipped lines. New lines must not get their numbers.
        offsets = map(load_offset, self.directory.glob(f"*{OFFSET_SUFFIX}"))
        shipped = max((each.position for each in offsets if each is not None), default=self.end)
        if not self.segment_starts or shipped.byte > self.end.byte:
            self._open_segment(
                SpoolPosition(max(shipped.byte, self.end.byte), max(shipped.line, self.end.line))
            )

    def _segment_path(self, start: SpoolPosition) -> Path:
        return self.directory / segment_name(start)

    # Called in a reader's thread.

    def store_refused(self, path: Path, line: bytes) -> None:
        """Append a line to the dead-letter file `path`, rotating a full file and quarantining an unusable
        one.

        Raises OSError on failure, without leaving a partial line.
        """
        try:
            if path.exists() and path.stat().st_size + len(line) > REFUSED_MAX_BYTES:
                os.replace(path, f"{path}.1")
            _write_file(path, line, at_end=True)
        except OSError as error:
            self.quarantine(path, error)
            _write_file(path, line, at_end=True)

    def read(self, at: SpoolPosition, max_lines: int, max_bytes: int) -> tuple[SpoolPosition, list[bytes]]:
        """Return the starting position and complete lines from `at`, or from later if `at` has been deleted.

        At least one line is returned, however long, unless none is left. Raises OSError.
        """
        while at.byte < self.end.byte:
            starts = self.segment_starts
            end = self.end
            start = next((start for start in reversed(starts) if start.byte <= at.byte), starts[0])
            following = next((other for other in starts if other > start), end)
            at = max(at, start)
            try:
                data = _read_whole_lines(
                    self._segment_path(start), at.byte - start.byte, max_bytes, following.byte - at.byte
                )
            except FileNotFoundError, NotADirectoryError:
                if start in self.segment_starts:  # deleted externally: skip it, as if it had expired
                    at = following
                continue
            except OSError as error:
                self.quarantine(self._segment_path(start), error)
                continue
            if data:
                return at, data.splitlines(keepends=True)[:max_lines]
            at = following  # the end of this segment was lost
        return at, []


def segment_name(start: SpoolPosition) -> str:
    """Return the file name of the segment that begins at a position. Names sort in the order of positions."""
    return f"events-{start.byte:018d}-{start.line:015d}.jsonl"


def _read_whole_lines(path: Path, offset: int, max_bytes: int, available: int) -> bytes:
    """Read complete lines from `offset`: about `max_bytes`, more if the first line is longer.

    Never reads more than `available` bytes.
    """
    with path.open("rb", buffering=0) as file:
        file.seek(offset)
        data = file.read(min(max_bytes, available)) or b""
        while b"\n" not in data and len(data) < available:
            more = file.read(min(max_bytes, available - len(data)))
            if not more:
                break
            data += more
    return data[: data.rfind(b"\n") + 1]


# The position of each sink.

OFFSET_SUFFIX: Final = ".offset"
_VERSION: Final = 1  # of the whole spool
_OFFSET_BYTES: Final = 512  # or a multiple, so that later positions have room


class _OffsetFormat(msgspec.Struct):
    """The keys that every later format of the offset file must keep. The first format omits `version`."""

    sink: object  # in a shared directory, a file without it may be another program's
    version: int = _VERSION


class SinkOffset(msgspec.Struct, frozen=True):
    """A sink's saved position and counters. Every earlier event was accepted, refused or dropped.

    The field names are the keys of the offset file.
    """

    sink: str
    byte: Annotated[int, msgspec.Meta(ge=0, lt=10**18)]  # must fit into a segment's file name
    line: Annotated[int, msgspec.Meta(ge=0, lt=10**15)]
    dropped: int = 0
    refused: int = 0

    @property
    def position(self) -> SpoolPosition:
        return SpoolPosition(self.byte, self.line)


def offset_path(directory: Path, sink: Sink) -> Path:
    """Return the path of a sink's offset file, first renaming one whose older name contained URL secrets."""
    path = directory / f"{sink.key}{OFFSET_SUFFIX}"
    rename_offset_file(path, sink.digest)
    return path


def describe_newer_spool(directory: Path) -> str:
    """Return why a node must not open a spool of a later release, or "" for any other directory."""
    for path in directory.glob(f"*{OFFSET_SUFFIX}"):
        with suppress(OSError, ValueError, msgspec.MsgspecError), path.open("rb") as file:
            version = msgspec.json.decode(file.read(_READ_BYTES), type=_OffsetFormat).version
            if version > _VERSION:
                return (
                    f"the spool {directory} has format version {version}, but this release reads only "
                    f"{_VERSION}; install the later release that wrote it, or move the directory away to "
                    "start without its unsent events"
                )
    return ""


def load_offset(path: Path) -> SinkOffset | None:
    """Return a saved offset, or None if the file is missing or damaged."""
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(_READ_BYTES), type=SinkOffset)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return None


def save_offset(path: Path, offset: SinkOffset) -> None:
    """Overwrite the offset file in place, which also works on a full disk. Raises OSError.

    On failure the file is removed, because a stale offset would make delivered events look lost. The file is
    not synced, so some events may be sent again after a power cut.
    """
    data = msgspec.json.encode(offset)
    data = data.ljust(len(data) + _OFFSET_BYTES - len(data) % _OFFSET_BYTES - 1) + b"\n"
    try:
        _write_file(path, data)
    except OSError:
        with suppress(OSError):
            path.unlink()
        raise


def _write_file(path: Path, data: bytes, *, at_end: bool = False) -> None:
    """Write `data` at the start of a file, or append and sync it if `at_end`. Raises OSError.

    After a short write, the file is truncated to its former size.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | (os.O_APPEND if at_end else 0)
    fd = os.open(path, flags, 0o600)
    try:
        size = os.fstat(fd).st_size
        if os.write(fd, data) < len(data):  # the disk is full
            os.ftruncate(fd, size)
            raise OSError(errno.ENOSPC, f"{path}: {os.strerror(errno.ENOSPC)}")
        if at_end:
            os.fsync(fd)
    finally:
        os.close(fd)


def remove_stale_offsets(directory: Path, keys: Iterable[str]) -> None:
    """Remove the offset files of all sinks other than `keys`, ignoring errors."""
    in_use = {directory / f"{key}{OFFSET_SUFFIX}" for key in keys}
    for path in {*directory.glob(f"*{OFFSET_SUFFIX}")} - in_use:
        if load_offset(path) is not None:  # in a shared directory, the file may be another program's
            with suppress(OSError):
                path.unlink()


# The events that a sink refused.

REFUSED_SUFFIX: Final = ".refused.jsonl"
REFUSED_MAX_BYTES: Final = 8 * 1024 * 1024  # a full file is renamed to `.1`, replacing the previous one


def list_spool_files(directory: Path) -> list[Path]:
    """Return the segments, offset files and dead-letter files in a directory."""
    return [
        path
        for path in directory.glob("*")
        if _SEGMENT_NAME.fullmatch(path.name) or path.suffix == OFFSET_SUFFIX or REFUSED_SUFFIX in path.name
    ]


# A spool's directory is named after the node's address, so a new address can leave unsent events behind.


def adopt_former_spools(directory: Path, own: Address, max_bytes: int, sinks: Sequence[Sink]) -> None:
    """Move unsent events from the spools of `find_abandoned_spools` into the spool in `directory`.

    Spools that are locked by a running node are skipped. Raises LogOpenError if `directory` cannot be used. A
    crash in between loses nothing, but some events may then be sent twice, with the same id.
    """
    directory = Path(os.path.expanduser(directory))
    with translate_directory_errors("node.data_dir", str(directory.parent), _IN_USE, LogOpenError):
        abandoned = find_abandoned_spools(directory.parent, own)
    for former in abandoned:
        try:
            former_spool = Spool(former, max_bytes)
        except LogOpenError:  # in use by a running node, or unusable
            continue
        try:
            if not directory.exists():
                former.rename(directory)
            elif _copy_unsent(former_spool, directory, max_bytes, sinks):
                with suppress(OSError):  # the disk is full: the next start tries again
                    for path in former.glob(f"*{REFUSED_SUFFIX}*"):
                        _write_file(directory / path.name, path.read_bytes(), at_end=True)
                    shutil.rmtree(former)
        finally:
            former_spool.close()
            former_spool.release()


def _copy_unsent(source: Spool, directory: Path, max_bytes: int, sinks: Sequence[Sink]) -> bool:
    """Append the events of `source` that any sink still needs to the spool in `directory`.

    Returns False if a write failed, for example on a full disk.
    """
    spool = Spool(directory, max_bytes)
    error = None
    found = [load_offset(offset_path(source.directory, sink)) for sink in sinks]
    start = min(each.position if each else source.segment_starts[0] for each in found)
    try:
        at, lines = source.read(start, 10_000, _READ_BYTES)
        while lines and error is None:
            _, error = spool.put(lines, lambda: False)
            at, lines = source.read(at.after(lines), 10_000, _READ_BYTES)
    finally:
        spool.close()  # also syncs
        spool.release()
    return error is None
