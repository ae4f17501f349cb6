"""Log why a start has failed, to every destination that still works.

The process may be a second copy of a running node, and may not have a spool. So it rotates no file that
another process writes to, and sends the event straight to the collectors. Starting the shippers instead
would delay the exit by the seconds that a TCP confirmation takes.
"""

import os
import stat
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

import gevent
from gevent import socket
from msgspec.structs import replace

from gossip.common.config.sinks import Sink, list_sinks
from gossip.common.util.program import adapt_commands
from gossip.core.settings import Settings
from gossip.server.log.daemon_events import StartFailed
from gossip.server.log.logger import EventLog, create_event_log
from gossip.server.log.router import CLOSE_S, LogRouter
from gossip.server.log.sink_levels import select_lines
from gossip.server.requirements import is_own_directory

_SEND_S: Final = 0.8


def log_failure(
    error: Exception, settings: Settings, log: EventLog, router: LogRouter, *, shell: bool
) -> Sequence[bytes]:
    """Log `start_failed`, and return the lines for `send_to_collectors`. Never blocks."""
    if shell and not list_sinks(settings.log):
        return ()  # the default log is then standard error, which gets the cause as a sentence
    reason = adapt_commands(str(error))
    with router.recording() as lines:
        log.bind(settings.node.advertise or settings.node.listen).emit(StartFailed(reason))
    return lines


def log_early_failure(error: Exception, settings: Settings, *, shell: bool) -> None:
    """Log `start_failed` for a process that has no open log."""
    router = LogRouter(Sink("stdout"), None)
    router.may_rotate_shared = False
    log_settings = settings.log
    # A locked data directory or spool shows a running node even if /proc does not, as in another container.
    if isinstance(error.__context__, BlockingIOError):
        log_settings = replace(log_settings, rotate_max_bytes=sys.maxsize, rotate_max_age_s=0)
    router.open_remaining(log_settings, skip=lambda path: _would_block_next_start(settings, path))
    lines = log_failure(error, settings, create_event_log(router, settings.log), router, shell=shell)
    send_to_collectors(settings, lines)
    router.close(CLOSE_S)


def _would_block_next_start(settings: Settings, path: str) -> bool:
    """Return whether creating this log file could keep the corrected settings from starting.

    The file might take the place of the data directory. Or, after a trial with `sudo`, it would belong to
    root, and the service that writes to its directory could not open it.
    """
    if is_own_directory(settings, path):
        return True
    with suppress(OSError, ValueError):  # the file cannot be created anyway
        file = os.path.realpath(os.path.expanduser(path))
        if os.geteuid() == 0 and not os.path.exists(file):
            directory = os.stat(os.path.dirname(file))
            return directory.st_uid != 0 or bool(directory.st_mode & (stat.S_IWGRP | stat.S_IWOTH))
    return False


def send_to_collectors(settings: Settings, lines: Sequence[bytes]) -> None:
    """Try once, for less than a second, to send `lines` to each collector whose level admits them."""
    attempts = [
        gevent.spawn(_send, sink, events)
        for _, sink in list_sinks(settings.log)
        if not sink.is_local and (events := select_lines(lines, sink.level))
    ]
    gevent.joinall(attempts)


def _send(sink: Sink, events: Sequence[bytes]) -> None:
    from gossip.server.log.ship.formats import encode_batch
    from gossip.server.log.ship.transports import create_transport

    # `is_early`, or Loki would reject an old backlog for being too far behind these events.
    payload = encode_batch(sink, socket.gethostname(), events, is_early=True)
    with suppress(OSError), closing(create_transport(sink)) as transport, gevent.Timeout(_SEND_S, False):
        transport.deliver(payload, _SEND_S)
