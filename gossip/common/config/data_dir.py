"""Helpers for `node.data_dir` and the spool directory: permissions, locks, and files to set aside.

Files in `node.data_dir` are named after a node's address, so several nodes can share the directory. A file
lock keeps two processes from using the same files.
"""

import errno
import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from gossip.common.util.paths import read_file_mode
from gossip.core.text import describe_error, printable
from gossip.core.wire.address import Address


def find_files_of_former_address(directory: Path, own: Address, suffix: str) -> list[Path]:
    """Return the `*suffix` files that this node may have written under another IP, newest first.

    A host can get a new IP between restarts, so files with the port of `own` and another IP match. If there
    are none, and `own` has no file either, the only file with another IP matches whatever its port. Does not
    check whether another process is using the files.
    """
    found = {
        path: Address.from_file_name(path.name.removesuffix(suffix)) for path in directory.glob(f"*{suffix}")
    }
    on_other_ips = {path: address for path, address in found.items() if address and address.host != own.host}
    matches = [path for path, address in on_other_ips.items() if address.port == own.port]
    if not matches and len(on_other_ips) == 1 and not read_file_mode(directory / f"{own.file_name}{suffix}"):
        matches = [*on_other_ips]
    return sorted(matches, key=lambda path: -path.stat().st_mtime)


def find_abandoned_spools(directory: Path, own: Address) -> list[Path]:
    """Return the spools of other addresses that have no snapshot. A running node may have locked them.

    A node that moves renames its snapshot first, so a spool that still has a snapshot is another node's.
    """
    spools = (
        each for each in directory.glob("*.spool") if Address.from_file_name(each.stem) not in (None, own)
    )
    return sorted(spool for spool in spools if not read_file_mode(spool.with_suffix(".json")))


def set_files_aside(directory: Path, paths: Iterable[Path]) -> Path:
    """Move those `paths` that exist, in order, to the first free `copied-N` in `directory`, and return that.

    Raises OSError.
    """
    names = (directory / f"copied-{number}" for number in count(1))
    target = next(name for name in names if not os.path.lexists(name))
    target.mkdir(mode=0o700)
    for path in paths:
        with suppress(FileNotFoundError):
            path.rename(target / path.name)
    return target


def make_private_directory(directory: Path) -> None:
    """Create a directory and its missing parents with mode 0700. Existing directories keep their mode."""
    if not directory.parent.exists():
        make_private_directory(directory.parent)
    directory.mkdir(mode=0o700, exist_ok=True)


def quarantine_file(path: Path) -> Path:
    """Rename a damaged file or directory to the first free `.damaged-N` name; return the new path.

    Raises OSError.
    """
    names = (path.with_suffix(f".damaged-{number}") for number in count(1))
    target = next(name for name in names if not os.path.lexists(name))
    os.replace(path, target)
    return target


def is_same_file(opened: os.stat_result, path: str | Path) -> bool:
    """Return whether `path` still names the file whose status is `opened`."""
    with suppress(OSError):
        return os.path.samestat(opened, os.stat(path))
    return False


class FileLock:
    """An exclusive `flock` on a file, held until `release` or the end of the process."""

    def __init__(self, path: Path) -> None:
        """Take the lock without waiting, creating the file and its directory if needed.

        Raises BlockingIOError if another process holds the lock, and OSError for other failures.
        """
        self._path = path
        try:
            make_private_directory(path.parent)
        except FileExistsError:
            raise NotADirectoryError(errno.ENOTDIR, "it is not a directory") from None
        # Mode 0600: any user who can open the file could lock it and keep the node from starting.
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            with suppress(OSError):  # another user's file
                os.fchmod(self._fd, 0o600)  # a restored backup may have lost its modes
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self.release()
            raise

    def renew(self) -> None:
        """If the file was deleted or moved, create and lock it again, with its directory. Raises OSError."""
        if self._fd < 0 or is_same_file(os.fstat(self._fd), self._path):
            return
        try:
            renewed = FileLock(self._path)
        except BlockingIOError as error:
            raise BlockingIOError(error.errno, "another process has locked the directory") from None
        self.release()
        self._fd = renewed._fd

    def release(self) -> None:
        """Release the lock. Further calls do nothing."""
        if self._fd >= 0:  # otherwise the descriptor may belong to another file by now
            os.close(self._fd)
            self._fd = -1


@contextmanager
def translate_directory_errors(
    setting: str, directory: str, in_use_message: str, error_type: type[Exception]
) -> Iterator[None]:
    """Re-raise errors from using the directory of a setting as `error_type`, with a one-line message.

    BlockingIOError, which means that the directory is locked, is reported with `in_use_message`.
    """
    where = f'{setting} = "{printable(directory)}"'
    try:
        yield
    except BlockingIOError:
        raise error_type(f"{where}: {in_use_message}") from None
    except (OSError, RuntimeError, ValueError) as error:  # RuntimeError: there is no such ~user
        expected = "expected a directory that this user can write to"
        raise error_type(f"{where}: cannot be used ({describe_error(error)}); {expected}") from None
