"""Imitate a disk that fails for one file."""

import errno
import os
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock


def fail_to_examine(broken: Path) -> AbstractContextManager[object]:
    """Return a context in which `os.stat` raises an I/O error for the path `broken`."""
    real_stat = os.stat

    def stat(path, **options):
        if str(path) == str(broken):
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        return real_stat(path, **options)

    return mock.patch("os.stat", stat)
