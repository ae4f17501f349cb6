"""TODO: split from gossip/client/feed.py."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from errno import ECONNREFUSED, ENOENT

from gossip.client.callbacks import LOG
from gossip.client.members import NodeGone, Refused
from gossip.control.client import ControlClient, ControlMessage, InvalidRequestError
from gossip.control.sockets import SocketError, locate_node

# How a Cluster finds its node, and what the node's answers mean for a program.


class NodeNotListening(NodeGone):
    """No node listens there."""


def connect_to_node(where: str | None) -> ControlClient:
    """Connect to the node at `where`, an address or a path; without it, to the only one that runs.

    Raise NoNode if there is none, or NodeGone if it can't be reached or has too many clients.
    """
    try:
        sock, again = locate_node(where, "Cluster.attach(ADDRESS)")
        return ControlClient(to_native_socket(sock), target=again)
    except SocketError as error:
        is_missing = getattr(error.__cause__, "errno", None) in (ENOENT, ECONNREFUSED)
        raise (NodeNotListening if is_missing else NodeGone)(str(error)) from None
    except OSError as error:  # such as no free descriptor
        raise NodeGone(f"the node can't be reached: {error.strerror or error}") from None


@contextmanager
def translate_request_errors() -> Iterator[None]:
    """Raise Refused or NodeGone for what can go wrong with a request."""
    try:
        yield
    except InvalidRequestError as error:
        raise Refused(str(error)) from None
    except SocketError as error:
        raise NodeGone(str(error)) from None


def command_output(outcome: ControlMessage, early: Sequence[str] = ()) -> list[str]:
    """Return the lines of a command that has ended; raise Refused if it has nothing but a problem."""
    if unsaved := outcome.get("unsaved"):
        LOG.warning("a restart of the node will undo a change, as it can't be saved: %s", unsaved)
    lines = [*early, *outcome["lines"]]
    if not outcome["ok"] and not early and "data" not in outcome["kinds"].values():
        raise Refused("; ".join(lines))
    return lines


def to_native_socket(sock: socket.socket) -> socket.socket:
    """Return a socket that any thread can use.

    One of gevent's belongs to the thread that made it. That does no harm if gevent has patched threads, too.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("socket") or monkey.is_module_patched("threading"):
        return sock
    native: socket.socket = monkey.get_original("socket", "socket")(fileno=sock.detach())
    native.setblocking(True)
    return native
