"""Tie a node's life to the program that started it, through a pipe on standard input.

With `--until-eof`, the node dies when the pipe closes. The library's node (`--embedded`) also leaves when the
program writes to the pipe, and no longer stops on a signal: systemd signals all processes of a service at
once, and the program may need its node to finish its work.
"""

import os
import signal
from contextlib import suppress

from gevent.select import select
from gevent.socket import wait_read

from gossip.common.util.lifeline import STOP_SIGNALS, ProgramState
from gossip.server.daemon import Daemon
from gossip.server.log.daemon_events import ParentProgramExited
from gossip.server.log.logger import NodeLog


def crash_at_eof(daemon: Daemon, log: NodeLog) -> None:
    """Stop the node without leaving when stdin closes, which happens however the parent program exits."""
    while _read_stdin():
        pass
    if not daemon.stopping.is_set():
        log.emit(ParentProgramExited())
        daemon.stop_without_leaving()


def has_program_ended() -> bool:
    """Return whether the program of an embedded node has already closed its Cluster, or has died."""
    return _is_stdin_ready()


def is_start_cancelled(*, is_embedded: bool) -> bool:
    """Return whether a node with `--until-eof` should give up waiting to start. Never blocks.

    A stop signal counts here. The program is still inside `Cluster()`, so it has no work to finish, and it
    cannot act on the signal until that call ends.
    """
    if is_embedded:
        return has_program_ended() or not signal.sigpending().isdisjoint(STOP_SIGNALS)
    return _is_stdin_ready() and not _read_stdin()


def follow_program(daemon: Daemon, log: NodeLog) -> None:
    """Block until the program of an embedded node ends, then stop the node. Takes over `STOP_SIGNALS`."""
    was_signalled = False

    def note_signal(*_: object) -> None:
        nonlocal was_signalled
        was_signalled = True

    for signum in STOP_SIGNALS:
        signal.signal(signum, note_signal)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)  # `cli/main.py` blocked them during start-up
    message = _read_stdin()
    daemon.program = ProgramState(message[:1] or ProgramState.FINISHED)
    # `systemctl stop` can end a program without a message: it has no signal handler, or its own handler
    # finishes the work and then raises the signal again. That is an orderly stop, however long it takes.
    if message or was_signalled:
        daemon.stop()
    else:
        crash_at_eof(daemon, log)


def _is_stdin_ready() -> bool:
    readable, _, _ = select([0], [], [], 0)
    return bool(readable)


def _read_stdin() -> bytes:
    """Wait for input and return it. Return b"" if stdin is closed or unreadable."""
    with suppress(OSError):
        wait_read(0)
        return os.read(0, 4096)
    return b""
