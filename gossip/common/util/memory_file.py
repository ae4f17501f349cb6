"""Temporary files that stay in memory: they may hold a key, and a container may have no writable disk."""

import os
import tempfile
from typing import IO


def open_memory_file() -> IO[bytes]:
    """Return a new file without a name. Only on Linux is it sure to be in memory."""
    if hasattr(os, "memfd_create"):  # portable builds of Python, such as conda's, lack it on Linux too
        return os.fdopen(os.memfd_create("gossipd"), "w+b")
    return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)
