"""Where control sockets are: makes one, and finds those of running nodes.

Only its owner can open a socket. That of the machine's service is also for the service's group.

It waits by the standard library: `call` has to start fast, and nodes and `attach` have patched that library.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import socket
import stat
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from shlex import quote
from typing import Any

from gossip.control.credentials import (
    UntrustedSocketError,
    can_identify_peers,
    peer_uid,
    trusted_uids,
    user_name,
)
from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import Address, AddressError, parse_user_address

SERVICE_SOCKET = Path("/run/gossipd/control.sock")  # as the unit has it
SOCKET_DIR_VARIABLE = "GOSSIPD_SOCKET_DIR"  # if set, the only directory for default control sockets
_BACKLOG = 16
_PATH_BYTES_MAX = 103  # the strictest system allows 103 and a zero
_LOCK_TRIES, _LOCK_EVERY_S = 50, 0.02  # another start holds it for a moment only
_CONNECT_S, _CONNECT_EVERY_S = 2.0, 0.02  # while the node's queue of new clients is full
_HELLO_TIMEOUT_S = 0.2  # for one node of many to say its name
_SOCKETS_MAX = 256
_HELLO_BYTES_MAX = 65_536
LINE_MAX_BYTES = 32_768  # of a request; fits the longest command, even with every character escaped
_TEMP_DIRECTORIES = ("/tmp", "/dev/shm")
_EXPECTED_PRIVATE = "expected a folder with mode 0700 that belongs to you"


class SocketError(Exception):
    """A control socket can't be made or reached; the text is one line for the user."""


class UnusablePathError(SocketError):
    """This path takes no socket; another one may."""


class AmbiguousNodeError(SocketError):
    """Several nodes are running, and the user chose none."""


def _socket_file_name(address: Address) -> str:
    return f"{address.file_name}.sock"


def _socket_directories() -> list[Path]:
    """Return the folders for sockets, in the order in which they are tried and searched.

    Services often lack XDG_RUNTIME_DIR, TMPDIR may be too deep for a socket, and a container may have only
    /dev/shm. Nothing is written to find out.
    """
    if only := os.environ.get(SOCKET_DIR_VARIABLE):
        return [Path(only).absolute()]
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    found = {runtime: Path(runtime) / "gossipd"}
    for name in (os.environ.get("TMPDIR", ""), *_TEMP_DIRECTORIES):
        found.setdefault(name, Path(name) / f"gossipd-{os.geteuid()}")
    there = [folder for name, folder in found.items() if os.path.isabs(name) and os.path.isdir(name)]
    return there or [found[_TEMP_DIRECTORIES[0]]]


def may_use_service() -> bool:
    """Return whether the host's service counts as a candidate when no socket path is given."""
    return not os.environ.get(SOCKET_DIR_VARIABLE) and SERVICE_SOCKET.parent.exists()


def _is_private(folder: Path) -> bool:
    """Tell whether only this user can open a folder; elsewhere, others may have planted a socket."""
    try:
        found = folder.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077


def listen_for(address: Address) -> tuple[socket.socket, Path]:
    """Listen in the first folder that takes a socket for this node; raise SocketError if none does."""
    problems: list[UnusablePathError] = []
    for folder in _socket_directories():
        path = folder / _socket_file_name(address)
        try:
            return listen_at(path, is_default=True), path
        except UnusablePathError as problem:
            problems.append(problem)
    raise problems[0]


def listen_at(path: Path, *, is_default: bool) -> socket.socket:
    """Listen on a socket that only its owner can ever open; raise SocketError if that fails.

    The service's group can open the service's, too. The socket is made in a private folder and then moved,
    which also replaces a stale one in one step.
    """
    folder = path.parent
    if len(os.fsencode(path)) > _PATH_BYTES_MAX:
        raise UnusablePathError(f"{path}: expected a path of at most {_PATH_BYTES_MAX} bytes")
    try:
        if is_default:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not _is_private(folder):
                raise UnusablePathError(f"{folder}: {_EXPECTED_PRIVATE}")
        with _directory_lock(folder), tempfile.TemporaryDirectory(prefix=".", dir=folder) as private:
            _check_free(path)
            # A new socket always listens, so one that refuses is that of a killed process.
            for other in islice(folder.glob("*.sock"), _SOCKETS_MAX) if is_default else ():
                if _is_stale(other):
                    other.unlink(missing_ok=True)
            made = Path(private) / "s"
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                sock.bind(str(made))
                made.chmod(0o660 if path == SERVICE_SOCKET and can_identify_peers() else 0o600)
                sock.listen(_BACKLOG)
                made.replace(path)
            except OSError:
                sock.close()
                raise
            return sock
    except OSError as error:
        raise UnusablePathError(f"{path}: can't listen there ({error.strerror or error})") from None


@contextmanager
def _directory_lock(folder: Path) -> Iterator[None]:
    """Keep this user's other nodes out while this one checks a path and takes it.

    It locks a file that nobody else can open, because any user can lock a folder that is readable.
    """
    path = folder / f".gossipd-{os.geteuid()}.lock"
    for _ in range(_LOCK_TRIES):
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if has_inode(path, os.fstat(lock).st_ino):  # the last holder may have removed the file
                break
        os.close(lock)
        time.sleep(_LOCK_EVERY_S)
    else:
        raise SocketError(f"{path}: another process holds a lock on it")
    try:
        yield
    finally:
        path.unlink(missing_ok=True)
        os.close(lock)


def _check_free(path: Path) -> None:
    """Raise SocketError if there is something at a path, unless it is a socket without a listener."""
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise SocketError(f"{path}: is not a socket; choose another path")
    if not _is_stale(path):
        raise SocketError(f"{path}: another process listens there; choose another path")


def _is_stale(path: Path) -> bool:
    """Tell whether a socket has no listener, because its process was killed; never waits."""
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as sock:
        sock.setblocking(False)
        return bool(sock.connect_ex(str(path)) == errno.ECONNREFUSED)


def has_inode(path: Path, inode: int) -> bool:
    with suppress(OSError):
        return path.lstat().st_ino == inode
    return False


def connect(path: Path) -> socket.socket:
    """Connect to a control socket; raise SocketError, caused by the OSError, if that fails.

    Nothing is said to a socket that another user may have planted.
    """
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        trusted = trusted_uids(path)
        _connect_with_retry(sock, str(path), time.monotonic() + _CONNECT_S)
        if hasattr(socket, "SO_PEERCRED") and (peer := peer_uid(sock)) not in trusted:
            raise UntrustedSocketError(f"{user_name(peer)} listens there")
        sock.settimeout(None)  # a command may take long
    except OSError as error:
        sock.close()
        raise SocketError(f"{path}: {_describe_connect_error(error, path)}") from error
    except UntrustedSocketError as why:
        sock.close()
        raise SocketError(
            f"{path}: not used, because {why}; if it is your node, call it as its user"
        ) from None
    return sock


def _describe_connect_error(error: OSError, path: Path) -> str:
    if error.errno in (errno.ENOENT, errno.ECONNREFUSED):
        return "no node listens there"
    if isinstance(error, PermissionError) and path == SERVICE_SOCKET:
        with suppress(OSError, KeyError):
            owner, group = path.parent.owner(), path.parent.group()
            return f"only {owner}, root and members of the group {group} can ask this machine's node"
    return f"can't be reached ({error.strerror or error})"


def _connect_with_retry(sock: socket.socket, path: str, deadline: float) -> None:
    """Connect, and try again while the node's queue is full: no system call waits for that."""
    sock.setblocking(False)
    while True:
        try:
            sock.connect(path)
            return
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise TimeoutError("timed out") from None
        time.sleep(_CONNECT_EVERY_S)


def connect_to_node(target: str | None, option_name: str = "--socket") -> socket.socket:
    """Connect to the node at a path or an address, or of this name or port.

    Without any, take this user's only one or, if there is none, the machine's service. Raise SocketError if
    there is none either, Ambiguous if there are several; `choice` is how the user names one.
    """
    return locate_node(target, option_name)[0]


def locate_node(target: str | None, option_name: str = "--socket") -> tuple[socket.socket, str | None]:
    """Connect as `reach` does. Return also what leads to the same node later, or None for its address."""
    if target is not None:
        path = _resolve_target(target, option_name)
        return connect(path), target if ":" in target else str(path)  # it may get another name
    live = {}
    for path in _list_sockets():
        with suppress(SocketError):
            live[path] = connect(path)
    if len(live) == 1:
        return live.popitem()[1], None
    for sock in live.values():
        sock.close()
    if live:
        service = [str(SERVICE_SOCKET)] if may_use_service() and _read_hello(SERVICE_SOCKET) else []
        listed = ", ".join([*_target_names(live), *service])
        raise AmbiguousNodeError(f"several nodes are running; choose one with {option_name}: {listed}")
    if may_use_service():
        return connect(SERVICE_SOCKET), str(SERVICE_SOCKET)
    loose = [folder for folder in _socket_directories() if os.path.exists(folder) and not _is_private(folder)]
    why = "".join(f"; {folder}: {_EXPECTED_PRIVATE}" for folder in loose)
    raise SocketError(
        f"found no running node of yours in {' or '.join(map(str, _socket_directories()))}{why}"
    )


def _resolve_target(where: str, choice: str) -> Path:
    """Return the socket that a user has chosen by its path, or by its node's address, name or port."""
    path = _socket_path(where)
    if "/" in where or os.path.exists(path):
        return path
    if where.isdigit():
        called = [path for path in _list_sockets() if path.stem.endswith(f"_{where}")]
    else:
        called = [
            path
            for path in _list_sockets()
            if ":" not in where and _read_hello(path).get("name") == normalize_text(where)
        ]
    if len(called) > 1:
        listed = ", ".join(map(_address_or_path, called))
        raise AmbiguousNodeError(
            f"{len(called)} nodes are called {where}; choose one with {choice}: {listed}"
        )
    if called:
        return called[0]
    if may_use_service() and _is_service(where):
        return SERVICE_SOCKET
    if path != Path(where).expanduser() or path.suffix == ".sock":  # an address or a path
        return path
    silent = "".join(
        f"; {_address_or_path(path)} doesn't answer" for path in _list_sockets() if _is_unresponsive(path)
    )
    running = ", ".join(
        _target_names(path for path in _list_sockets() if _read_hello(path, _HELLO_TIMEOUT_S))
    )
    others = f"; running: {running}" if running else ""
    raise SocketError(f"no running node of yours is called {printable(where)}{others}{silent}")


def _is_service(where: str) -> bool:
    """Tell whether the machine's service has this address, name or port."""
    hello = _read_hello(SERVICE_SOCKET)
    address = str(hello.get("node", ""))
    with suppress(AddressError):
        return address == str(parse_user_address(where))
    return normalize_text(where) in (address.rpartition(":")[2], hello.get("name"))


def local_target_at(address: str) -> str:
    """Return how this user chooses the node that they run at an address, or nothing if there is none."""
    there = [
        path
        for path in _list_sockets()
        if _address_or_path(path) == address and _read_hello(path, _HELLO_TIMEOUT_S)
    ]
    return "".join(_target_names(there))


def _socket_path(where: str) -> Path:
    """Turn an address into the path of its node's socket; anything else is a path."""
    try:
        name = _socket_file_name(parse_user_address(where))
    except AddressError:
        return Path(where).expanduser()
    there = [folder for folder in _socket_directories() if os.path.exists(folder / name)]
    private = next(filter(_is_private, there), None)
    if there and private is None:
        raise SocketError(
            f"{there[0] / name}: not used, because anybody may answer there; {_EXPECTED_PRIVATE}"
        )
    return (private or _socket_directories()[0]) / name


def _address_or_path(path: Path) -> str:
    """Return the address that leads to a socket, or else its path."""
    address = str(Address.from_file_name(path.stem))
    return address if _socket_path(address) == path else str(path)


def _list_sockets() -> list[Path]:
    private = [folder for folder in _socket_directories() if _is_private(folder)]
    return sorted(path for folder in private for path in folder.glob("*.sock"))[:_SOCKETS_MAX]


def _target_names(paths: Iterable[Path]) -> list[str]:
    """Return what the user can type to choose each of these: its name or, if that is unclear, its address."""
    names = {
        path: normalize_text(str(_read_hello(path, _HELLO_TIMEOUT_S).get("name") or "")) for path in paths
    }
    unclear = {name for name, times in Counter(names.values()).items() if times > 1 or name.isdigit()}
    return [
        _address_or_path(path)
        if name in ("", *unclear) or ":" in name or "/" in name
        else quote(printable(name))
        for path, name in names.items()
    ]


def _is_unresponsive(path: Path) -> bool:
    """Tell whether a node listens at a socket, but says nothing."""
    with suppress(SocketError):
        connect(path).close()
        return not _read_hello(path, _HELLO_TIMEOUT_S)
    return False


def _read_hello(path: Path, within_s: float = _CONNECT_S) -> dict[str, Any]:
    """Return what a node says at first, or nothing if none answers."""
    with suppress(SocketError, OSError, ValueError, RecursionError), closing(connect(path)) as sock:
        sock.settimeout(within_s)
        with sock.makefile("rb") as file:
            hello = json.loads(file.readline(_HELLO_BYTES_MAX))
            return hello if isinstance(hello, dict) else {}
    return {}
