"""Clusters of real nodes as people deploy them: with the default timing, and plain or as in production."""

import json
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

from gossip.common.control.client import open_client
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, Node, Spawn, environment, free_ports, settings

SETUPS = ("plain", "production")
CLUSTER_SIZE = 6


class DeployedNode(Node):
    """A node with the default timing, started with Pygossip's arguments `IP PORT STATE`."""

    def list_first_arguments(self, state: int) -> list[str]:
        return [HOST, str(self.port), str(state)]

    def run(self, *words: str) -> list[str]:
        """Run a command through the control socket, as `gossipd call` does for an operator."""
        command = [*GOSSIPD, "call", "--socket", self.address, *words]
        done = launch.run(command, env=environment(self.home), cwd=self.home)
        assert not done.returncode, done.stdout + done.stderr
        return done.stdout.splitlines()

    def ask_json(self, command: str) -> Any:
        return json.loads(next(line for line in self.ask(f"{command} --json") if line[:1] in "[{"))

    def has_complete_list(self) -> bool:
        """Return whether the control socket accepts the commands that address all members."""
        with closing(open_client(self.address)) as client:
            return client.request(do="look")["incomplete"] is None

    def read_states(self) -> dict[str, int]:
        """Return the state of each member, including this node, by address."""
        rows = self.ask_json("members")
        return {row["address"]: row["state"] for row in rows if row["status"] in ("ok", "suspect")}

    def read_blacklist(self) -> dict[str, str]:
        """Return the status of each blacklisted node, by address."""
        return {row["address"]: row["status"] for row in self.ask_json("blacklist")}


class Deployment:
    """Start nodes in one of `SETUPS`. In production, they have a secret, a cluster name and data directories.

    Attributes:
        secret_options: The options that a client needs to read a node's table.
        shared_options: The options that all nodes have in common.
    """

    def __init__(self, setup: str, home: Path, spawn: Spawn) -> None:
        self.is_production = setup == "production"
        self.home = home
        self.secret_options: list[str] = []
        self.shared_options: list[str] = []
        self._spawn = spawn
        if self.is_production:
            secret = home / "cluster.secret"
            secret.touch(0o600)
            secret.write_text(launch.run([*GOSSIPD, "secret"]).stdout)
            self.secret_options = ["--secret", str(secret)]
            self.shared_options = [*self.secret_options, *settings(node__cluster="orders")]

    def list_options(self, port: int) -> list[str]:
        """Return the options of this setup for the node on `port`."""
        if not self.is_production:
            return []
        return [*self.shared_options, *settings(node__data_dir=self.home / f"{port}.data")]

    def start_node(self, *options: str, port: int = 0, state: int = 0) -> DeployedNode:
        """Start a node without waiting for it. On the `port` of an earlier node, it gets that node's data."""
        port = port or free_ports(1)[0]
        return self._spawn(DeployedNode, port, *self.list_options(port), *options, state=state)

    def start_cluster(self, *options: str, size: int = CLUSTER_SIZE) -> list[DeployedNode]:
        """Start the nodes n1, n2 and so on, with the states 1, 2 and so on. Wait until all have met."""
        ports = free_ports(size)
        seed = ("--join", f"{HOST}:{ports[0]}")
        nodes = [
            self.start_node("--name", f"n{number}", *seed, *options, port=port, state=number)
            for number, port in enumerate(ports, 1)
        ]
        wait_for_members(nodes)
        return nodes


def wait_for_all(nodes: Iterable[DeployedNode], holds: Callable[[DeployedNode], object]) -> None:
    """Wait until a condition has held on each node."""
    for node in nodes:
        wait_until(
            lambda node=node: holds(node),
            lambda node=node: "\n".join([*node.ask("status"), *node.ask("members"), node.log()[-2000:]]),
        )


def wait_for_members(nodes: list[DeployedNode]) -> None:
    """Wait until each node lists all of `nodes` as members."""
    addresses = {node.address for node in nodes}
    wait_for_all(nodes, lambda node: addresses <= node.read_states().keys())
