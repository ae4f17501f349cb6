"""The `--exec` command of `follow`, which must succeed once for every version of the output file.

A failed command is retried with exponential back-off. So that a restart of `follow` does not lose the retry,
the `PendingMarker` records it from before each write until the command has succeeded.
"""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic, sleep

from gossip.common.util.disk import limit_disk_waits
from gossip.common.util.stuck_run import KILL_WAIT_S, STUCK_REASON, StuckRun, find_last_run
from gossip.common.util.termination import LONG_GRACE_S, terminate_group
from gossip.core.backoff import next_backoff_s
from gossip.core.text import printable
from gossip.ops.follow import FollowError
from gossip.ops.follow.marker import PendingMarker, Stage

_COMMAND_TIMEOUT_S = 60.0
RETRY_BACKOFF_S = 1.0, 30.0  # the first and the longest pause


class ExecError(FollowError):
    """A command failed. The `summary` is its outcome, such as "exited with status 1".

    `has_exited` is False if the command could not start, or was killed.
    """

    def __init__(self, command: Sequence[str], outcome: str, *, has_exited: bool = False) -> None:
        self.has_exited = has_exited
        super().__init__(f"{printable(shlex.join(command), 200)} {outcome}", summary=outcome)


class FollowCommand:
    """Runs `words`, and tracks in `marker` whether a run is still owed. No words: no command.

    Where no marker can be created, a first run is owed, except with `is_once`: cron would run the command
    every time.
    """

    def __init__(self, words: Sequence[str], marker: PendingMarker, *, is_once: bool) -> None:
        self._words = words
        self._marker = marker
        self._pause_s = 0.0
        self._retry_at: float | None = None
        if not (words or is_once):
            marker.set_command_owed(False)  # left by a run with `--exec`
        if not (is_once or marker.is_writable):
            self.mark_pending()

    @property
    def is_left_over(self) -> bool:
        """Whether a run is owed but not scheduled, as after a restart of `follow` or a failed write."""
        is_owed = self._marker.is_command_owed or self._marker.is_unapplied
        return bool(self._words) and is_owed and self._retry_at is None

    @property
    def retry_in_s(self) -> float | None:
        """The seconds until a failed command should run again; 0 if it is due, None if none has failed."""
        return None if self._retry_at is None else max(0.0, self._retry_at - monotonic())

    def mark_pending(self) -> None:
        """Record that a run is owed. Call this before writing the output."""
        if self._words:
            self._marker.set_command_owed(True)

    def cancel_retry(self) -> None:
        """Leave a failed command owed, but not scheduled, because the output must not be applied now."""
        self._retry_at = None

    def run(self) -> None:
        """Run the command now. If it fails, schedule the retry and raise ExecError."""
        if not self._words:
            return
        try:
            run_command(self._words)
        except ExecError as problem:
            self._marker.set_problem(Stage.EXEC, f"--exec {problem.summary}")
            self._pause_s = next_backoff_s(self._pause_s, *RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise
        self._pause_s = 0.0
        self._retry_at = None
        self._marker.set_problem(Stage.EXEC, "")
        self._marker.set_command_owed(False)


@limit_disk_waits()  # `StuckRun` examines the program's file
def run_command(command: Sequence[str], timeout_s: float = _COMMAND_TIMEOUT_S) -> None:
    """Run a command without a shell. Raises ExecError if it fails, or if it times out and is killed."""
    last_run = find_last_run(*command)
    if last_run.blocks_next_run:
        raise ExecError(command, f"was not started: {STUCK_REASON}")
    try:
        # Its output goes to stderr, to keep stdout clean. A separate session shields it from Ctrl-C.
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
    except OSError as error:
        raise ExecError(command, f"could not be started ({error.strerror})") from None
    try:
        status = process.wait(timeout_s)
        last_run.clear()
    except subprocess.TimeoutExpired:
        raise ExecError(command, f"was killed after {timeout_s:g} s") from None
    finally:
        if process.poll() is None:
            _end_process(process, command[0], last_run)
    if status:
        raise ExecError(command, f"exited with status {status}", has_exited=True)


def _end_process(process: subprocess.Popen[bytes], program: str, last_run: StuckRun) -> None:
    """End a command and its children: with SIGTERM, and after a grace period with SIGKILL."""

    def has_ended() -> bool:
        return process.poll() is not None

    try:
        terminate_group(process.pid, has_ended, sleep, LONG_GRACE_S)
    finally:
        last_run.kill(program, process.pid, has_ended)
    with suppress(subprocess.TimeoutExpired):
        process.wait(KILL_WAIT_S)
