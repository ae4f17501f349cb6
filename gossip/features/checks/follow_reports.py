"""The reports of `gossipd follow`, from which a `follow:FILE` check gets its result.

`follow` sends a report after each update, and at least every ten seconds, from the loop that does its work.
So whatever stops that loop makes the report overdue: an exit, SIGSTOP, a hung disk or a hung command.

No report is sent during `--validate`, so a validation of over 30 seconds can fail the check.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final, NamedTuple

from gossip.common.control.credentials import user_name
from gossip.common.util.disk import call_disk
from gossip.core.text import MAX_CAUSE_CHARS, printable

# At boot, `follow` starts after nginx, and then waits up to 36 s for the node to join.
FIRST_REPORT_S: Final = 45.0
_OVERDUE_S: Final = 20.0
_NO_REPORT: Final = "no follow has reported that this file is its --output"


class _Report(NamedTuple):
    problem: str
    at: float


class FollowReports:
    """The latest report on each of the files that checks watch."""

    def __init__(self) -> None:
        self._reports: dict[str, _Report | None] = {}
        self._ignored_users: dict[str, int] = {}

    def watch(self, paths: Iterable[str]) -> None:
        """Accept reports on exactly these files from now on."""
        self._reports = {path: self._reports.get(path) for path in paths}

    def accept(self, paths: Sequence[str], problem: str, uid: int | None) -> None:
        """Store why a file is not in effect, or "" if it is. `paths` are spellings of that file's path.

        `uid` is the user of a read-only client. `follow` needs no more access than that, but other users of
        the group must neither cause nor hide an alert.
        """
        for path in self._reports.keys() & paths:
            if uid is None or _is_owner(uid, path):
                self._reports[path] = _Report(printable(problem, MAX_CAUSE_CHARS), monotonic())
                self._ignored_users.pop(path, None)
            else:
                self._ignored_users[path] = uid

    def find_failure(self, path: str) -> str | None:
        """Return why a file is not known to be in effect, or None if it is."""
        report = self._reports.get(path)
        if report is not None and monotonic() < report.at + _OVERDUE_S:
            return f"follow: {report.problem}" if report.problem else None
        if path in self._ignored_users:
            user = user_name(self._ignored_users[path])
            return f"follow runs as {user}, who must own the file or its directory"
        return _NO_REPORT if report is None else "follow has stopped reporting: it is not running, or hangs"


def _is_owner(uid: int, path: str) -> bool:
    for each in (path, os.path.dirname(path)):
        with suppress(OSError):
            if call_disk(each, partial(os.stat, each), may_yield=False).st_uid == uid:
                return True
    return False
