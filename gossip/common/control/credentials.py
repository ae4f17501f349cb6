"""Identify the user at the other end of a control socket, and decide how far to trust that user.

Both ends use SO_PEERCRED. A client refuses a socket that another user may have planted, and the server grants
write access only to root and its own user.
"""

import os
import pwd
import socket
import stat
import struct
import sys
from pathlib import Path

_LINKS_MAX = 40  # the kernel's limit for symlinks in one path
_CREDENTIALS = struct.Struct("3I")  # pid, uid and gid; on OpenBSD uid, gid and pid
_NOBODY = 65_534  # what a service with PrivateUsers= sees for all other users


class UntrustedSocketError(Exception):
    """Another user may have planted a socket. The message gives the reason."""


def trusted_uids(path: Path) -> set[int]:
    """Return the users that may listen at `path`: root, the current user, and possibly the socket's owner.

    The path is walked component by component, following symlinks. The owner is trusted only if no directory
    on the way is world-writable, like /tmp. Raise UntrustedSocketError if an entry of such a directory
    belongs to another user, and OSError if a component cannot be examined.
    """
    trusted = {0, os.geteuid()}
    here = Path("/")
    remaining = [*reversed(path.absolute().parts[1:])]
    links = 0
    is_world_writable = False
    while remaining and links <= _LINKS_MAX:
        name = remaining.pop()
        step = here.parent if name == ".." else here / name
        info = step.lstat()
        if here.lstat().st_mode & stat.S_IWOTH:
            is_world_writable = True
            if info.st_uid not in trusted:
                raise UntrustedSocketError(
                    f"{step} belongs to {user_name(info.st_uid)}, and {here} is world-writable"
                )
        if stat.S_ISLNK(info.st_mode):
            links += 1
            target = Path(os.readlink(step))
            here = Path("/") if target.is_absolute() else here
            remaining += reversed(target.parts[target.is_absolute() :])
        else:
            here = step
    return trusted if is_world_writable else {*trusted, here.lstat().st_uid}


def can_identify_peers() -> bool:
    """Return whether this process can distinguish its own user's clients from those of other users."""
    return hasattr(socket, "SO_PEERCRED") and os.geteuid() != _NOBODY


def has_write_access(sock: socket.socket) -> bool:
    """Return whether a client runs as root or as the node's user. Other clients may only read.

    Where peers cannot be identified, as on macOS, FreeBSD and NetBSD, every client has write access, because
    the socket is then open to its owner only.
    """
    return not can_identify_peers() or peer_uid(sock) in (0, os.geteuid())


def peer_uid(sock: socket.socket) -> int:
    """Return the user id of the process at the other end of a Unix socket. Requires SO_PEERCRED."""
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[0 if sys.platform.startswith("openbsd") else 1])


def peer_pid(sock: socket.socket) -> int:
    """Return the other end's PID in this process's PID namespace, or 0 if it has none there. Linux only."""
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[0])


def user_name(uid: int) -> str:
    """Return the login name for a user id, or `user N` if it has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"
