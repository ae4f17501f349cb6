"""The history file that the shells of all nodes share: which commands it may hold, and its size limit.

The format is prompt_toolkit's: a `# TIME` line, then each line of the command after a `+`. Shells lock the
file while they change it. All file access blocks, so it belongs in a native thread.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import BinaryIO

from gossip.common.config.loader import SETTINGS
from gossip.common.util.password_redaction import redact_passwords
from gossip.core.redaction import redact_to_hosts
from gossip.server.commands.registry import DETACH_COMMANDS, command_in_line, risk_of, split_words
from gossip.server.log.destinations import Destination

FILE_MAX_BYTES = 128 * 1024
_TRIMMED_BYTES = FILE_MAX_BYTES * 3 // 4  # leaves room, so that few commands cause a rewrite
_ENTRY_MAX_BYTES = FILE_MAX_BYTES // 8  # one pasted line must not displace the whole history
_ENTRY_START = re.compile(rb"(?=\n# )")
_RECEIVER_ASSIGNMENT = re.compile(r"""(?i)notify\.urls?["']?[\s=]+[^\s=|>#-]""")
# A webhook, or a place where one is likely: a pipeline, a program's arguments, or an alert setting.
_WEBHOOK_CONTEXT = re.compile(r"(?i)hook|ntfy|notify|exec:|\|")
_WINDOW_CHARS = 1000  # as much as `redact_passwords` reads


def has_credentials(line: str) -> bool:
    """Return whether a command sets alert receivers, or contains what looks like a key or a password.

    A webhook's key need not look like one. So every URL with a path counts where a webhook is likely, and in
    a mistyped command or setting.
    """
    windows = (line[at : at + _WINDOW_CHARS] for at in range(0, len(line), _WINDOW_CHARS // 2))
    if _RECEIVER_ASSIGNMENT.search(line) or any(redact_passwords(text, ()) != text for text in windows):
        return True
    name = command_in_line(line).name
    key = "".join(split_words(line)[1:2]).partition("=")[0]
    is_known = (key in SETTINGS or key.startswith(("tags.", "checks."))) if name == "set" else bool(name)
    may_have_webhook = not is_known or _WEBHOOK_CONTEXT.search(line) is not None
    return may_have_webhook and redact_to_hosts(line) != line


def is_safe_to_persist(line: str) -> bool:
    """Return whether a command may be saved: it must not hold credentials, or stop or endanger a node."""
    return not (risk_of(line) or command_in_line(line).name in DETACH_COMMANDS or has_credentials(line))


def encode_entry(command: str) -> bytes:
    """Return a command as an entry of the file, with the current time."""
    lines = "".join(f"+{line}\n" for line in command.split("\n"))
    return f"\n# {datetime.now()}\n{lines}".encode("utf-8", "replace")


def _decode_entry(entry: bytes) -> str:
    lines = entry.decode("utf-8", "replace").split("\n")
    return "\n".join(line[1:] for line in lines if line.startswith("+"))


class HistoryFile(Destination):
    """The file at `path`. It is opened for each access, because it may have been deleted or replaced."""

    def __init__(self, path: str) -> None:
        self._path = path

    def load(self) -> list[str]:
        """Create or clean the file, and return its commands, oldest first. Raise OSError."""
        with self._open_locked() as file:
            return list(filter(None, map(_decode_entry, _clean(file))))

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Append results of `encode_entry`, and remove the oldest entries if the file gets too large."""
        try:
            with self._open_locked() as file:
                file.seek(0, os.SEEK_END)
                file.writelines(entry for entry in lines if len(entry) <= _ENTRY_MAX_BYTES)
                if file.tell() > FILE_MAX_BYTES:
                    _clean(file)
        except OSError as error:
            return 0, error
        return len(lines), None

    def close(self) -> None:
        """Do nothing: no descriptor stays open."""

    @contextmanager
    def _open_locked(self) -> Iterator[BinaryIO]:
        path = os.path.expanduser(self._path)
        if path.startswith("~"):
            raise OSError(f"{path}: this user has no home directory")
        os.makedirs(os.path.dirname(path) or ".", mode=0o700, exist_ok=True)
        with open(path, "r+b", opener=_open_private_file) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield file


def _open_private_file(path: str, flags: int) -> int:
    """Open a regular file, or create it so that other users cannot read it. Raise OSError."""
    fd = os.open(path, flags | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, 0o600)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(f"{path} is not a regular file")
    return fd


def _clean(file: BinaryIO) -> list[bytes]:
    """Remove unsafe entries and, from a file that is too large, the oldest. Return the remaining entries.

    The file is rewritten in place, which preserves its lock, its owner and any links to it.
    """
    size = file.seek(0, os.SEEK_END)
    start = file.seek(size - _TRIMMED_BYTES if size > FILE_MAX_BYTES else 0)
    entries = _ENTRY_START.split(file.read(FILE_MAX_BYTES))[1 if start else 0 :]  # the first may be cut
    safe = set(filter(is_safe_to_persist, set(map(_decode_entry, entries))))
    retained = [entry for entry in entries if _decode_entry(entry) in safe]
    if sum(map(len, retained)) != size:
        file.seek(0)
        file.writelines(retained)
        file.truncate()
    return retained
