"""Whose files are in `node.data_dir`. Each is named after a node's address, so several nodes can share it.

A lock keeps other processes from them.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from gossip.core.text import describe_error
from gossip.core.wire.address import Address


def find_files_of_former_address(directory: Path, own: Address, suffix: str) -> list[Path]:
    """Return what this node has left under other IPs, the latest first: its machine may get a new one.

    The port is the same. If nothing is there with that port, the only other node is meant.
    """
    found = {
        path: Address.from_file_name(path.name.removesuffix(suffix)) for path in directory.glob(f"*{suffix}")
    }
    moved = {path: address for path, address in found.items() if address and address.host != own.host}
    left = [path for path, address in moved.items() if address.port == own.port]
    if not left and len(moved) == 1 and not (directory / f"{own.file_name}{suffix}").exists():
        left = [*moved]
    return sorted(left, key=lambda path: -path.stat().st_mtime)


def make_private_directory(directory: Path) -> None:
    """Create a folder, and those above it that are missing. Only this user may enter them."""
    if not directory.parent.exists():
        make_private_directory(directory.parent)
    directory.mkdir(mode=0o700, exist_ok=True)


def quarantine_file(path: Path) -> Path:
    """Rename what can't be used, whatever it is, and return where it is now; raise OSError."""
    names = (path.with_suffix(f".damaged-{number}") for number in count(1))
    aside = next(name for name in names if not os.path.lexists(name))
    os.replace(path, aside)
    return aside


class FileLock:
    """A lock on a file, until `release` or the end of the process."""

    def __init__(self, path: Path) -> None:
        """Create the file and its folder if needed; raise BlockingIOError if another process has the lock."""
        make_private_directory(path.parent)
        # Only for this user: anybody who can open the file could lock it and keep the node from starting.
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            with suppress(OSError):  # another user's file
                os.fchmod(self._fd, 0o600)  # a backup may have come back without modes
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self.release()
            raise

    def release(self) -> None:
        """Let others have it; a second call does nothing."""
        if self._fd >= 0:  # otherwise the descriptor may belong to another file by now
            os.close(self._fd)
            self._fd = -1


@contextmanager
def translate_directory_errors(
    setting: str, directory: str, in_use_message: str, error_type: type[Exception]
) -> Iterator[None]:
    """Raise `problem`, with a line for the user, if a setting's folder can't be used, or is `in_use`."""
    try:
        yield
    except BlockingIOError:
        raise error_type(f"{setting} = {directory!r}: {in_use_message}") from None
    except (OSError, RuntimeError, ValueError) as error:  # RuntimeError: there is no such ~user
        expected = "expected a folder that this user can write to"
        raise error_type(
            f"{setting} = {directory!r}: cannot be used ({describe_error(error)}); {expected}"
        ) from None
