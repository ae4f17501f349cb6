"""Tie a node's life to the program that started it, through a pipe on standard input.

With `--until-eof`, the node dies when the pipe closes. The library's node (`--embedded`) also leaves when the
program writes to the pipe, and no longer stops on a signal: systemd signals all processes of a service at
once, and the program may need its node to finish its work.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from math import inf
from time import monotonic

from gevent.select import select
from gevent.socket import wait_read

from gossip.common.util.lifeline import PROGRAM_FAILED, STOP_SIGNALS
from gossip.server.daemon import Daemon
from gossip.server.log.daemon_events import ParentProgramExited
from gossip.server.log.logger import NodeLog

_ENDED_BY_SIGNAL_S = 1.0  # a program that vanishes later has survived the signal, and then crashed


def crash_at_eof(daemon: Daemon, log: NodeLog) -> None:
    """Stop the node without leaving when stdin closes, which happens however the parent program exits."""
    while _read_stdin():
        pass
    if not daemon.stopping.is_set():
        log.emit(ParentProgramExited())
        daemon.stop_without_leaving()


def has_program_ended() -> bool:
    """Return whether the program of an embedded node has already closed its Cluster, or has died."""
    readable, _, _ = select([0], [], [], 0)
    return bool(readable)


def follow_program(daemon: Daemon, log: NodeLog) -> None:
    """Block until the program of an embedded node ends, then stop the node. Takes over `STOP_SIGNALS`."""
    signalled_at = -inf

    def note_signal(*_: object) -> None:
        nonlocal signalled_at
        signalled_at = monotonic()

    for signum in STOP_SIGNALS:
        signal.signal(signum, note_signal)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)  # `cli/main.py` blocked them during start-up
    daemon.allows_final_leave = True
    message = _read_stdin()
    if message.startswith(PROGRAM_FAILED):
        daemon.allows_final_leave = False
    # A program that created its Cluster outside the main thread has no signal handler, so `systemctl stop`
    # ends it without a message. That is an orderly stop too.
    if message or monotonic() - signalled_at < _ENDED_BY_SIGNAL_S:
        daemon.stop()
    else:
        crash_at_eof(daemon, log)


def _read_stdin() -> bytes:
    """Wait for input and return it. Return b"" if stdin is closed or unreadable."""
    with suppress(OSError):
        wait_read(0)
        return os.read(0, 4096)
    return b""
