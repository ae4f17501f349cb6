"""The `--exec` command of `follow`, which must succeed once for every version of the output file.

A failed command is retried with exponential back-off. So that a restart of `follow` does not lose the retry,
the `PendingMarker` records it from before each write until the command has succeeded.

A command may restart an application, which takes minutes. If a time limit ended it half-way, so would it end
every retry, and the application would never be up. The limit is therefore only for a command that hangs, and
doubles whenever it strikes. Long before that, the marker says that the command is still running.
"""

import shlex
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from time import monotonic, sleep

from gossip.common.util.disk import limit_disk_waits
from gossip.common.util.stuck_run import KILL_WAIT_S, STUCK_REASON, StuckRun, find_last_run
from gossip.common.util.termination import LONG_GRACE_S, terminate_group
from gossip.core.backoff import next_backoff_s
from gossip.core.text import printable
from gossip.ops.follow import FollowError
from gossip.ops.follow.marker import PendingMarker, Stage

_COMMAND_TIMEOUT_S = 900.0
_SLOW_S = 60.0
_WAKE_S = 5.0
RETRY_BACKOFF_S = 1.0, 30.0  # the first and the longest pause


class ExecError(FollowError):
    """A command failed. The `summary` is its outcome, such as "exited with status 1".

    `has_exited` is False if the command could not start, or was killed.
    """

    def __init__(self, command: Sequence[str], outcome: str, *, has_exited: bool = False) -> None:
        self.has_exited = has_exited
        super().__init__(f"{printable(shlex.join(command), 200)} {outcome}", summary=outcome)


class ExecTimeoutError(ExecError):
    """A command was killed at its time limit."""


class FollowCommand:
    """Runs `words`, and tracks in `marker` whether a run is still owed. No words: no command.

    Where no marker can be created, a first run is owed, except with `is_once`: cron would run the command
    every time.
    """

    def __init__(self, words: Sequence[str], marker: PendingMarker, *, is_once: bool) -> None:
        self._words = words
        self._marker = marker
        self._timeout_s = _COMMAND_TIMEOUT_S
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

    def run(self, while_waiting: Callable[[], None]) -> None:
        """Run the command now. If it fails, schedule the retry and raise ExecError.

        `while_waiting` is called every few seconds until the command ends.
        """

        def on_wait(waited_s: float) -> None:
            if waited_s >= _SLOW_S:
                self._marker.set_problem(Stage.EXEC, f"--exec is still running after {_SLOW_S:g} s")
            while_waiting()

        if not self._words:
            return
        try:
            run_command(self._words, self._timeout_s, on_wait)
        except ExecError as problem:
            if isinstance(problem, ExecTimeoutError):
                self._timeout_s *= 2
            self._marker.set_problem(Stage.EXEC, f"--exec {problem.summary}")
            self._pause_s = next_backoff_s(self._pause_s, *RETRY_BACKOFF_S)
            self._retry_at = monotonic() + self._pause_s
            raise
        self._pause_s = 0.0
        self._retry_at = None
        self._marker.set_problem(Stage.EXEC, "")
        self._marker.set_command_owed(False)


@limit_disk_waits()  # `StuckRun` examines the program's file
def run_command(
    command: Sequence[str],
    timeout_s: float = _COMMAND_TIMEOUT_S,
    on_wait: Callable[[float], None] = lambda waited_s: None,
) -> None:
    """Run a command without a shell. Raises ExecError if it fails, or if it times out and is killed.

    Every `_WAKE_S`, `on_wait` receives the seconds for which the command has run.
    """
    last_run = find_last_run(*command)
    if last_run.blocks_next_run:
        raise ExecError(command, f"was not started: {STUCK_REASON}")
    try:
        # Its output goes to stderr, to keep stdout clean. A separate session shields it from Ctrl-C.
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
    except OSError as error:
        raise ExecError(command, f"could not be started ({error.strerror})") from None
    waited_s = 0.0
    try:
        while not _has_ended_within(process, min(_WAKE_S, timeout_s - waited_s)):
            waited_s += _WAKE_S
            if waited_s >= timeout_s:
                raise ExecTimeoutError(command, f"was killed after {timeout_s:g} s")
            on_wait(waited_s)
        last_run.clear()
    finally:
        if process.poll() is None:
            _end_process(process, command[0], last_run)
    if process.returncode:
        raise ExecError(command, f"exited with status {process.returncode}", has_exited=True)


def _has_ended_within(process: subprocess.Popen[bytes], wait_s: float) -> bool:
    with suppress(subprocess.TimeoutExpired):
        process.wait(wait_s)
    return process.returncode is not None


def _end_process(process: subprocess.Popen[bytes], program: str, last_run: StuckRun) -> None:
    """End a command and its children: with SIGTERM, and after a grace period with SIGKILL."""

    def has_ended() -> bool:
        return process.poll() is not None

    try:
        terminate_group(process.pid, has_ended, sleep, LONG_GRACE_S)
    finally:
        last_run.kill(program, process.pid, has_ended)
    _has_ended_within(process, KILL_WAIT_S)
