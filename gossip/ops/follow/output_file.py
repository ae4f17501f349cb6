"""Write the files of `follow`, so that their readers never see half of a version."""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path
from secrets import token_hex

from gossip.common.util.atomic_file import replace_atomically

# A file that cannot be replaced for one of these reasons may still be writable in place.
_IN_PLACE_ERRNOS = (errno.EBUSY, errno.EROFS, errno.EACCES, errno.EPERM)


def write_file(path: Path, data: bytes) -> None:
    """Replace a file atomically, keeping its mode and owner. Raises OSError.

    A file that cannot be replaced, such as a container's bind-mounted /etc/hosts, is overwritten in place.
    """
    try:
        _replace_keeping_owner(path, data)
    except OSError as error:
        if error.errno not in _IN_PLACE_ERRNOS or not path.exists():
            raise
        with os.fdopen(os.open(path, os.O_WRONLY), "wb") as file:
            file.write(data)
            file.truncate()


def _replace_keeping_owner(path: Path, data: bytes) -> None:
    """Replace `path` atomically, with its mode and owner if it exists. Other writers may do the same."""
    with replace_atomically(path, _name_temporary(path), 0o666) as file:
        with suppress(FileNotFoundError):
            old = path.stat()
            os.chown(file.fileno(), old.st_uid, old.st_gid)
            os.chmod(file.fileno(), stat.S_IMODE(old.st_mode))
        file.write(data)


def write_private_file(path: Path, data: bytes) -> None:
    """Replace `path` atomically with a file that only this user can read. Raises OSError."""
    with replace_atomically(path, _name_temporary(path), 0o600) as file:
        file.write(data)


def sync_directory(directory: Path) -> None:
    """Make the renames and deletions in `directory` durable, if its file system supports that."""
    with suppress(OSError):
        fd = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


def list_outputs_with(directory: Path, suffix: str) -> set[Path]:
    """Return the files in `directory` that have a companion `.NAME.suffix`."""
    outputs = (directory / path.stem[1:] for path in directory.glob(f".*.{suffix}"))
    return set(filter(os.path.isfile, outputs))


def _name_temporary(path: Path) -> Path:
    return path.with_name(f".{path.name}.{token_hex(4)}.tmp")
