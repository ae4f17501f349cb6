"""Create control sockets, and find and connect to those of running nodes.

By default a socket is named after its node's address and lies in a directory private to the user. Only its
owner can open it, except that the system service's socket is also open to the service's group.

Blocking calls use the standard library rather than gevent. `call` must start fast, and in nodes and `attach`
gevent has patched the standard library anyway.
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

from gossip.common.control.credentials import (
    UntrustedSocketError,
    can_identify_peers,
    peer_uid,
    trusted_uids,
    user_name,
)
from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import Address, AddressError, parse_user_address

SERVICE_SOCKET = Path("/run/gossipd/control.sock")  # must match the systemd unit
SOCKET_DIR_VARIABLE = "GOSSIPD_SOCKET_DIR"  # if set, the only directory for default control sockets
_BACKLOG = 1024  # all workers of a web server may connect at once
_PATH_BYTES_MAX = 103  # the shortest sun_path holds 103 bytes and a NUL
_LOCK_TRIES = 50  # another starting node holds the lock only briefly
_LOCK_EVERY_S = 0.02
_CONNECT_S = 2.0  # how long to retry while the node's listen backlog is full
_CONNECT_EVERY_S = 0.02
_HELLO_TIMEOUT_S = 0.2  # per node, when many are asked for their names
_SOCKETS_MAX = 256
_HELLO_BYTES_MAX = 65_536
LINE_MAX_BYTES = 32_768  # of a request; fits the longest command, even with every character escaped
_TEMP_DIRECTORIES = ("/tmp", "/dev/shm")
_EXPECTED_PRIVATE = "expected a directory that you own, with mode 0700"


class SocketError(Exception):
    """A control socket cannot be created or reached. The message is one line for the user."""


class UnusablePathError(SocketError):
    """A socket cannot be created at this path, but another directory may work."""


class AmbiguousNodeError(SocketError):
    """Several running nodes match, and the user must choose one."""


def _socket_file_name(address: Address) -> str:
    return f"{address.file_name}.sock"


def _socket_directories() -> list[Path]:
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


def may_use_service() -> bool:
    """Return whether to consider the system service's socket when no socket path is given."""
    return not os.environ.get(SOCKET_DIR_VARIABLE) and SERVICE_SOCKET.parent.exists()


def _is_private(directory: Path) -> bool:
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
    for directory in _socket_directories():
        path = directory / _socket_file_name(address)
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
            if not _is_private(directory):
                raise UnusablePathError(f"{directory}: {_EXPECTED_PRIVATE}")
        with _directory_lock(directory), tempfile.TemporaryDirectory(prefix=".", dir=directory) as private:
            _check_free(path)
            # A socket listens before it is renamed into place, so one that refuses is stale.
            for other in islice(directory.glob("*.sock"), _SOCKETS_MAX) if is_default else ():
                if _is_stale(other):
                    other.unlink(missing_ok=True)
            bound = Path(private) / "s"
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                sock.bind(str(bound))
                bound.chmod(0o660 if path == SERVICE_SOCKET and can_identify_peers() else 0o600)
                sock.listen(_BACKLOG)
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
        time.sleep(_LOCK_EVERY_S)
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
        _connect_with_retry(sock, str(path), time.monotonic() + _CONNECT_S)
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
        time.sleep(_CONNECT_EVERY_S)


def connect_to_node(target: str | None, option_name: str = "--socket") -> socket.socket:
    """Connect to the node that `target` names: a socket path, an address, a node name or a port.

    If `target` is None, use the only running node: one of this user's, or the system service. Raise
    SocketError if no node is found, or AmbiguousNodeError, which mentions `option_name`, if several are.
    """
    return locate_node(target, option_name)[0]


def locate_node(target: str | None, option_name: str = "--socket") -> tuple[socket.socket, str | None]:
    """Connect as `connect_to_node` does, and also return a target that reaches the same node later.

    That target is None if the node's address will do.
    """
    if target is not None:
        path = resolve_target(target, option_name)
        return connect(path), target if ":" in target else str(path)  # the node may be renamed
    # Neither the service nor a user's node may win by default. A forgotten trial node would get the `drain`
    # before a reboot, or the service would get the `stop` that ends a trial.
    live = {}
    failures = {}
    for path in _list_candidates():
        try:
            live[path] = connect(path)
        except SocketError as error:
            failures[path] = error
    if len(live) == 1:
        path, sock = live.popitem()
        return sock, str(path) if path == SERVICE_SOCKET else None
    for sock in live.values():
        sock.close()
    if live:
        choices = ", ".join(_target_names(live))
        raise AmbiguousNodeError(f"several nodes are running; choose one with {option_name}: {choices}")
    if SERVICE_SOCKET in failures:
        raise failures[SERVICE_SOCKET]
    not_private = [
        directory
        for directory in _socket_directories()
        if os.path.exists(directory) and not _is_private(directory)
    ]
    reasons = [f"{directory}: {_EXPECTED_PRIVATE}" for directory in not_private]
    for path, failure in islice(failures.items(), 1):
        is_stale = isinstance(failure.__cause__, ConnectionRefusedError)
        reasons.append(f"{path} is left over from a node that was killed" if is_stale else str(failure))
    why = "".join(f"; {reason}" for reason in reasons)
    raise SocketError(
        f"found no running node of yours in {' or '.join(map(str, _socket_directories()))}{why}"
    )


def resolve_target(target: str, option_name: str = "--socket") -> Path:
    """Return the socket path for a path, address, node name or port. The socket may not exist.

    Raise AmbiguousNodeError if several nodes have that name or port, and SocketError if none has.
    """
    if not target:
        raise SocketError(f"{option_name} is empty; expected a node's name, port, ip:port or control socket")
    path = _socket_path(target)
    with suppress(OSError, ValueError):  # any other file in the working directory must not hide a node's name
        if stat.S_ISSOCK(path.stat().st_mode):
            return path
    if "/" in target:
        return path
    if target.isdigit():
        matches = [path for path in list_sockets() if path.stem.endswith(f"_{target}")]
    else:
        matches = [
            path
            for path in list_sockets()
            if ":" not in target and _read_hello(path).get("name") == normalize_text(target)
        ]
    if may_use_service() and _is_service(target):  # a trial node may well have the service's name or port
        matches.append(SERVICE_SOCKET)
    if len(matches) > 1:
        choices = ", ".join(map(_address_or_path, matches))
        match = "have port" if target.isdigit() else "are named"
        raise AmbiguousNodeError(
            f"{len(matches)} nodes {match} {target}; choose one with {option_name}: {choices}"
        )
    if matches:
        return matches[0]
    if path != Path(target).expanduser() or path.suffix == ".sock":  # an address or a path
        return path
    unidentified = "".join(map(_describe_unidentified, list_sockets()))
    responding = [path for path in _list_candidates() if _read_hello(path, _HELLO_TIMEOUT_S)]
    running = ", ".join(_target_names(responding))
    others = f"; running: {running}" if running else ""
    match = "has port" if target.isdigit() else "is named"
    raise SocketError(f"no running node of yours {match} {printable(target)}{others}{unidentified}")


def find_node_address(target: str, option_name: str) -> Address:
    """Return the address of the running node that `target` names. Raise SocketError; see `resolve_target`."""
    path = resolve_target(target, option_name)
    hello = _read_hello(path)
    if "node" not in hello:
        raise SocketError(f"no node answers at {printable(str(path))}")
    return Address.parse(hello["node"])


def _is_service(target: str) -> bool:
    """Return whether the system service is running with this address, name or port."""
    hello = _read_hello(SERVICE_SOCKET)
    address = str(hello.get("node", ""))
    with suppress(AddressError):
        return address == str(parse_user_address(target))
    return normalize_text(target) in (address.rpartition(":")[2], hello.get("name"))


def local_target_at(address: str) -> str:
    """Return the name or address that selects this user's node at `address`, or "" if none runs there."""
    paths = [
        path
        for path in list_sockets()
        if _address_or_path(path) == address and _read_hello(path, _HELLO_TIMEOUT_S)
    ]
    return "".join(_target_names(paths))


def _socket_path(target: str) -> Path:
    """Return the default socket path for an address, and take any other text as a path.

    Raise SocketError if the address has a socket only in a directory that is not private.
    """
    try:
        name = _socket_file_name(parse_user_address(target))
    except AddressError:
        return Path(target).expanduser()
    existing = [directory for directory in _socket_directories() if os.path.exists(directory / name)]
    private = next(filter(_is_private, existing), None)
    if existing and private is None:
        raise SocketError(
            f"{existing[0] / name}: not used, because any user could be listening there; {_EXPECTED_PRIVATE}"
        )
    return (private or _socket_directories()[0]) / name


def _address_or_path(path: Path) -> str:
    """Return the address that resolves to this socket or, if it resolves to another, the socket's path."""
    if path == SERVICE_SOCKET:
        return str(path)
    address = str(Address.from_file_name(path.stem))
    return address if _socket_path(address) == path else str(path)


def list_sockets() -> list[Path]:
    """Return the socket files in this user's private socket directories, stale ones included."""
    private = [directory for directory in _socket_directories() if _is_private(directory)]
    return sorted(path for directory in private for path in directory.glob("*.sock"))[:_SOCKETS_MAX]


def _list_candidates() -> list[Path]:
    """Return the sockets among which a command without a target chooses."""
    service = [SERVICE_SOCKET] if may_use_service() else []
    return [*list_sockets(), *service]


def _target_names(paths: Iterable[Path]) -> list[str]:
    """Return what a user can type to select each socket: its node's name if unambiguous, else its address.

    The service is given by its path, which shows that it is the service.
    """
    names = {
        path: normalize_text(str(_read_hello(path, _HELLO_TIMEOUT_S).get("name") or "")) for path in paths
    }
    ambiguous = {name for name, times in Counter(names.values()).items() if times > 1 or name.isdigit()}
    return [
        _address_or_path(path)
        if path == SERVICE_SOCKET or name in ("", *ambiguous) or ":" in name or "/" in name
        else quote(printable(name))
        for path, name in names.items()
    ]


def _describe_unidentified(path: Path) -> str:
    """Return a clause for an error message if a socket accepts connections but sends no greeting, else ""."""
    with suppress(SocketError):
        connect(path).close()
        hello = _read_hello(path, _HELLO_TIMEOUT_S)
        if "problem" in hello:
            return (
                f"; {_address_or_path(path)} refused the connection: {printable(str(hello['problem']), 200)}"
            )
        if not hello:
            return f"; {_address_or_path(path)} is not responding"
    return ""


def _read_hello(path: Path, within_s: float = _CONNECT_S) -> dict[str, Any]:
    """Connect to a socket and return the node's greeting, or an empty dict on any failure."""
    with suppress(SocketError, OSError, ValueError, RecursionError), closing(connect(path)) as sock:
        claim_reserved_slot(sock)
        sock.settimeout(within_s)
        with sock.makefile("rb") as file:
            hello = json.loads(file.readline(_HELLO_BYTES_MAX))
            return hello if isinstance(hello, dict) else {}
    return {}
