"""Write the files of `follow`, so that their readers never see half of a version."""

import errno
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import NamedTuple

from gossip.common.usage.arguments import print_warnings
from gossip.common.util.atomic_file import replace_atomically

# A file that cannot be replaced for one of these reasons may still be writable in place. EINVAL is for an
# owner that has no ID in this container.
_IN_PLACE_ERRNOS = (errno.EBUSY, errno.EROFS, errno.EACCES, errno.EPERM, errno.EINVAL, errno.ENOTSUP)
_ACL = "system.posix_acl_access"
_ACL_OWNING_GROUP = 0x04  # the tag of the entry `group::`
_CONTENT_ATTRIBUTES = ("security.ima", "security.evm", "security.capability")  # void for another content


class Permissions(NamedTuple):
    """Who may read and write a file. The extended `attributes` include its ACL and its SELinux label."""

    uid: int
    gid: int
    mode: int
    attributes: dict[str, bytes]


def read_permissions(file: Path | int) -> Permissions | None:
    """Return the permissions of a path or descriptor, or None if there is no such file. Raises OSError."""
    try:
        status = os.stat(file)
    except FileNotFoundError:
        return None
    names: list[str] = []
    with suppress(AttributeError, OSError):  # only Linux has them, and not on every file system
        names = os.listxattr(file)
    attributes = {name: os.getxattr(file, name) for name in names if name not in _CONTENT_ATTRIBUTES}
    return Permissions(status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode), attributes)


def write_file(path: Path, data: bytes, permissions: Permissions | None = None) -> None:
    """Replace a file atomically, keeping its permissions. Raises OSError.

    A new file gets `permissions`, as far as this user can give them, or else those that the umask and the
    directory give it. A file is overwritten in place if it cannot be replaced, such as a container's
    bind-mounted /etc/hosts, or if this user cannot give its permissions to a successor.
    """
    try:
        existing = read_permissions(path)
        permissions = existing or permissions
        # Private at first, because a program that opens the file now could still read it after the chmod.
        with replace_atomically(path, _name_temporary(path), 0o600 if permissions else 0o666) as file:
            if permissions and not existing:
                permissions = _adapt_to_user(path, file.fileno(), permissions)
            if permissions:
                _apply_permissions(file.fileno(), permissions)
            file.write(data)
    except OSError as error:
        if error.errno not in _IN_PLACE_ERRNOS or not path.exists():
            raise
        with os.fdopen(os.open(path, os.O_WRONLY), "wb") as file:
            file.write(data)
            file.truncate()


def _adapt_to_user(path: Path, fd: int, wanted: Permissions) -> Permissions:
    """Return the permissions that this user can give the new file `fd`. Warn if somebody loses rights.

    Only root can give a file away. Other users can assign their own groups, or keep that of a setgid
    directory. Failing that, the file has the default group, which must not gain the rights of the wanted one.
    """
    with suppress(OSError):
        os.chown(fd, -1, wanted.gid)
        os.chown(fd, wanted.uid, -1)
    created = os.stat(fd)
    possible = wanted._replace(uid=created.st_uid, gid=created.st_gid)
    if possible.uid != wanted.uid and (wanted.mode >> 6) & ~wanted.mode & 0o7:
        warning = f"{path} was created without its former owner (ID {wanted.uid}); restore that with chown"
        print_warnings([warning])
    if possible.gid == wanted.gid:
        return possible
    limited = _limit_group(possible)
    if limited != possible:
        warning = (
            f"{path} was created without its former group (ID {wanted.gid}), which loses its rights; "
            "restore them with chgrp and chmod, and add the user of `follow` to that group"
        )
        print_warnings([warning])
    return limited


def _limit_group(permissions: Permissions) -> Permissions:
    """Return `permissions` with the rights of "other" for the owning group."""
    other = permissions.mode & 0o7
    if _ACL not in permissions.attributes:
        return permissions._replace(mode=permissions.mode & ~0o070 | other << 3)
    acl = bytearray(permissions.attributes[_ACL])
    for offset in range(4, len(acl), 8):  # a version, then entries of tag, rights and ID
        if struct.unpack_from("<H", acl, offset) == (_ACL_OWNING_GROUP,):
            struct.pack_into("<H", acl, offset + 2, other)
    return permissions._replace(attributes=permissions.attributes | {_ACL: bytes(acl)})


def _apply_permissions(fd: int, wanted: Permissions) -> None:
    """Give a new file exactly these permissions. Raises OSError.

    With an ACL, the group's bits of the mode are only a mask. Without the ACL, they would give the owning
    group the rights of every named user. Likewise they would bring to life an ACL that the file has inherited
    from its directory.
    """
    created = read_permissions(fd)
    inherited = created.attributes if created else {}
    os.chown(fd, wanted.uid, wanted.gid)
    if _ACL in inherited:
        os.removexattr(fd, _ACL)
    # The ACL comes last, because it may take away the right to set the other attributes.
    for name in sorted(wanted.attributes, key=lambda name: name == _ACL):
        if name == _ACL or wanted.attributes[name] != inherited.get(name):  # SELinux may forbid relabelling
            os.setxattr(fd, name, wanted.attributes[name])
    os.chmod(fd, wanted.mode)


def write_private_file(path: Path, data: bytes) -> None:
    """Replace `path` atomically with a file that only this user can read. Raises OSError."""
    with replace_atomically(path, _name_temporary(path), 0o600) as file:
        file.write(data)


def list_outputs_with(directory: Path, suffix: str) -> set[Path]:
    """Return the files in `directory` that have a companion `.NAME.suffix`."""
    outputs = (directory / path.stem[1:] for path in directory.glob(f".*.{suffix}"))
    return set(filter(os.path.isfile, outputs))


def _name_temporary(path: Path) -> Path:
    return path.with_name(f".{path.name}.{token_hex(4)}.tmp")
