"""Connect to a node's control socket, and translate its failures into the library's exceptions."""

import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from errno import ECONNREFUSED, ENOENT

from gossip.client.callbacks import LOG
from gossip.client.members import NodeGone, Refused
from gossip.common.control.client import (
    ClientRefusedError,
    ControlClient,
    ControlMessage,
    InvalidRequestError,
)
from gossip.common.control.finder import NodeFinder
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import NoNodeError, locate_node


class NodeNotListening(NodeGone):
    """The control socket is missing or refuses connections, as opposed to a node that is busy or hung."""


class NodeFull(NodeGone):
    """The node is running, but has reached a limit on its clients. The message names the limit."""


def create_finder(where: str | None) -> NodeFinder:
    """Return a finder for the node at `where`, an address or a socket path. None finds the default node."""
    return NodeFinder(where, _open_client)


def connect_to_node(where: NodeFinder | str | None) -> ControlClient:
    """Connect to the node that a finder remembers, or to the node at `where`, as in `create_finder`.

    Raise NodeNotListening if nothing listens there, NodeFull if a limit refuses the connection, and NodeGone
    for any other failure.
    """
    try:
        return where.connect() if isinstance(where, NodeFinder) else _open_client(where)
    except ClientRefusedError as error:
        raise NodeFull(str(error)) from None
    except SocketError as error:
        errno = getattr(error.__cause__, "errno", None)
        is_missing = isinstance(error, NoNodeError) or errno in (ENOENT, ECONNREFUSED)
        raise (NodeNotListening if is_missing else NodeGone)(str(error)) from None
    except OSError as error:  # such as running out of file descriptors
        raise NodeGone(f"the node can't be reached: {error.strerror or error}") from None


def _open_client(where: str | None) -> ControlClient:
    """Connect as a program, which takes no reserved slot. Raise SocketError or OSError."""
    sock, location = locate_node(where, "Cluster.attach(ADDRESS)")
    return ControlClient(to_native_socket(sock), target=location, may_use_reserve=False)


@contextmanager
def translate_request_errors() -> Iterator[None]:
    """Turn a request that the node cannot read into Refused, and a lost connection into NodeGone."""
    try:
        yield
    except InvalidRequestError as error:
        raise Refused(str(error)) from None
    except SocketError as error:
        raise NodeGone(str(error)) from None


def command_output(outcome: ControlMessage, early: Sequence[str] = ()) -> list[str]:
    """Return a finished command's output: the `early` lines that were streamed, then those of `outcome`.

    Raise Refused if the command failed without producing any data. Log a warning if the node applied a change
    but could not persist it.
    """
    if unsaved := outcome.get("unsaved"):
        LOG.warning("a change is not saved yet, so restarting the node would undo it: %s", unsaved)
    lines = [*early, *outcome["lines"]]
    if not outcome["ok"] and not early and "data" not in outcome["kinds"].values():
        raise Refused("; ".join(lines))
    return lines


def to_native_socket(sock: socket.socket) -> socket.socket:
    """Return a socket for the same connection that any thread may use. Do not use `sock` afterwards.

    A gevent socket belongs to the thread that created it. It is replaced by a standard socket if gevent has
    patched `socket` but not `threading`; otherwise `sock` is returned unchanged.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("socket") or monkey.is_module_patched("threading"):
        return sock
    native: socket.socket = monkey.get_original("socket", "socket")(fileno=sock.detach())
    native.setblocking(True)
    return native
