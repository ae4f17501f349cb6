"""Find the control socket of the running node that a target names: a path, address, node name or port.

Only clients need this. A node just listens, with `sockets.py`.
"""

import json
import os
import socket
import stat
from collections import Counter
from collections.abc import Iterable
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from shlex import quote
from typing import Any

from gossip.common.control import sockets
from gossip.common.control.sockets import SOCKET_DIR_VARIABLE, SocketError, claim_reserved_slot, connect
from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import Address, AddressError, parse_user_address

_HELLO_TIMEOUT_S = 0.2  # per node, when many are asked for their names
_HELLO_BYTES_MAX = 65_536


class AmbiguousNodeError(SocketError):
    """Several running nodes match, and the user must choose one."""


class NoNodeError(SocketError):
    """No running node matches."""


def may_use_service() -> bool:
    """Return whether to consider the system service's socket when no socket path is given."""
    return not os.environ.get(SOCKET_DIR_VARIABLE) and sockets.SERVICE_SOCKET.parent.exists()


def connect_to_node(target: str | None, *, only_reads: bool = False) -> socket.socket:
    """Connect to the node that `target` names: a socket path, an address, a node name or a port.

    If `target` is None, use the only running node: one of this user's, or the system service. A client
    that `only_reads` may also use the only node that is no program's. Raise SocketError if no node is found,
    or AmbiguousNodeError if several are.
    """
    return locate_node(target, only_reads=only_reads)[0]


def locate_node(
    target: str | None, option_name: str = "--socket", *, only_reads: bool = False
) -> tuple[socket.socket, str | None]:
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
        return sock, str(path) if path == sockets.SERVICE_SOCKET else None
    for sock in live.values():
        sock.close()
    hosts = [path for path in live if only_reads and not _read_hello(path).get("is_program")]
    if len(hosts) == 1:
        return connect(hosts[0]), str(hosts[0])
    if live:
        choices = ", ".join(_target_names(live))
        raise AmbiguousNodeError(f"several nodes are running; choose one with {option_name}: {choices}")
    if sockets.SERVICE_SOCKET in failures:
        raise failures[sockets.SERVICE_SOCKET]
    not_private = [
        directory
        for directory in sockets.socket_directories()
        if os.path.exists(directory) and not sockets.is_private(directory)
    ]
    reasons = [f"{directory}: {sockets.EXPECTED_PRIVATE}" for directory in not_private]
    for path, failure in islice(failures.items(), 1):
        is_stale = isinstance(failure.__cause__, ConnectionRefusedError)
        reasons.append(f"{path} is left over from a node that was killed" if is_stale else str(failure))
    why = "".join(f"; {reason}" for reason in reasons)
    raise NoNodeError(
        f"found no running node of yours in {' or '.join(map(str, sockets.socket_directories()))}{why}"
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
        matches.append(sockets.SERVICE_SOCKET)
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
    raise NoNodeError(f"no running node of yours {match} {printable(target)}{others}{unidentified}")


def find_node_address(target: str, option_name: str) -> Address:
    """Return the address of the running node that `target` names. Raise SocketError; see `resolve_target`."""
    path = resolve_target(target, option_name)
    hello = _read_hello(path)
    if "node" not in hello:
        raise SocketError(f"no node answers at {printable(str(path))}")
    return Address.parse(hello["node"])


def _is_service(target: str) -> bool:
    """Return whether the system service is running with this address, name or port."""
    hello = _read_hello(sockets.SERVICE_SOCKET)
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
        name = sockets.socket_file_name(parse_user_address(target))
    except AddressError:
        return Path(target).expanduser()
    existing = [directory for directory in sockets.socket_directories() if os.path.exists(directory / name)]
    private = next(filter(sockets.is_private, existing), None)
    if existing and private is None:
        raise SocketError(
            f"{existing[0] / name}: not used, because any user could be listening there; "
            f"{sockets.EXPECTED_PRIVATE}"
        )
    return (private or sockets.socket_directories()[0]) / name


def _address_or_path(path: Path) -> str:
    """Return the address that resolves to this socket or, if it resolves to another, the socket's path."""
    if path == sockets.SERVICE_SOCKET:
        return str(path)
    address = str(Address.from_file_name(path.stem))
    return address if _socket_path(address) == path else str(path)


def list_sockets() -> list[Path]:
    """Return the socket files in this user's private socket directories, stale ones included."""
    private = [directory for directory in sockets.socket_directories() if sockets.is_private(directory)]
    return sorted(path for directory in private for path in directory.glob("*.sock"))[: sockets.SOCKETS_MAX]


def _list_candidates() -> list[Path]:
    """Return the sockets among which a command without a target chooses."""
    service = [sockets.SERVICE_SOCKET] if may_use_service() else []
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
        if path == sockets.SERVICE_SOCKET or name in ("", *ambiguous) or ":" in name or "/" in name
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


def _read_hello(path: Path, within_s: float = sockets.CONNECT_S) -> dict[str, Any]:
    """Connect to a socket and return the node's greeting, or an empty dict on any failure."""
    with suppress(SocketError, OSError, ValueError, RecursionError), closing(connect(path)) as sock:
        claim_reserved_slot(sock)
        sock.settimeout(within_s)
        with sock.makefile("rb") as file:
            hello = json.loads(file.readline(_HELLO_BYTES_MAX))
            return hello if isinstance(hello, dict) else {}
    return {}
