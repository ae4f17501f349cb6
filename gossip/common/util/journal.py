"""Priorities in systemd's journal, which reads them from a prefix of each line; see sd-daemon(3)."""

import os
from typing import Final

PRIORITY_PREFIXES: Final = {"debug": "<7>", "info": "<6>", "warning": "<4>", "error": "<3>"}


def is_journal(fd: int) -> bool:
    """Return whether the descriptor is connected to the journal.

    systemd puts the device and inode of that connection in JOURNAL_STREAM. The variable alone proves nothing,
    because a process with redirected output inherits it too.
    """
    try:
        status = os.fstat(fd)
    except OSError:  # closed
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
