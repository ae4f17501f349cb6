"""Fetch a complete member list from a node on this host or, over ssh, on another one."""

import os
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, Final

from gossip.common.control import credentials, targets
from gossip.common.control.client import ControlClient
from gossip.common.control.rows import ClusterView, MemberRow, read_view
from gossip.common.control.sockets import SERVICE_SOCKET, SocketError
from gossip.common.control.targets import AmbiguousNodeError, connect_to_node
from gossip.common.control.waiting import why_waiting
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.terminal import print_error, print_note
from gossip.core.text import printable
from gossip.ops.call import EXIT_NO_NODE, EXIT_USAGE, NODE_ARGUMENT_HELP
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import REPLY_TIMEOUT_S
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.ssh import BootstrapSession

_JOIN_WAIT_S: Final = 5.0  # a node that can reach its seeds joins faster
_POLL_INTERVAL_S: Final = 0.25


def add_node_arguments(parser: CommandLineParser) -> None:
    """Add `--at` and `--socket`, which select the node that supplies the member list."""
    parser.add_argument("--at", metavar="HOST", default="", help="query the node on HOST over SSH")
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)


def report_fetch_error(error: SocketError | DeployError) -> int:
    """Print an error of `fetch_cluster_view`, and return the exit status for it."""
    print_error(error)
    return EXIT_USAGE if isinstance(error, AmbiguousNodeError) else EXIT_NO_NODE


def is_listed_node(view: ClusterView, own_row: MemberRow) -> bool:
    """Return whether the node that describes itself by `own_row` is a member in `view`.

    Another cluster may use the same private addresses and names, so the start times are compared too.
    """
    return any(
        row.address == own_row.address
        and row.name in ("", own_row.name)
        and row.started in (None, own_row.started)
        for row in view.rows
    )


def read_socket_path(selector: str | None) -> str:
    """Return a `--socket` value if it is the path of a socket other than the service's, otherwise ""."""
    path = os.path.expanduser(selector or "")
    is_path = "/" in path or (os.path.exists(path) and Path(path).is_socket())
    if not is_path or os.path.realpath(path) == os.path.realpath(SERVICE_SOCKET):
        return ""
    return os.path.join(os.curdir, path)  # still a path while a restart removes the socket


def connect_local_node(selector: str | None, *, may_change: bool) -> socket.socket | None:
    """Connect to the control socket of a node on this host, or return None if that requires `sudo`.

    `selector` is a `--socket` value. With `may_change`, read-only access is not enough. Raises SocketError if
    no node or several nodes match.
    """
    try:
        sock = connect_to_node(selector, only_reads=not may_change)
    except SocketError as error:
        needs_sudo = targets.may_use_service() and not os.access(SERVICE_SOCKET, os.W_OK)
        # sudo would reach the service, which is not the node at another path.
        if needs_sudo and not isinstance(error, AmbiguousNodeError) and not read_socket_path(selector):
            return None
        raise
    if may_change and os.geteuid() and not credentials.has_write_access(sock):
        sock.close()
        return None
    return sock


def fetch_cluster_view(at: str, selector: str | None, fleet: Fleet) -> ClusterView:
    """Return a node's complete view of the cluster, from its reply to the request `look`.

    The node is on the ssh destination `at` or, if that is empty, on this host, where `selector` selects it
    and `sudo` is used if necessary. Raises SocketError or DeployError.
    """
    if not at and (sock := connect_local_node(selector, may_change=False)):
        with closing(ControlClient(sock, REPLY_TIMEOUT_S)) as node:
            return wait_for_complete_view(partial(node.request, do="look"), fleet.stopped)
    name = at or "this host"

    def look(remote: BootstrapSession) -> dict[str, Any]:
        reply = remote.request(node="", request={"do": "look"})
        if "picture" not in reply:
            raise DeployError(f"{name}: {reply['problem']}")
        return reply

    def fetch(destination: str) -> ClusterView:
        with closing(fleet.connect(name, destination)) as remote:
            return wait_for_complete_view(partial(look, remote), fleet.stopped)

    return fleet.run_parallel(fetch, [at])[0]


def wait_for_complete_view(fetch: Callable[[], Mapping[str, Any]], stopped: Event) -> ClusterView:
    """Repeat the request `look` until the node knows all members, and return its view.

    Raises DeployError if the node has not met its cluster after a few seconds, or if `stopped` is set.
    """
    began = time.monotonic()
    has_waited = False
    while True:
        reply = fetch()
        view = read_view(reply)
        waiting = why_waiting(reply, known=None)
        if why := reply.get("incomplete"):
            is_progressing = waiting and view.peers  # the node limits that wait itself
            if not is_progressing and time.monotonic() > began + _JOIN_WAIT_S:
                raise DeployError(
                    f"the member list of {view.own.address} is incomplete: {printable(why, 300)}; "
                    "try again when the node has joined, or use another node"
                )
        elif not waiting:
            return view
        elif not has_waited:
            print_note(f"{view.own.address} has just started; waiting for other members to contact it")
            has_waited = True
        if stopped.wait(_POLL_INTERVAL_S):
            raise DeployError("interrupted")
