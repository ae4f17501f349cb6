"""Replace a file so that readers, also after a power failure, see either the old or the new content."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO


@contextmanager
def replace_atomically(path: Path, temporary: Path, mode: int) -> Iterator[BinaryIO]:
    """Yield the new file `temporary` for writing, then sync it and rename it to `path`. Raises OSError.

    `temporary` must not exist, and must be on the file system of `path`. It is created with `mode` less the
    umask, and removed on failure. The directory is not synced. This blocks.
    """
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(fd, "wb") as file:
            yield file
            file.flush()
            os.fsync(fd)
        os.replace(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def sync_directory(directory: Path) -> None:
    """Make the renames and removals in a directory survive a power failure. Raises OSError. This blocks."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
