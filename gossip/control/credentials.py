"""TODO: split from gossip/control/sockets.py."""

from __future__ import annotations

import os
import pwd
import socket
import stat
import struct
import sys
from pathlib import Path

# The user at the other end of a control socket.

_LINKS_MAX = 40  # as many as the system follows
_CREDENTIALS = struct.Struct("3I")  # pid, uid and gid; on OpenBSD uid, gid and pid
_NOBODY = 65_534  # what a service with PrivateUsers= sees for all other users


class UntrustedSocketError(Exception):
    """A socket isn't to be trusted; the text says why."""


def trusted_uids(path: Path) -> set[int]:
    """Return the users who may answer at a path: this one, root and, if nobody else could make it, its owner.

    In a folder such as /tmp anybody can make what isn't there yet. Raise Planted if somebody else did.
    """
    trusted = {0, os.geteuid()}
    here, ahead, links, is_open_to_all = Path("/"), [*reversed((Path.cwd() / path).parts[1:])], 0, False
    while ahead and links <= _LINKS_MAX:
        name = ahead.pop()
        step = here.parent if name == ".." else here / name
        found = step.lstat()
        if here.lstat().st_mode & stat.S_IWOTH:
            is_open_to_all = True
            if found.st_uid not in trusted:
                raise UntrustedSocketError(
                    f"{step} belongs to {user_name(found.st_uid)}, and anybody can write to {here}"
                )
        if stat.S_ISLNK(found.st_mode):
            links += 1
            target = Path(os.readlink(step))
            here = Path("/") if target.is_absolute() else here
            ahead += reversed(target.parts[target.is_absolute() :])
        else:
            here = step
    return trusted if is_open_to_all else {*trusted, here.lstat().st_uid}


def can_identify_peers() -> bool:
    """Tell whether a node can tell clients of its own user from those of others."""
    return hasattr(socket, "SO_PEERCRED") and os.geteuid() != _NOBODY


def has_write_access(sock: socket.socket) -> bool:
    """Tell whether a client belongs to root or the node's own user; others may only read.

    Where the system doesn't say so, as on macOS, FreeBSD and NetBSD, no others can open the socket.
    """
    return not can_identify_peers() or peer_uid(sock) in (0, os.geteuid())


def peer_uid(sock: socket.socket) -> int:
    said = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(said)[0 if sys.platform.startswith("openbsd") else 1])


def user_name(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"
