"""The `--validate` command of `follow`, which decides whether a new version of the output file may stay.

A command such as `nginx -t` reads the file at its real path, so the new version is written first, and rolled
back unless the command succeeds. In case `follow` is killed in between, the undo log `.NAME.undo` lies beside
the output. Its first line has the new version's digest and whether the file existed; the previous content
follows in base64. As in the marker, each line is a comment, because Apache may include the whole directory.
The next `follow` rolls back only if the digest matches, so it keeps a repair that was made by hand.

A configuration may be valid only with several generated files, so that none of them could ever be the first.
Therefore a first version stays if the command fails without it too. The undo log then consists of the line
`unproven DIGEST`. Such a version is validated again until it passes, or turns out to be the only fault.
"""

from __future__ import annotations

import os
from base64 import decodebytes, encodebytes
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from hashlib import sha256
from pathlib import Path
from time import monotonic
from typing import NamedTuple

from gossip.core.backoff import next_backoff_s
from gossip.ops.follow import FollowError
from gossip.ops.follow.exec_command import RETRY_BACKOFF_S, ExecError, run_command
from gossip.ops.follow.marker import open_directly
from gossip.ops.follow.output_file import sync_directory, write_file, write_private_file

_EXISTED = b"existed"
_ABSENT = b"absent"
_UNPROVEN = b"unproven"
# While one file is tested for being at fault, it is absent, and the validation of all others fails.
_REVIEW_S = 60.0
_STAYS = "stays, because the validation fails without it too"


class RejectedError(FollowError):
    """A version has not passed `--validate`. `is_unproven` tells whether the file has an unproven one now."""

    is_unproven = False


class _Result(Enum):
    PASSES = auto()
    FAILS = auto()
    UNSURE = auto()


class _UndoLog(NamedTuple):
    digest: bytes
    state: bytes
    previous: bytes


class Validator:
    """Writes only those versions of the file `output` that the command `words` accepts."""

    def __init__(self, words: Sequence[str], output: Path) -> None:
        self._words = words
        self._output = output
        self._rejected: tuple[bytes, RejectedError] | None = None
        self._pause_s = 0.0
        self._retry_at = 0.0
        self._review_at = 0.0

    @property
    def is_unproven(self) -> bool:
        """Whether the file has a version that stayed although the command failed. Raises OSError."""
        return _is_unproven(self._output)

    def require_due(self, data: bytes) -> None:
        """Raise RejectedError again if `data` was rejected, and its back-off is not over.

        The same version deserves another attempt, because the fault may be in another file. But during each
        attempt, a server that happens to start would read the rejected version.
        """
        if self._rejected is not None and self._rejected[0] == data and monotonic() < self._retry_at:
            raise self._rejected[1].with_traceback(None)

    def write(self, data: bytes, previous: bytes | None) -> None:
        """Replace the content `previous` (None: no file) with `data`. Raises RejectedError or OSError."""
        was_unproven = self.is_unproven
        try:
            if data == previous:
                run_command(self._words)
            else:
                with _on_trial(self._output, data, previous):
                    run_command(self._words)
        except ExecError as problem:
            outcome = "was not created" if previous is None else "keeps its previous content"
            if previous is None and problem.has_exited:
                outcome = _STAYS if self._keep_if_not_at_fault(data, when_unsure=False) else outcome
            elif previous is not None and was_unproven:
                outcome = self._review_unproven(previous, problem, has_failed=data == previous)
            error = RejectedError(
                f"--validate: {problem}; {self._output} {outcome}", summary=f"--validate {problem.summary}"
            )
            error.is_unproven = self.is_unproven
            self._rejected = data, error
            self._pause_s = next_backoff_s(self._pause_s, *RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise error from None
        _remove_undo_log(self._output)
        self._rejected = None
        self._pause_s = 0.0

    def _review_unproven(self, content: bytes, problem: ExecError, *, has_failed: bool) -> str:
        """Say what becomes of the file's unproven `content`, after `problem` with it or with a successor."""
        _mark_unproven(self._output, content)
        if problem.has_exited and monotonic() >= self._review_at:
            if not has_failed and self._passes():
                _remove_undo_log(self._output)
                return "keeps its previous content"
            if not self._keep_if_not_at_fault(content, when_unsure=True):
                return "was removed"
        return _STAYS if has_failed else "keeps its first version, which fails too; delete it to start afresh"

    def _keep_if_not_at_fault(self, content: bytes, *, when_unsure: bool) -> bool:
        """Remove the file, and return whether `content` was put there again, because that did not help.

        A command that names the file, such as `ssh -G -F FILE`, always fails without it. So an empty one is
        tried too.
        """
        _restore(self._output, None)
        result = self._test_others()
        if result is _Result.FAILS:
            with _on_trial(self._output, b"", None):
                result = self._test_others()
            _restore(self._output, None)
        self._review_at = monotonic() + _REVIEW_S
        is_kept = when_unsure if result is _Result.UNSURE else result is _Result.FAILS
        if is_kept:
            _mark_unproven(self._output, content)
            write_file(self._output, content)
        return is_kept

    def _test_others(self) -> _Result:
        """Run the command, to learn whether the other files of the configuration pass.

        A failure counts only if the directory was at rest. Otherwise two followers with bad first versions
        would each blame the other's, and both would stay.
        """
        changed_at = self._output.parent.stat().st_mtime_ns
        if _is_neighbour_on_trial(self._output):
            return _Result.UNSURE
        if self._passes():
            return _Result.PASSES
        if _is_neighbour_on_trial(self._output) or self._output.parent.stat().st_mtime_ns != changed_at:
            return _Result.UNSURE
        return _Result.FAILS

    def _passes(self) -> bool:
        with suppress(ExecError):
            run_command(self._words)
            return True
        return False


@contextmanager
def _on_trial(output: Path, data: bytes, previous: bytes | None) -> Iterator[None]:
    """Write `data`, and roll it back if the block raises. Otherwise the caller must remove the undo log."""
    state = _ABSENT if previous is None else _EXISTED
    _write_undo_log(output, _UndoLog(_digest(data), state, previous or b""))
    try:
        write_file(output, data)
        yield
    except BaseException:  # including Ctrl-C
        _restore(output, previous)
        raise


def _is_neighbour_on_trial(output: Path) -> bool:
    """Return whether another file in the directory has a version whose validation has not ended."""
    for path in output.parent.glob(".?*.undo"):
        neighbour = path.parent / path.stem[1:]
        with suppress(OSError):  # the validation has just ended
            undo = _read_undo_log(neighbour)
            if neighbour != output and undo is not None and _has_digest(neighbour, undo.digest):
                return True
    return False


def roll_back_unvalidated(output: Path) -> bool:
    """Undo a write whose validation or rollback did not finish. Return whether it did. Raises OSError."""
    undo = _read_undo_log(output)
    if undo is None or _is_unproven(output):
        return False
    if not _has_digest(output, undo.digest):
        _remove_undo_log(output)
        return False
    _restore(output, undo.previous if undo.state == _EXISTED else None)
    return True


def _read_undo_log(output: Path) -> _UndoLog | None:
    path = _locate_undo_log(output)
    if not os.path.isfile(path) or path.lstat().st_uid != os.geteuid():
        return None
    with open(path, "rb", opener=open_directly) as file:
        digest, _, state = file.readline().strip(b"# \n").partition(b" ")
        return _UndoLog(digest, state, decodebytes(file.read()) if state == _EXISTED else b"")


def _write_undo_log(output: Path, undo: _UndoLog) -> None:
    lines = (b"%s %s\n%s" % (undo.digest, undo.state, encodebytes(undo.previous))).splitlines(keepends=True)
    with suppress(OSError):  # a file that is overwritten in place may be in a read-only directory
        write_private_file(_locate_undo_log(output), b"".join(b"# " + line for line in lines))


def _mark_unproven(output: Path, content: bytes) -> None:
    """The word takes the place of the digest, so that version 0.14.0 sees a mismatch, and keeps the file."""
    _write_undo_log(output, _UndoLog(_UNPROVEN, _digest(content), b""))


def _is_unproven(output: Path) -> bool:
    undo = _read_undo_log(output)
    return undo is not None and undo.digest == _UNPROVEN and _has_digest(output, undo.state)


def _has_digest(output: Path, digest: bytes) -> bool:
    return output.exists() and _digest(output.read_bytes()) == digest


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
