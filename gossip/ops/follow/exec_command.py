"""The `--exec` command of `follow`, which must succeed once for every version of the output file.

A failed command is retried with exponential back-off. So that a restart of `follow` does not lose the retry,
an empty marker file exists beside the output from before each write until the command has succeeded.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic

from gossip.core.backoff import next_backoff_s
from gossip.core.text import printable
from gossip.ops.follow import FollowError

_COMMAND_TIMEOUT_S = 60.0
_RETRY_BACKOFF_S = 1.0, 30.0  # the first and the longest pause


class ExecError(FollowError):
    """The file was written, but the `--exec` command failed."""


class FollowCommand:
    """Runs `words` for the file `output`, and tracks whether a run is still owed. No words: no command.

    is_left_over: whether an earlier `follow` may have written the file without a successful command. Where no
        marker can be created, that is assumed, except with `is_once`: cron would run the command every time.
    """

    def __init__(self, words: Sequence[str], output: Path | None, *, is_once: bool) -> None:
        self._words = words
        self._marker = output.with_name(f".{output.name}.pending") if words and output else None
        self._pause_s = 0.0
        self._retry_at: float | None = None
        self.is_left_over = self._marker is not None and (
            os.path.exists(self._marker) or not (is_once or os.access(self._marker.parent, os.W_OK))
        )

    @property
    def retry_in_s(self) -> float | None:
        """The seconds until a failed command should run again; 0 if it is due, None if none has failed."""
        return None if self._retry_at is None else max(0.0, self._retry_at - monotonic())

    def mark_pending(self) -> None:
        """Create the marker if possible. Call this before writing the output."""
        if self._marker is not None:
            with suppress(OSError):
                self._marker.touch(exist_ok=False)  # never follows a symlink

    def run(self) -> None:
        """Run the command now. If it fails, schedule the retry and raise ExecError."""
        if self._marker is None:
            return
        self.is_left_over = False
        try:
            run_command(self._words)
        except ExecError:
            self._pause_s = next_backoff_s(self._pause_s, *_RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise
        self._pause_s = 0.0
        self._retry_at = None
        with suppress(OSError):
            self._marker.unlink()


def run_command(command: Sequence[str], timeout_s: float = _COMMAND_TIMEOUT_S) -> None:
    """Run a command without a shell. Raises ExecError if it fails, or if it times out and is killed."""
    command_line = printable(shlex.join(command), 200)
    try:
        # Its output goes to stderr, to keep stdout clean. A separate session shields it from Ctrl-C.
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
    except OSError as error:
        raise ExecError(f"{command_line} could not be started ({error.strerror})") from None
    try:
        status = process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        raise ExecError(f"{command_line} was killed after {timeout_s:g} s") from None
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    if status:
        raise ExecError(f"{command_line} exited with status {status}")
