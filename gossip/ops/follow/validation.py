"""The `--validate` command of `follow`, which decides whether a new version of the output file may stay.

A command such as `nginx -t` reads the file at its real path, so the new version is written first, and rolled
back unless the command succeeds. In case `follow` is killed in between, the undo log `.NAME.undo` lies beside
the output. Its first line has the new version's digest and whether the file existed; the previous content
follows in base64. As in the marker, each line is a comment, because Apache may include the whole directory.
The next `follow` rolls back only if the digest matches, so it keeps a repair that was made by hand.
"""

from __future__ import annotations

import os
from base64 import decodebytes, encodebytes
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from time import monotonic

from gossip.core.backoff import next_backoff_s
from gossip.ops.follow import FollowError
from gossip.ops.follow.exec_command import RETRY_BACKOFF_S, ExecError, run_command
from gossip.ops.follow.marker import open_directly
from gossip.ops.follow.output_file import sync_directory, write_file, write_private_file

_EXISTED = b"existed"
_ABSENT = b"absent"


class RejectedError(FollowError):
    """The `--validate` command failed, and the file is as it was before."""


class Validator:
    """Writes only those versions of the file `output` that the command `words` accepts."""

    def __init__(self, words: Sequence[str], output: Path) -> None:
        self._words = words
        self._output = output
        self._rejected: tuple[bytes, RejectedError] | None = None
        self._pause_s = 0.0
        self._retry_at = 0.0

    def require_due(self, data: bytes) -> None:
        """Raise RejectedError again if `data` was rejected, and its back-off is not over.

        The same version deserves another attempt, because the fault may be in another file. But during each
        attempt, a server that happens to start would read the rejected version.
        """
        if self._rejected is not None and self._rejected[0] == data and monotonic() < self._retry_at:
            raise self._rejected[1].with_traceback(None)

    def write(self, data: bytes, previous: bytes | None) -> None:
        """Replace the content `previous` (None: no file) with `data`. Raises RejectedError or OSError."""
        try:
            if data == previous:
                run_command(self._words)
            else:
                self._try_version(data, previous)
        except ExecError as problem:
            outcome = "was not created" if previous is None else "keeps its previous content"
            error = RejectedError(
                f"--validate: {problem}; {self._output} {outcome}", summary=f"--validate {problem.summary}"
            )
            self._rejected = data, error
            self._pause_s = next_backoff_s(self._pause_s, *RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise error from None
        self._rejected = None
        self._pause_s = 0.0

    def _try_version(self, data: bytes, previous: bytes | None) -> None:
        header = b"%s %s\n" % (_digest(data), _ABSENT if previous is None else _EXISTED)
        lines = (header + encodebytes(previous or b"")).splitlines(keepends=True)
        with suppress(OSError):  # a file that is overwritten in place may be in a read-only directory
            write_private_file(_locate_undo_log(self._output), b"".join(b"# " + line for line in lines))
        try:
            write_file(self._output, data)
            run_command(self._words)
        except BaseException:  # including Ctrl-C
            _restore(self._output, previous)
            raise
        _remove_undo_log(self._output)


def roll_back_unvalidated(output: Path) -> bool:
    """Undo a write whose validation or rollback did not finish. Return whether it did. Raises OSError."""
    undo_log = _locate_undo_log(output)
    if not os.path.isfile(undo_log) or undo_log.lstat().st_uid != os.geteuid():
        return False
    with open(undo_log, "rb", opener=open_directly) as file:
        digest, _, state = file.readline().strip(b"# \n").partition(b" ")
        previous = decodebytes(file.read()) if state == _EXISTED else None
    if not output.exists() or _digest(output.read_bytes()) != digest:
        _remove_undo_log(output)
        return False
    _restore(output, previous)
    return True


def _restore(output: Path, previous: bytes | None) -> None:
    if previous is None:
        output.unlink(missing_ok=True)
    elif not output.exists() or output.read_bytes() != previous:
        write_file(output, previous)
    sync_directory(output.parent)  # or a power failure could bring the rejected version back
    _remove_undo_log(output)


def _locate_undo_log(output: Path) -> Path:
    return output.with_name(f".{output.name}.undo")


def _remove_undo_log(output: Path) -> None:
    with suppress(OSError):
        _locate_undo_log(output).unlink()


def _digest(data: bytes) -> bytes:
    return sha256(data).hexdigest().encode()
