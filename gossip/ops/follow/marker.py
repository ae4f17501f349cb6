"""The file `.NAME.pending` beside the output of `follow`, which exists while the output is not in effect.

A health check can test for the marker, and show the reason in its first line. A restarted `follow` learns
from the marker that the `--exec` command is still owed, unless the last line is `_NOT_OWED`. So an empty
marker, as left by a crash or a full disk, means that the command must run.

Each line begins with `# `, because some programs read every file in their configuration directory.
"""

import os
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from gossip.core.text import printable

_NOT_OWED = "# exec=done"
_UNAPPLIED = "# exec=if-any"
_REASON_CHARS_MAX = 1000
_READ_CHARS_MAX = 2 * _REASON_CHARS_MAX


class Stage(Enum):
    """The steps that can fail independently. The marker shows the problem of the earliest."""

    CONNECT = auto()
    WRITE = auto()  # includes rendering and validation
    EXEC = auto()


class PendingMarker:
    """Keeps the marker of `output` current, where the directory allows that. No output: no marker.

    is_command_owed: whether the output may have changed since the command last succeeded.
    is_unapplied: whether a version stayed although its run failed, so that a later run's command is owed.
    """

    def __init__(self, output: Path | None) -> None:
        self._path: Path | None = None
        self._problems: dict[Stage, str] = {}
        self.is_command_owed = False
        self.is_unapplied = False
        if output is not None:
            self._adopt(output)

    def _adopt(self, output: Path) -> None:
        """Use the marker of `output` from now on, and take over what an earlier `follow` has left in it."""
        self._path = output.with_name(f".{output.name}.pending")
        if (text := _read_marker(self._path)) is not None:
            lines = text.splitlines() or [""]
            self.is_command_owed |= lines[-1] != _NOT_OWED
            self.is_unapplied |= _UNAPPLIED in lines
            self._problems[Stage.WRITE] = lines[0].removeprefix("# ")  # a restart alone is no recovery

    def move_to(self, output: Path) -> None:
        """Take the marker along to another file, because a link in the output's path has changed."""
        former = self._path
        self._adopt(output)
        self._save()
        if former is not None:
            with suppress(OSError):
                former.unlink()

    @property
    def is_writable(self) -> bool:
        return self._path is not None and os.access(self._path.parent, os.W_OK)

    @property
    def problem(self) -> str:
        """Why the earliest stage that fails does so, or ""."""
        return next(filter(None, map(self._problems.get, Stage)), "")

    def set_command_owed(self, is_owed: bool) -> None:
        self.is_command_owed = is_owed
        self._save()

    def set_problem(self, stage: Stage, reason: str) -> None:
        """Record why `stage` fails, or with "" that it works. Other users can read the reason."""
        self._problems[stage] = reason
        self._save()

    def _save(self) -> None:
        if self._path is None:
            return
        text = ""
        if reason := self.problem:
            text = f"# {printable(reason, _REASON_CHARS_MAX)}\n"
            if not self.is_command_owed:
                if self.is_unapplied:
                    text += f"{_UNAPPLIED}\n"
                text += f"{_NOT_OWED}\n"
        with suppress(OSError):
            if not reason and not self.is_command_owed:
                self._path.unlink()
            elif text != _read_marker(self._path):
                with open(self._path, "w", encoding="utf-8", errors="replace", opener=open_directly) as file:
                    file.write(text)


def open_directly(path: str, flags: int) -> int:
    """An opener for `open` that neither follows a symlink nor waits for a FIFO, as others may put in /tmp."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o666)


def _read_marker(path: Path) -> str | None:
    """Return the marker's text, "" if it is unreadable, or None if there is no marker."""
    try:
        with open(path, encoding="utf-8", errors="replace", opener=open_directly) as file:
            return file.read(_READ_CHARS_MAX) if path.is_file() else ""
    except OSError:
        return "" if os.path.exists(path) else None
