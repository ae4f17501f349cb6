"""The part of `doctor` that finds nodes that should be running on this host, but are not.

A node removes its control socket when it stops gracefully, so a socket that refuses connections shows a node
that was killed or has crashed. systemd removes the service's socket in any case, so there the unit counts.
"""

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from gossip.common.control import sockets, targets
from gossip.common.control.client import ClientRefusedError, ControlClient
from gossip.core.wire.address import Address
from gossip.ops.deploy import layout
from gossip.ops.doctor.findings import Finding

_UNIT_NAME = "the gossipd service"


class StoppedNode(NamedTuple):
    """A node that should be running: its address or another name for it, and the evidence."""

    name: str
    finding: Finding


def find_stopped_nodes(target: str | None, *, has_answered: bool) -> Iterator[StoppedNode]:
    """Yield the node that `target` selects if it should be running, or for None every such node.

    `has_answered` means that the caller has reached a node, so that only stale sockets are of interest.
    """
    paths = targets.list_sockets()
    if target is not None:
        paths = []
        with suppress(sockets.SocketError):
            paths = [targets.resolve_target(target)]
    for path in paths:
        if (finding := _examine_socket(path, may_wait=not has_answered)) is not None:
            yield StoppedNode(_name_socket(path), finding)
    if target is None and not has_answered:
        yield from find_stopped_unit()


def find_stopped_unit() -> Iterator[StoppedNode]:
    """Yield the system service if it is installed or enabled, but does not answer on its control socket."""
    if os.environ.get(sockets.SOCKET_DIR_VARIABLE):  # which hides the service from every command
        return
    if sockets.SERVICE_SOCKET.parent.exists() and not os.access(sockets.SERVICE_SOCKET.parent, os.X_OK):
        return  # it runs, as systemd has created the directory
    if os.path.exists(sockets.SERVICE_SOCKET):
        if (finding := _examine_socket(sockets.SERVICE_SOCKET, may_wait=True)) is not None:
            yield StoppedNode(_UNIT_NAME, finding)
    elif unit := next(filter(os.path.lexists, (layout.UNIT_FILE, layout.ENABLE_LINK)), None):
        found = f"{_UNIT_NAME} is installed ({unit}), but is not running"
        remedy = "see `journalctl -u gossipd` for the cause, then run `systemctl start gossipd`"
        yield StoppedNode(_UNIT_NAME, Finding("fail", "process", found, remedy))


def _examine_socket(path: Path, *, may_wait: bool) -> Finding | None:
    """Return a finding if a control socket is stale or, with `may_wait`, if its node sends no greeting."""
    name = _name_socket(path)
    try:
        sock = sockets.connect(path)
    except sockets.SocketError as error:
        if not (isinstance(error.__cause__, ConnectionRefusedError) and path.is_socket()):
            return None
        found = f"{name} was killed or has crashed: nothing listens on its control socket"
        remedy = f"look in its log for the cause and start it again; if it is not needed, remove {path}"
        return Finding("fail", "process", found, remedy)
    with closing(sock):
        try:
            if may_wait:
                ControlClient(sock)
        except ClientRefusedError as error:
            return Finding("fail", "process", f"{name}: {error}", "close some of its clients")
        except sockets.SocketError as error:
            return Finding("fail", "process", f"{name}: {error}", "look in its log, then restart it")
    return None


def _name_socket(path: Path) -> str:
    """Return the address after which a default socket is named, or else a phrase with the path."""
    if (address := Address.from_file_name(path.stem)) is not None:
        return str(address)
    return _UNIT_NAME if path == sockets.SERVICE_SOCKET else f"the node at {path}"
