"""Persist a node's snapshot: `SnapshotStore` owns the file, and `SnapshotWriter` saves in the background.

The file has two lines: a header with the SHA-256 of the second line, and the snapshot as JSON. Its mode is
0600, because it contains the node's private key. A save writes a temporary file, syncs it and renames it, so
a crash at any moment leaves a loadable file. A damaged file is renamed, never overwritten.
"""

import hashlib
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

import gevent
import msgspec
from gevent import Greenlet
from gevent.event import Event as Flag
from gevent.threadpool import ThreadPool

from gossip.common.config.data_dir import FileLock, quarantine_file, translate_directory_errors
from gossip.common.util.atomic_file import replace_atomically, sync_directory
from gossip.common.util.disk import DiskHungError
from gossip.common.util.exhaustion import run_in_thread
from gossip.core.snapshot import Snapshot
from gossip.core.text import describe_error, format_size
from gossip.core.wire.address import Address
from gossip.server.log import daemon_events
from gossip.server.log.cause_log import CauseLog
from gossip.server.log.hang_watch import HangWatch
from gossip.server.log.logger import NodeLog
from gossip.server.snapshot_file import (
    CHUNK_BYTES,
    FORMAT,
    SAVE_WAIT_S,
    VERSION,
    NewerSnapshotError,
    SnapshotHeader,
    SnapshotStoreError,
    describe_newer_snapshot,
)

# With full tags, a member takes about 1.9 kB, and 0.65 kB more for each hook. So this is enough for the
# highest `gossip.max_members`, 100,000, with 25 hooks.
_FILE_MAX_BYTES = 1792 << 20
_SAVE_DELAY_S = 1.0
_RETRY_S = 5.0  # after a failed save


class DamagedSnapshotError(Exception):
    """The file was not a usable snapshot, and has been renamed to `moved_to`."""

    def __init__(self, reason: str, moved_to: Path) -> None:
        super().__init__(reason)
        self.moved_to = moved_to


class SnapshotStore:
    """The snapshot file of the node at one address, locked against other processes until `close`."""

    def __init__(self, directory: str, address: Address) -> None:
        """Create the directory if it is missing, and take the lock. Raise SnapshotStoreError on failure."""
        self.address = address
        in_use = f"in use by another process for {address}; stop it, or choose another directory or address"
        with translate_directory_errors("node.data_dir", directory, in_use, SnapshotStoreError):
            self.directory = Path(directory).expanduser()
            self.path = self.directory / f"{address.file_name}.json"
            self._lock = FileLock(self.path.with_suffix(".lock"))
            with suppress(OSError):  # the file is missing, or belongs to another user
                self.path.chmod(0o600)  # restoring a backup may have loosened the mode

    def load(self) -> Snapshot | None:
        """Return the snapshot, or None if there is no file. The snapshot may carry the node's former address.

        Rename a damaged file and raise DamagedSnapshotError. Raise SnapshotStoreError if the file cannot be
        read or renamed, or has a newer format.
        """
        if problem := describe_newer_snapshot(self.path):
            raise NewerSnapshotError(problem)
        try:
            with self.path.open("rb") as file:
                return _decode_body(_read_verified_body(file))
        except FileNotFoundError:
            return None
        except OSError as error:
            raise SnapshotStoreError(f"{self.path}: cannot be read ({error.strerror})") from None
        except (ValueError, msgspec.MsgspecError) as error:
            reason = str(error)
        try:
            moved_to = quarantine_file(self.path)
        except OSError as error:
            raise SnapshotStoreError(
                f"{self.path}: damaged, and cannot be quarantined ({error.strerror})"
            ) from None
        raise DamagedSnapshotError(reason, moved_to)

    def adopt(self, other: SnapshotStore) -> None:
        """Atomically rename the file of `other` to this store's path. Raise SnapshotStoreError."""
        try:
            os.replace(other.path, self.path)
        except OSError as error:
            raise SnapshotStoreError(f"{other.path}: cannot be renamed ({error.strerror})") from None
        with suppress(OSError):  # not synced: if a power cut undoes the rename, the next start repeats it
            other.path.with_suffix(".lock").unlink()
        with suppress(OSError):  # the log's record of lost events moves with the node
            os.replace(other.path.with_suffix(".dropped"), self.path.with_suffix(".dropped"))

    def save(self, snapshot: Snapshot, on_progress: Callable[[], None] = lambda: None) -> None:
        """Write the snapshot atomically and durably, or raise OSError. This blocks; use a thread.

        A directory that was deleted is created and locked again.
        """
        self._lock.renew()
        body = msgspec.json.encode(snapshot)
        header = msgspec.json.encode(SnapshotHeader(FORMAT, VERSION, hashlib.sha256(body).hexdigest()))
        temporary = self.path.with_suffix(".tmp")
        temporary.unlink(missing_ok=True)  # another user may hold open a file that a crash left behind
        with replace_atomically(self.path, temporary, 0o600) as file:
            for part in (header, b"\n", body, b"\n"):  # joining them would copy megabytes
                file.write(part)
                on_progress()
        on_progress()
        sync_directory(self.directory)

    def close(self) -> None:
        """Release the lock; a second call does nothing."""
        self._lock.release()


def _read_verified_body(file: BinaryIO) -> bytes:
    """Return a file's JSON body if its size, version and digest are right. Raise ValueError or MsgspecError.

    The digest is computed in chunks first, so a damaged file takes no memory, however large it is.
    """
    if os.fstat(file.fileno()).st_size > _FILE_MAX_BYTES:
        raise ValueError(f"it is larger than {format_size(_FILE_MAX_BYTES)}, which is the limit")
    head = file.readline(CHUNK_BYTES)
    header = msgspec.json.decode(head, type=SnapshotHeader)
    if header.format != FORMAT or header.version != VERSION:
        raise ValueError(f"it is {header.format!a} version {header.version}, not {FORMAT!a} {VERSION}")
    digest = hashlib.sha256()
    last = b""
    while chunk := file.read(CHUNK_BYTES):
        digest.update(last)
        last = chunk
    digest.update(last.removesuffix(b"\n"))
    if digest.hexdigest() != header.sha256:
        raise ValueError("its digest does not match")
    file.seek(len(head))
    return file.read()


def _decode_body(body: bytes) -> Snapshot:
    """Decode a snapshot and verify its addresses. Raise ValueError or MsgspecError."""
    snapshot = msgspec.json.decode(body, type=Snapshot)
    addresses = [member.entry.address for member in snapshot.members]
    addresses += [record.address for record in snapshot.tombstones]
    for address in [*addresses, *(entry.member for entry in snapshot.history)]:
        Address.parse(str(address))
    return snapshot


class SnapshotWriter:
    """Save the result of `take_snapshot` a second after a change (debounced), and once more at shutdown.

    A thread does the writing, so a slow disk delays nothing else. A failed save is retried, and only the
    changes of the cause are logged. `last_error` says why the latest save failed or that it hangs, or is "".
    """

    def __init__(self, store: SnapshotStore, take_snapshot: Callable[[], Snapshot], log: NodeLog) -> None:
        self._store = store
        self._take_snapshot = take_snapshot
        self._log = log
        self._is_due = False
        self._is_closing = False
        self._skip_delay = Flag()  # ends the delay before a save
        self._next_saved = Flag()  # set when the next save has finished
        self._saver: Greenlet | None = None
        self._pool = ThreadPool(1)  # in the hub's pool, stuck name lookups would look like a hung disk
        self.is_overdue = False  # `last_error` is about a save that has not ended
        self.last_error = ""
        self.has_saved = False
        self._failures = CauseLog[daemon_events.SnapshotFailed](log.emit)

    def schedule_save(self) -> None:
        """Request a save soon. Never blocks, and does nothing after `close`."""
        if self._is_closing:
            return
        self._is_due = True
        # Run one save at a time, or a hanging disk would use up all threads.
        if self._saver is None or self._saver.ready():
            self._saver = gevent.spawn(self._save_while_due)

    def begin_save(self) -> None:
        """Like `schedule_save`, but without the delay."""
        self.schedule_save()
        self._skip_delay.set()

    def save(self, within_s: float = SAVE_WAIT_S) -> str:
        """Save now, and wait up to `within_s`. Return why the state is not saved by then, or ""."""
        if self._is_closing:
            return self.last_error or "the node is stopping"
        if self._save_and_wait(within_s):
            return self.last_error
        return self.last_error or f"{self._store.path}: still waiting for the disk after {within_s:g} s"

    def try_save(self, within_s: float) -> str:
        """Like `save`, but return only an error that the disk has reported, however long a save takes."""
        self._save_and_wait(within_s)
        return "" if self.is_overdue else self.last_error

    def _save_and_wait(self, within_s: float) -> bool:
        """Return whether a save that began after this call has ended in time."""
        if self._is_closing:
            return False
        self.begin_save()
        return bool(self._next_saved.wait(within_s))

    def close(self, within_s: float) -> None:
        """Save one last time and release the lock. After `within_s`, log a failure and keep the lock."""
        if self._is_closing:
            return
        self.schedule_save()  # runs after any save that is still in progress
        self._is_closing = True
        self._skip_delay.set()
        assert self._saver is not None
        self._saver.join(within_s)
        if self._saver.ready():
            self._pool.kill()
            self._store.close()
        else:  # Keep the lock until the process ends, because the write may still happen.
            self._saver.kill(block=False)
            self._record_result(OSError(f"timed out after {within_s:.1f} s"))
            self.is_overdue = True

    def abandon(self) -> None:
        """Release the lock without a final save."""
        self._is_closing = True
        if self._saver is not None:
            self._saver.kill(block=False)
        self._store.close()

    def _save_while_due(self) -> None:
        """Wait, save, and repeat for as long as there are unsaved changes or the save fails."""
        while self._is_due:
            self._skip_delay.wait(_RETRY_S if self.last_error else _SAVE_DELAY_S)
            self._skip_delay.clear()
            is_last = self._is_closing
            saved = self._next_saved
            self._next_saved = Flag()
            self._is_due = False  # a change from here on needs another save
            problem = None
            try:
                with HangWatch(self._record_result) as watch:
                    run_in_thread(self._pool, self._store.save, self._take_snapshot(), watch.note_progress)
            except OSError as error:
                problem = error
            self._record_result(problem)
            saved.set()
            if is_last:
                return
            self._is_due = self._is_due or bool(self.last_error)

    def _record_result(self, error: OSError | None) -> None:
        """Update `last_error`, and log when saving fails for a new reason or recovers."""
        path = str(self._store.path)
        previous_error = self.last_error
        self.is_overdue = isinstance(error, DiskHungError)
        self.last_error = "" if error is None else f"{path}: {describe_error(error)}"
        self.has_saved = self.has_saved or error is None
        if error is not None:
            self._failures.report(daemon_events.SnapshotFailed(path, describe_error(error)))
        elif previous_error:
            self._failures.clear()
            self._log.emit(daemon_events.SnapshotRecovered(path))
