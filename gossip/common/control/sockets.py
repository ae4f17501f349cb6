"""Create control sockets, and connect to them. `targets.py` finds those of running nodes.

By default a socket is named after its node's address and lies in a directory private to the user. Only its
owner can open it, except that the system service's socket is also open to the service's group.

These are standard, blocking sockets, because `call` must start fast and the library does without gevent.
"""

import errno
import fcntl
import os
import socket
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path

from gossip.common.control.credentials import (
    UntrustedSocketError,
    can_identify_peers,
    peer_uid,
    trusted_uids,
    user_name,
)
from gossip.common.util.running_node import sleep
from gossip.core.wire.address import Address

SERVICE_SOCKET = Path("/run/gossipd/control.sock")  # must match the systemd unit
SOCKET_DIR_VARIABLE = "GOSSIPD_SOCKET_DIR"  # if set, the only directory for default control sockets
_BACKLOG = 1024  # all workers of a web server may connect at once
_PATH_BYTES_MAX = 103  # the shortest sun_path holds 103 bytes and a NUL
_LOCK_TRIES = 50  # another starting node holds the lock only briefly
_LOCK_EVERY_S = 0.02
CONNECT_S = 2.0  # how long to retry while the node's listen backlog is full
_CONNECT_EVERY_S = 0.02
SOCKETS_MAX = 256
LINE_MAX_BYTES = 32_768  # of a request; fits the longest command, even with every character escaped
STOPPING_REFUSAL = "{} is stopping"  # the answer to a command that was not run, with the address
_TEMP_DIRECTORIES = ("/tmp", "/dev/shm")
EXPECTED_PRIVATE = "expected a directory that you own, with mode 0700"


class SocketError(Exception):
    """A control socket cannot be created or reached. The message is one line for the user."""


class UnusablePathError(SocketError):
    """A socket cannot be created at this path, but another directory may work."""


def socket_file_name(address: Address) -> str:
    return f"{address.file_name}.sock"


def socket_directories() -> list[Path]:
    """Return the directories for default sockets, in the order in which they are tried and searched.

    There are several because services often lack XDG_RUNTIME_DIR, TMPDIR may be too long for a socket path,
    and a container may have only /dev/shm. GOSSIPD_SOCKET_DIR replaces them all. Nothing is created here.
    """
    if only := os.environ.get(SOCKET_DIR_VARIABLE):
        return [Path(only).absolute()]
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    by_parent = {runtime: Path(runtime) / "gossipd"}
    for name in (os.environ.get("TMPDIR", ""), *_TEMP_DIRECTORIES):
        by_parent.setdefault(name, Path(name) / f"gossipd-{os.geteuid()}")
    existing = [
        directory for name, directory in by_parent.items() if os.path.isabs(name) and os.path.isdir(name)
    ]
    return existing or [by_parent[_TEMP_DIRECTORIES[0]]]


def is_private(directory: Path) -> bool:
    """Return whether only this user can open the directory. Any other may hold a planted socket."""
    try:
        info = directory.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(info.st_mode) and info.st_uid == os.geteuid() and not info.st_mode & 0o077


def listen_for(address: Address) -> tuple[socket.socket, Path]:
    """Listen on a node's default socket in the first usable directory; return the socket and its path.

    Raise SocketError if no directory is usable or the path is taken.
    """
    problems: list[UnusablePathError] = []
    for directory in socket_directories():
        path = directory / socket_file_name(address)
        try:
            return listen_at(path, is_default=True), path
        except UnusablePathError as problem:
            problems.append(problem)
    raise problems[0]


def listen_at(path: Path, *, is_default: bool) -> socket.socket:
    """Listen on a socket at `path` that only its owner, and for the service its group, can ever open.

    The socket is bound in a private temporary directory, given its mode, and renamed into place, which also
    replaces a stale socket atomically. With `is_default`, the directory is created if needed, must be
    private, and is cleared of stale sockets. Raise SocketError on failure.
    """
    directory = path.parent
    if len(os.fsencode(path)) > _PATH_BYTES_MAX:
        raise UnusablePathError(f"{path}: expected a path of at most {_PATH_BYTES_MAX} bytes")
    try:
        if is_default:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not is_private(directory):
                raise UnusablePathError(f"{directory}: {EXPECTED_PRIVATE}")
        # The search wakes every running node, which takes too long to make other starting nodes wait for it.
        others = islice(directory.glob("*.sock"), SOCKETS_MAX) if is_default else ()
        stale = [other for other in others if _is_stale(other)]
        with _directory_lock(directory), tempfile.TemporaryDirectory(prefix=".", dir=directory) as private:
            _check_free(path)
            for other in filter(_is_stale, stale):  # its node may have started again meanwhile
                other.unlink(missing_ok=True)
            bound = Path(private) / "s"
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                sock.bind(str(bound))
                bound.chmod(0o660 if path == SERVICE_SOCKET and can_identify_peers() else 0o600)
                sock.listen(_BACKLOG)  # before the rename, so that only a stale socket refuses
                bound.replace(path)
            except OSError:
                sock.close()
                raise
            return sock
    except OSError as error:
        raise UnusablePathError(f"{path}: can't listen there ({error.strerror or error})") from None


@contextmanager
def _directory_lock(directory: Path) -> Iterator[None]:
    """Hold a lock that excludes this user's other nodes while a socket path is checked and claimed.

    It locks a private file rather than the directory, because any user can lock a readable directory. Raise
    SocketError if the lock is not free within a second.
    """
    path = directory / f".gossipd-{os.geteuid()}.lock"
    for _ in range(_LOCK_TRIES):
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if has_inode(path, os.fstat(lock).st_ino):  # the last holder may have removed the file
                break
        os.close(lock)
        sleep(_LOCK_EVERY_S)
    else:
        raise SocketError(f"{path}: another process holds a lock on it")
    try:
        yield
    finally:
        path.unlink(missing_ok=True)
        os.close(lock)


def _check_free(path: Path) -> None:
    """Raise SocketError if anything other than a stale socket exists at the path."""
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise SocketError(f"{path}: is not a socket; choose another path")
    if not _is_stale(path):
        raise SocketError(f"{path}: another process is listening there; choose another path")


def _is_stale(path: Path) -> bool:
    """Return whether a socket refuses connections, as it does after its process was killed. Never blocks."""
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as sock:
        sock.setblocking(False)
        return bool(sock.connect_ex(str(path)) == errno.ECONNREFUSED)


def has_inode(path: Path, inode: int) -> bool:
    """Return whether the path exists and still has this inode, without following a final symlink."""
    with suppress(OSError):
        return path.lstat().st_ino == inode
    return False


def connect(path: Path) -> socket.socket:
    """Connect to the control socket at `path`, and return a blocking socket on which nothing has been sent.

    Raise SocketError if the connection fails, with the OSError as its cause, or if an untrusted user may have
    planted the socket.
    """
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        trusted = trusted_uids(path)
        _connect_with_retry(sock, str(path), time.monotonic() + CONNECT_S)
        if hasattr(socket, "SO_PEERCRED") and (peer := peer_uid(sock)) not in trusted:
            raise UntrustedSocketError(f"{user_name(peer)} is listening there")
        sock.settimeout(None)  # a command may take long
    except OSError as error:
        sock.close()
        raise SocketError(f"{path}: {_describe_connect_error(error, path)}") from error
    except UntrustedSocketError as why:
        sock.close()
        raise SocketError(
            f"{path}: not used, because {why}; if it is your node, run this command as that node's user"
        ) from None
    return sock


def claim_reserved_slot(sock: socket.socket) -> None:
    """Mark a new connection as the operator's, which a node serves even if programs occupy all its slots.

    The node ignores the empty line. A broken connection is reported by the next read.
    """
    with suppress(OSError):
        sock.sendall(b"\n")


def _describe_connect_error(error: OSError, path: Path) -> str:
    """Explain to the user why connecting to the socket at `path` failed."""
    if error.errno in (errno.ENOENT, errno.ECONNREFUSED):
        return "no node is listening there"
    if isinstance(error, PermissionError) and path == SERVICE_SOCKET:
        with suppress(OSError, KeyError):
            owner = path.parent.owner()
            group = path.parent.group()
            return f"only {owner}, root and members of the group {group} can access this host's node"
    return f"can't be reached ({error.strerror or error})"


def _connect_with_retry(sock: socket.socket, path: str, deadline: float) -> None:
    """Connect, polling while the backlog is full. Raise TimeoutError at the monotonic `deadline`."""
    sock.setblocking(False)
    while True:
        try:
            sock.connect(path)
            return
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise TimeoutError("timed out") from None
        sleep(_CONNECT_EVERY_S)
