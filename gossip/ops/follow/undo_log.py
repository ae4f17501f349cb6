"""The file `.NAME.undo` beside the output of `follow`, which exists while a version is on trial.

A command such as `nginx -t` reads the file at its real path, so a new version is written first, and rolled
back unless the command succeeds. The undo log is for a `follow` that is killed during this trial. Its first
line has the new version's digest and whether the file existed; the previous content follows in base64. As in
the marker, each line is a comment, because Apache may include the whole directory. The next `follow` rolls
back only if the digest matches, so it keeps a repair that was made by hand.

A server that starts before that next `follow`, as after a power failure, reads the version that was on trial.
"""

import os
from base64 import decodebytes, encodebytes
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple

from gossip.common.util.atomic_file import sync_directory
from gossip.common.util.paths import read_file_mode
from gossip.ops.follow.marker import open_directly
from gossip.ops.follow.output_file import Permissions, list_outputs_with, write_file, write_private_file

_EXISTED = b"existed"
_ABSENT = b"absent"
_WATCH_POLL_S = 0.005  # a trial starts a process, so it usually lasts longer


class _UndoLog(NamedTuple):
    digest: bytes
    state: bytes
    previous: bytes


@contextmanager
def on_trial(
    output: Path, data: bytes, previous: bytes | None, permissions: Permissions | None = None
) -> Iterator[None]:
    """Write `data`, and roll it back if the block raises. Otherwise call `discard` or `restore`."""
    state = _ABSENT if previous is None else _EXISTED
    _write(output, _UndoLog(_digest(data), state, previous or b""))
    try:
        write_file(output, data, permissions)
        yield
    except BaseException:  # including Ctrl-C
        restore(output, previous)
        raise


def discard(output: Path) -> None:
    """End a trial by deleting its undo log, so that the file stays as it is."""
    with suppress(OSError):
        _locate(output).unlink()


def restore(output: Path, previous: bytes | None) -> None:
    """End a trial by putting `previous` back (None: no file)."""
    if previous is None:
        output.unlink(missing_ok=True)
    elif not output.exists() or output.read_bytes() != previous:
        write_file(output, previous)
    with suppress(OSError):  # not every file system can
        sync_directory(output.parent)  # or a power failure could bring the rejected version back
    discard(output)


def roll_back_unvalidated(output: Path) -> bool:
    """Undo a write whose validation or rollback did not finish. Return whether it did. Raises OSError."""
    undo = _read(output)
    if undo is None:
        return False
    if not read_file_mode(output) or _digest(output.read_bytes()) != undo.digest:
        discard(output)
        return False
    restore(output, undo.previous if undo.state == _EXISTED else None)
    return True


def is_other_on_trial(output: Path) -> bool:
    """Return whether another file in the directory has a version on trial that is not empty."""
    for other in list_outputs_with(output.parent, "undo") - {output}:
        with suppress(OSError, ValueError):  # the log has just gone, or is damaged
            if (undo := _read(other)) and undo.digest != _digest(b""):
                return True
    return False


@contextmanager
def watch_other_trials(output: Path) -> Iterator[Event]:
    """Yield an event that is set after the block if another follower's trial was seen during it."""
    is_seen, has_ended = Event(), Event()

    def watch() -> None:
        while not is_other_on_trial(output):
            if has_ended.wait(_WATCH_POLL_S):
                return
        is_seen.set()

    thread = Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield is_seen
    finally:
        has_ended.set()
        thread.join()
    if is_other_on_trial(output):
        is_seen.set()


def _read(output: Path) -> _UndoLog | None:
    path = _locate(output)
    if not os.path.isfile(path) or path.lstat().st_uid != os.geteuid():
        return None
    with open(path, "rb", opener=open_directly) as file:
        digest, _, state = file.readline().strip(b"# \n").partition(b" ")
        return _UndoLog(digest, state, decodebytes(file.read()) if state == _EXISTED else b"")


def _write(output: Path, undo: _UndoLog) -> None:
    lines = (b"%s %s\n%s" % (undo.digest, undo.state, encodebytes(undo.previous))).splitlines(keepends=True)
    with suppress(OSError):  # a file that is overwritten in place may be in a read-only directory
        write_private_file(_locate(output), b"".join(b"# " + line for line in lines))


def _locate(output: Path) -> Path:
    return output.with_name(f".{output.name}.undo")


def _digest(data: bytes) -> bytes:
    return sha256(data).hexdigest().encode()
