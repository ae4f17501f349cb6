"""Tell the node whether the output of `follow` is in effect, for a `follow:FILE` health check."""

from __future__ import annotations

import os
from math import inf
from time import monotonic
from typing import Final

from gossip.common.control.client import ControlClient
from gossip.common.util.paths import expand_path
from gossip.core.text import MAX_CAUSE_CHARS, is_encodable, printable

_INTERVAL_S: Final = 10.0


class Reporter:
    """Sends the reports on the file `output`. None, as with `--once`, sends no reports.

    A single run by hand must not hide that the lasting `follow` has stopped.
    """

    def __init__(self, output: str | None) -> None:
        spellings = [] if output is None else [os.path.abspath(expand_path(output))]
        spellings += map(os.path.realpath, spellings.copy())
        self._paths = [path for path in dict.fromkeys(spellings) if is_encodable(path)]
        self._due_at = inf

    @property
    def due_in_s(self) -> float:
        """The seconds until the next report is due, even without an update; inf if the node takes none."""
        return max(0.0, self._due_at - monotonic())

    def begin(self, node: ControlClient) -> None:
        """Prepare for a new connection. The first update normally comes before the first regular report."""
        takes_reports = self._paths and node.hello.get("takes_reports")
        self._due_at = monotonic() + _INTERVAL_S if takes_reports else inf

    def report(self, node: ControlClient, problem: str) -> None:
        """Send why the file is not in effect, or "" if it is. The node does not respond."""
        if self._due_at < inf:
            node.send(do="report", id=0, paths=self._paths, problem=printable(problem, MAX_CAUSE_CHARS))
            self._due_at = monotonic() + _INTERVAL_S
