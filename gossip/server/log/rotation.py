"""The steps of rotating a log file that other processes read, and that other nodes may write to.

The node that holds an `flock` on the full file renames the old files first, and the full file last. So no
successor exists, and no second rotation can begin, until all renames are done. Writers take no lock: a line
that is written during a rotation ends up in `PATH.1`.

logrotate gives its archives the same names. So the hidden file `.NAME.rotated`, the *ledger*, lists the
archives that a node has made, newest first, and only those are ever deleted. Older numbered files just move
up, which keeps the order. But once another program has made a new `PATH.1`, the numbers are left to it, and
the node continues with `PATH.gossipd.1`. In one shared series, the node would push logrotate's archives past
the only number that logrotate deletes, and they would pile up. With `compress`, logrotate leaves only
`PATH.1.gz`, and overwrites a `PATH.1` without a word, so such a file shows that the numbers are taken too.

Nodes that share a file need a local file system and the same limits. The others keep writing during a
rotation, so the file can exceed its size limit. Any program that holds an `flock` on it postpones the
rotation.
"""

import fcntl
import glob
import hashlib
import os
import re
import select
import stat
import struct
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from gossip.common.util.atomic_file import replace_atomically
from gossip.core.settings import LogSettings
from gossip.server.log.ship.event_header import parse_event_header

# Linux stores an ACL as a version, followed by sorted entries of a tag, the rights, and a user or group ID.
_ACL = "system.posix_acl_access"
_ACL_VERSION = struct.pack("<I", 2)
_ACL_ENTRY = struct.Struct("<HHI")
_OWNER, _OWNING_GROUP, _NAMED_GROUP, _MASK, _OTHERS = 0x01, 0x04, 0x08, 0x10, 0x20
_NO_ID = 0xFFFFFFFF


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


def rotate_files(path: Path, fd: int, limits: LogSettings) -> None:
    """Rename the open `log` to `log.1` and so on, and delete the oldest own archives. Raises OSError.

    The renames end at the first free number. If a rotation fails half-way, the next one therefore completes
    it without losing a file.
    """
    ledger = path.with_name(f".{path.name}.rotated")
    opened = os.fstat(fd)
    header = f"{opened.st_dev}:{opened.st_ino}"
    recorded = []
    with suppress(FileNotFoundError, PermissionError):
        recorded = ledger.read_text("ascii", "replace").split()
    if not recorded:
        own = _adopt_archives(path, limits)
    elif recorded[0] == header:
        # The last rename failed, as for a bind mount. A file like the first entry is logrotate's copy.
        own = _find_archives(path, recorded[2:])
    else:
        # Nothing is found if a release without a ledger has replaced all archives since.
        own = _find_archives(path, recorded[1:]) or _adopt_archives(path, limits)
    retained = own[: limits.rotate_keep - 1]
    for expired in own[len(retained) :]:  # first, because the ledger needs room on a full disk
        expired.unlink()
    entries = [header, *map(_identify_file, [path, *retained])]
    if entries != recorded:
        with replace_atomically(ledger, _name_temporary(path), 0o600) as file:
            file.write("\n".join(entries).encode())
            if opened.st_mode & (stat.S_IWGRP | stat.S_IWOTH):  # another user's node may share the log
                _copy_permissions(fd, file.fileno())
    series = str(path)
    newest = Path(f"{path}.1")
    if any(path.parent.glob(f"{glob.escape(path.name)}.1.*")):
        series += ".gossipd"
    elif recorded and newest.exists() and newest not in retained:
        # An operator may have emptied the last archive, or a release without a ledger may have made another.
        # If logrotate has archived an empty log instead, the last archive still exists under another number.
        is_emptied = _is_blank(newest) and not _find_archives(path, recorded[1:2])
        if not is_emptied and newest not in _adopt_archives(path, limits):
            series += ".gossipd"
    free = next(number for number in count(1) if _is_free(Path(f"{series}.{number}")))
    for number in range(free, 1, -1):
        os.replace(f"{series}.{number - 1}", f"{series}.{number}")
    os.replace(path, f"{series}.1")


def _is_free(archive: Path) -> bool:
    """Return whether a rename may take this name. Emptied archives match no ledger, and would pile up."""
    return not os.path.lexists(archive) or _is_blank(archive)


def _is_blank(archive: Path) -> bool:
    """Return whether a file is empty, or has only the newline that `echo > FILE` leaves."""
    return archive.is_file() and archive.stat().st_size <= 1 and not _read_first_line(archive).strip()


def _adopt_archives(path: Path, limits: LogSettings) -> list[Path]:
    """Return the archives that a node has evidently made, for lack of a ledger. Raises OSError.

    A node rotates within one write of its size limit, where logrotate would cut only by chance.
    """
    archives = (Path(f"{path}.{number}") for number in range(1, limits.rotate_keep + 1))
    return [
        each
        for each in archives
        if each.is_file()
        and abs(each.stat().st_size - limits.rotate_max_bytes) < select.PIPE_BUF
        and parse_event_header(_read_first_line(each)).event
    ]


def _find_archives(path: Path, identities: list[str]) -> list[Path]:
    """Return one archive for each identity that still has one, in that order. Raises OSError."""
    pattern = re.compile(re.escape(path.name) + r"(?:\.gossipd)?\.([1-9][0-9]*)")
    matches = filter(None, map(pattern.fullmatch, os.listdir(path.parent)))
    candidates = defaultdict(list)
    for found in sorted(matches, key=lambda each: int(each[1])):
        if (archive := path.with_name(found[0])).is_file():
            candidates[_identify_file(archive)].append(archive)
    return [candidates[each].pop(0) for each in identities if candidates[each]]


def _identify_file(path: Path) -> str:
    """Return what survives a move to another disk: a hash of the first line, with its time and unique ID."""
    if first_line := _read_first_line(path):
        return hashlib.sha256(first_line).hexdigest()
    return str(path.lstat().st_ino)  # it is empty, or the node may only write to it


def _read_first_line(path: Path) -> bytes:
    with suppress(PermissionError), path.open("rb") as file:
        return file.readline(65_536)
    return b""


def _name_temporary(path: Path) -> Path:
    return path.with_name(f".gossipd-{os.urandom(8).hex()}")


def create_successor(path: Path, old_fd: int) -> None:
    """Create an empty file with the permissions of an open one, unless `path` exists. Raises OSError.

    The file gets its name only once it has its permissions. Otherwise a log agent could be denied access, and
    another node could fill and rotate the file, and so pass the wrong permissions on to all later files.
    """
    temporary = _name_temporary(path)
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        _copy_permissions(old_fd, fd)
        with suppress(FileExistsError):  # logrotate or another node was faster
            os.link(temporary, path)
    finally:
        os.close(fd)
        temporary.unlink()


def _copy_permissions(old_fd: int, new_fd: int) -> None:
    """Give a new file the group, mode, ACL and owner of the old one, as far as this process may.

    Only root can assign a group that it does not belong to, such as a log agent's `adm`. Such a group keeps
    its rights through an ACL entry, and the node's own group gets no more than other users.
    """
    old = os.fstat(old_fd)
    if os.fstat(new_fd).st_gid != old.st_gid:  # a system call filter may kill the process for any fchown
        with suppress(OSError):
            os.fchown(new_fd, -1, old.st_gid)
    new = os.fstat(new_fd)
    mode = old.st_mode & 0o777
    if new.st_gid != old.st_gid:
        mode = (mode & ~stat.S_IRWXG) | ((mode & stat.S_IRWXO) << 3)
    with suppress(OSError):
        os.fchmod(new_fd, mode)
    if sys.platform == "linux":
        acl = b""
        with suppress(OSError):  # most files have no ACL
            acl = os.getxattr(old_fd, _ACL)
        if new.st_gid != old.st_gid:
            acl = _name_group_in_acl(acl, old)
        if acl:
            with suppress(OSError):
                os.setxattr(new_fd, _ACL, acl)
    if new.st_uid != old.st_uid:
        with suppress(OSError):
            os.fchown(new_fd, old.st_uid, -1)


def _name_group_in_acl(acl: bytes, old: os.stat_result) -> bytes:
    """Return the old file's ACL, if any, with the owning group's rights in an entry of their own."""
    shifts = {_OWNER: 6, _OWNING_GROUP: 3, _MASK: 3, _OTHERS: 0}
    entries = {(tag, _NO_ID): (old.st_mode >> shift) & 0o7 for tag, shift in shifts.items()}
    for tag, rights, whose in _ACL_ENTRY.iter_unpack(acl.removeprefix(_ACL_VERSION)):
        entries[tag, whose] = rights
    named = _NAMED_GROUP, old.st_gid
    entries[named] = entries.get(named, 0) | entries[_OWNING_GROUP, _NO_ID]
    entries[_OWNING_GROUP, _NO_ID] = entries[_OTHERS, _NO_ID]
    packed = (_ACL_ENTRY.pack(tag, rights, whose) for (tag, whose), rights in sorted(entries.items()))
    return _ACL_VERSION + b"".join(packed)
