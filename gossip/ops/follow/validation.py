"""The `--validate` command of `follow`, which decides whether a new version of the output file may stay.

A configuration may be valid only with several generated files, so that none of them could ever be the first.
Therefore a first version stays if the command fails without it too. Such an unproven version is validated
again until it passes, or turns out to be the only fault.
"""

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from time import monotonic, sleep

from gossip.core.backoff import next_backoff_s
from gossip.ops.follow import FollowError, undo_log
from gossip.ops.follow.exec_command import RETRY_BACKOFF_S, ExecError, run_command
from gossip.ops.follow.output_file import Permissions, read_permissions, write_file
from gossip.ops.follow.unproven import UnprovenMark, is_unproven

# While one file is tested for being at fault, it is absent, and the validation of all others fails.
_REVIEW_S = 60.0
_TRIAL_WAIT_S = 5.0  # the other follower may be frozen
_TRIAL_POLL_S = 0.05
_SHELL_WORD = re.compile(r"""[^\s'";&|<>()=]+""")
_STAYS = "stays, because the validation fails without it too"


class RejectedError(FollowError):
    """A version has not passed `--validate`. `is_unproven` tells whether the file has an unproven one now."""

    is_unproven = False


class _Result(Enum):
    PASSES = auto()
    FAILS = auto()
    UNSURE = auto()  # other followers were trying versions all the time, or this one is stopping


class Validator:
    """Writes only those versions of the file `output` that the command `words` accepts."""

    def __init__(
        self, words: Sequence[str], output: Path, is_stopping: Callable[[], bool] = lambda: False
    ) -> None:
        self._is_stopping = is_stopping
        self._words = words
        self._output = output
        self._mark = UnprovenMark(output, words)
        self._rejected: tuple[bytes, RejectedError] | None = None
        self._pause_s = 0.0
        self._retry_at = 0.0
        self._review_at = 0.0
        self._seen_neighbours: set[Path] = set()

    @property
    def is_unproven(self) -> bool:
        """Whether the file has a version that stayed although the command failed."""
        return is_unproven(self._output)

    def require_due(self, data: bytes) -> None:
        """Raise RejectedError again if `data` was rejected, and its back-off is not over.

        The same version deserves another attempt, because the fault may be in another file. But during each
        attempt, a server that happens to start would read the rejected version.
        """
        if self._rejected is not None and self._rejected[0] == data and monotonic() < self._retry_at:
            raise self._rejected[1].with_traceback(None)

    def write(self, data: bytes, previous: bytes | None, permissions: Permissions | None = None) -> None:
        """Replace the content `previous` (None: no file) with `data`. Raises RejectedError or OSError.

        `permissions` are for a new file.
        """
        neighbours = self._mark.list_neighbours()
        try:
            if data == previous:
                run_command(self._words)
            else:
                with undo_log.on_trial(self._output, data, previous, permissions):
                    run_command(self._words)
        except ExecError as problem:
            outcome = "was not created" if previous is None else "keeps its previous content"
            if previous is None and problem.has_exited and not _names_only_output(self._output, self._words):
                if self._keep_if_not_at_fault(data, permissions, when_unsure=False):
                    outcome = _STAYS
            elif previous is not None and self.is_unproven:
                outcome = self._review_unproven(previous, data, problem)
            error = RejectedError(
                f"--validate: {problem}; {self._output} {outcome}", summary=f"--validate {problem.summary}"
            )
            error.is_unproven = self.is_unproven
            self._rejected = data, error
            self._pause_s = next_backoff_s(self._pause_s, *RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise error from None
        undo_log.discard(self._output)
        self._mark.clear(neighbours)
        self._rejected = None
        self._pause_s = 0.0

    def _review_unproven(self, content: bytes, rejected: bytes, problem: ExecError) -> str:
        """Say what becomes of the file's unproven `content`, after `problem` with it or with a successor."""
        neighbours = self._mark.list_neighbours()
        # A new neighbour may have been the other fault.
        is_due = monotonic() >= self._review_at or not neighbours <= self._seen_neighbours
        # Two bad versions would block each other's repair for ever.
        successor = rejected if neighbours else content
        if problem.has_exited and (is_due or successor != content):
            result = self._test()
            if result is _Result.PASSES:
                self._mark.clear(neighbours)
            elif (result is _Result.FAILS or self._is_stopping()) and self.is_unproven:
                if not self._keep_if_not_at_fault(
                    successor, read_permissions(self._output), when_unsure=True
                ):
                    return "was removed"
                content = successor
        if not self.is_unproven:
            return "keeps its previous content"
        if content == rejected:
            return _STAYS
        return "keeps its first version, which fails too; delete it to start afresh"

    def _keep_if_not_at_fault(
        self, content: bytes, permissions: Permissions | None, *, when_unsure: bool
    ) -> bool:
        """Remove the file, and return whether `content` was put there again, because that did not help.

        A configuration that includes the file by name always fails without it. So an empty one is tried too.
        A stop ends these tests and leaves no file, because `content` might keep a server from starting.
        """
        self._seen_neighbours |= self._mark.list_neighbours()
        should_stay = when_unsure
        try:
            undo_log.restore(self._output, None)
            result = self._test()
            if result is _Result.FAILS:
                with undo_log.on_trial(self._output, b"", None):
                    result = self._test()
                undo_log.restore(self._output, None)
            if result is not _Result.UNSURE or self._is_stopping():
                should_stay = result is _Result.FAILS
        finally:  # also after Ctrl-C
            if should_stay:
                self._mark.save(content)
                write_file(self._output, content, permissions)
            else:
                self._mark.clear()
        self._review_at = monotonic() + _REVIEW_S
        return should_stay

    def _test(self) -> _Result:
        """Run the command on the files as they are. A failure during another follower's trial does not count.

        Otherwise two followers with bad first versions would each blame the other's, and both would stay.
        """
        deadline = monotonic() + _TRIAL_WAIT_S
        while monotonic() < deadline and not self._is_stopping():
            if undo_log.is_other_on_trial(self._output):
                sleep(_TRIAL_POLL_S)
                continue
            with undo_log.watch_other_trials(self._output) as is_disturbed, suppress(ExecError):
                run_command(self._words)
                return _Result.PASSES
            if not is_disturbed.is_set():
                return _Result.FAILS
        return _Result.UNSURE


def _names_only_output(output: Path, words: Sequence[str]) -> bool:
    """Return whether the command names `output`, and no other file that may be waiting for its first version.

    A command such as `jq . FILE` may fail without the file and with an empty one, and that excuses nothing.
    """
    own = os.path.realpath(output)
    paths = {
        os.path.realpath(name)
        for word in words
        for name in ([word] if os.path.realpath(word) == own else _SHELL_WORD.findall(word))
        if name.endswith(output.suffix or output.name) or _is_in_directory(name)
    }
    return own in paths and not any(_needs_first_version(Path(path)) for path in paths - {own})


def _is_in_directory(name: str) -> bool:
    """Return whether `name` begins with a real directory, unlike a URL or a pattern such as `/server/`."""
    directory = os.path.dirname(name.rstrip("/"))
    return bool(directory.strip("/")) and os.path.isdir(directory)


def _needs_first_version(path: Path) -> bool:
    return is_unproven(path) if os.path.isfile(path) else not os.path.exists(path)
