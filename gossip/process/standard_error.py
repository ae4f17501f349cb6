"""Keep standard error from blocking a process that runs a node, or is about to."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr

from gossip.server.log.queued_stream import QueuedStream

_DRAIN_S = 1.0


@contextmanager
def queue_standard_error() -> Iterator[QueuedStream]:
    """Queue all writes to `sys.stderr` within the block, and wait briefly for the queue at its end.

    This also covers what Python and our dependencies print, such as a DeprecationWarning.
    """
    queued = QueuedStream(sys.stderr, _DRAIN_S)
    try:
        with redirect_stderr(queued):
            yield queued
    finally:
        queued.stop()
