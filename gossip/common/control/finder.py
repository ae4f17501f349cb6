"""Find a node again after the connection to it was lost. `follow`, `attach`, `watch` and the library do this.

A default socket is named after its node's address, so it moves when the address changes, and another node can
take its place. The finder therefore compares greetings (`hello`), and prefers in this order:

1. the same node at the socket that the client used before;
2. the same node at a default socket that has appeared since, because the node has moved;
3. another node at the former socket, which the client must report. A node of another cluster is refused,
   unless it is the former node with new settings.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossip.common.control.client import ClientRefusedError, ControlClient, ControlMessage
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import list_sockets
from gossip.core.text import printable
from gossip.core.wire.address import Address


class OtherClusterError(SocketError):
    """A node of another cluster has taken the place of the client's node."""


class NodeFinder:
    """Connects to one node again and again. Pass each connection that stays in use to `remember`.

    target: what selects the node, as for `connect_to_node`. It changes when the node moves.
    open_client: connects to a target, or raises SocketError.
    keeps_name: keep looking the node up by the name or port in `target`, rather than by its last socket.
    """

    def __init__(
        self,
        target: str | None,
        open_client: Callable[[str | None], ControlClient],
        *,
        keeps_name: bool = False,
    ) -> None:
        self.target = target
        self._open_client = open_client
        self._keeps_target = keeps_name and target is not None and not {":", "/"} & set(target)
        self._hello: ControlMessage = {}
        self._neighbours: set[Path] | None = None  # other nodes' sockets; None if this socket cannot move

    def remember(self, client: ControlClient) -> str:
        """Make this the node to find. Return a warning if it has moved or replaces another one, else ""."""
        before = self._hello
        self._hello = client.hello
        if not self._keeps_target:
            self.target = client.target
        with suppress(OSError):  # out of descriptors, which must not end a working connection
            sockets = set(list_sockets())
            own = {path for path in sockets if str(Address.from_file_name(path.stem)) == client.address}
            if own:
                self._neighbours = sockets - own
        return _describe_change(before, client.hello) if before else ""

    def connect(self) -> ControlClient:
        """Make one attempt to connect to the node. Raise SocketError with the reason if that fails."""
        try:
            client = self._open_client(self.target)
        except SocketError as error:
            if not isinstance(error, ClientRefusedError) and (moved := self._connect_to_moved_node()):
                return moved
            raise
        if not self._hello or _is_same_node(self._hello, client.hello):
            return client
        try:
            if moved := self._connect_to_moved_node():
                client.close()
                return moved
            difference = _describe_cluster_difference(self._hello, client.hello)
            if difference and not _is_same_installation(self._hello, client.hello):
                raise OtherClusterError(
                    f"{_describe_node(client.hello)} belongs to another cluster ({difference}); "
                    "restart this program to use that node"
                )
        except SocketError:
            client.close()
            raise
        return client

    def _connect_to_moved_node(self) -> ControlClient | None:
        """Search the new default sockets for the node. A node that ran beside it is a different one.

        Raise SocketError if the node is not found, but may be behind a socket that refuses clients.
        """
        if self._neighbours is None:
            return None
        refusal = None
        for path in sorted(set(list_sockets()) - self._neighbours):
            try:
                client = self._open_client(str(path))
            except SocketError as error:
                if isinstance(error, ClientRefusedError):
                    refusal = SocketError(f"{path}: {error}")
                continue
            if _is_same_node(self._hello, client.hello):
                return client
            client.close()
        if refusal is not None:
            raise refusal
        return None


def _is_same_node(before: ControlMessage, now: ControlMessage) -> bool:
    """Return whether two greetings come from the same node, which may have restarted at another address."""
    if _describe_cluster_difference(before, now):
        return False
    is_unnamed = not before["name"] and not now["name"]
    return (
        _agree_on("launch", before, now)
        or _agree_on("name", before, now)
        or (is_unnamed and _agree_on("data_dir", before, now))
    )


def _describe_change(before: ControlMessage, now: ControlMessage) -> str:
    """Return a warning unless two greetings come from the same node, with the same name and address."""
    if before["name"] != now["name"]:
        return f"the node is now {_describe_node(now)}; it was {_describe_node(before)}"
    if before["node"] != now["node"]:
        return printable(f"the node has moved from {before['node']} to {now['node']}", 200)
    if difference := _describe_cluster_difference(before, now):
        return f"{_describe_node(now)} is now in another cluster: {difference}"
    if not _is_same_node(before, now):
        return f"{_describe_node(now)} was started by another command, and may be a different node"
    return ""


def _describe_cluster_difference(before: ControlMessage, now: ControlMessage) -> str:
    """Return what shows that two greetings come from different clusters, or ""."""
    if before["cluster"] != now["cluster"]:
        return printable(f'node.cluster is "{now["cluster"]}", and was "{before["cluster"]}"')
    old_secrets = set(before["secrets"])
    new_secrets = set(now["secrets"])
    may_have_rotated = _is_same_installation(before, now)
    if old_secrets and new_secrets and old_secrets.isdisjoint(new_secrets) and not may_have_rotated:
        return "it has another secret"
    return ""


def _is_same_installation(before: ControlMessage, now: ControlMessage) -> bool:
    """Return whether two nodes were started by the same command, or with the same data directory."""
    return _agree_on("launch", before, now) or _agree_on("data_dir", before, now)


def _agree_on(field: str, before: ControlMessage, now: ControlMessage) -> bool:
    """Return whether both greetings have the same value in a field, and that value is not empty."""
    return bool(before[field]) and before[field] == now[field]


def _describe_node(hello: ControlMessage) -> str:
    """Return a node's name, if it has one, and its address."""
    return printable(f"{hello['name']} ({hello['node']})" if hello["name"] else hello["node"], 200)
