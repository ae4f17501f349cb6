"""The steps of rotating a log file that other processes read, and that other nodes may write to.

The node that holds an `flock` on the full file renames the old files first, and the full file last. So no
successor exists, and no second rotation can begin, until all renames are done. Writers take no lock: a line
that is written during a rotation ends up in `PATH.1`.
"""

from __future__ import annotations

import fcntl
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_ACL = "system.posix_acl_access"


def names_descriptor(path: Path) -> bool:
    """Return whether a path leads through /dev/fd or /proc, so that renaming its file would not free it."""
    if path.parent.resolve().is_relative_to("/proc") or path.is_relative_to("/dev/fd"):
        return True
    return path.is_symlink() and names_descriptor(path.parent / path.readlink())


def has_other_writer(path: Path) -> bool | None:
    """Return whether another visible process has a resolved path open for writing, or None without /proc."""
    if not os.path.isdir("/proc/self/fd"):
        return None
    for pid in set(filter(str.isdigit, os.listdir("/proc"))) - {os.readlink("/proc/self")}:
        with suppress(OSError):  # the process has ended, or is another user's
            for link in Path("/proc", pid, "fd").iterdir():
                with suppress(OSError):  # the link is not followed, because its disk may hang
                    if link.readlink() == path and link.lstat().st_mode & stat.S_IWUSR:
                        return True
    return False


@contextmanager
def lock_rotation(fd: int) -> Iterator[None]:
    """Hold the right to rotate an open file, or raise BlockingIOError: a frozen node must stall no other."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise
    except OSError:
        pass  # the file system has no locks; rotate anyway, or the log would fill it
    try:
        yield
    finally:
        with suppress(OSError):
            fcntl.flock(fd, fcntl.LOCK_UN)


def shift_files(path: Path, keep: int) -> None:
    """Rename `log` to `log.1` and so on, up to the first free number or else `keep`. Raises OSError.

    If a rotation fails half-way, the next one therefore completes it without losing a file.
    """
    names = [path, *(path.with_name(f"{path.name}.{number}") for number in range(1, keep + 1))]
    free = next((number for number in range(1, keep) if not names[number].exists()), keep)
    for number in range(free, 0, -1):
        os.replace(names[number - 1], names[number])


def create_successor(path: Path, old_fd: int) -> None:
    """Create an empty file with the permissions of an open one, unless `path` exists. Raises OSError.

    The file gets its name only once it has its permissions. Otherwise a log agent could be denied access, and
    another node could fill and rotate the file, and so pass the wrong permissions on to all later files.
    """
    temporary = path.with_name(f".gossipd-{os.urandom(8).hex()}")
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        _copy_permissions(old_fd, fd)
        with suppress(FileExistsError):  # logrotate or another node was faster
            os.link(temporary, path)
    finally:
        os.close(fd)
        temporary.unlink()


def _copy_permissions(old_fd: int, new_fd: int) -> None:
    """Give a new file the group, mode, ACL and owner of the old one, as far as this process may."""
    old = os.fstat(old_fd)
    new = os.fstat(new_fd)
    mode = old.st_mode & 0o777
    if new.st_gid != old.st_gid:
        try:
            os.fchown(new_fd, -1, old.st_gid)
        except OSError:  # the node's own group gets the rights of other users, not those of the old group
            mode = (mode & ~stat.S_IRWXG) | ((mode & stat.S_IRWXO) << 3)
    with suppress(OSError):
        os.fchmod(new_fd, mode)
    if sys.platform == "linux":
        with suppress(OSError):  # most files have no ACL
            os.setxattr(new_fd, _ACL, os.getxattr(old_fd, _ACL))
    if new.st_uid != old.st_uid:
        with suppress(OSError):
            os.fchown(new_fd, old.st_uid, -1)
