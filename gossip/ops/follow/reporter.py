"""Tell the node whether the output of `follow` is in effect, for a `follow:FILE` health check."""

import os
from math import inf
from pathlib import Path
from time import monotonic
from typing import Final

from gossip.common.control.client import ControlClient
from gossip.core.text import MAX_CAUSE_CHARS, is_encodable, printable

_INTERVAL_S: Final = 10.0


class Reporter:
    """Sends the reports on the file `output`. None, as with `--once`, sends no reports.

    A single run by hand must not hide that the lasting `follow` has stopped.
    """

    def __init__(self, output: Path | None) -> None:
        self._output = output
        self._node: ControlClient | None = None
        self._due_at = inf

    @property
    def due_in_s(self) -> float:
        """The seconds until the next report is due, even without an update; inf if none are sent."""
        return max(0.0, self._due_at - monotonic())

    def begin(self, node: ControlClient) -> None:
        """Prepare for a new connection. The first update normally comes before the first regular report."""
        if self._output is not None:
            self._node = node
            self._due_at = monotonic() + _INTERVAL_S

    def report(self, problem: str) -> None:
        """Send why the file is not in effect, or "" if it is. The node does not respond."""
        if self._node is not None and self._output is not None:
            paths = [*filter(is_encodable, {os.path.abspath(self._output), os.path.realpath(self._output)})]
            self._node.send(do="report", id=0, paths=paths, problem=printable(problem, MAX_CAUSE_CHARS))
            self._due_at = monotonic() + _INTERVAL_S
