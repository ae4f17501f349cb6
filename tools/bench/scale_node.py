"""The node that `scale.py` measures: a real one with every feature in use, among emulated members.

`python -m tools.bench.scale_node MEMBERS TAGS DEPARTED` serves the emulated members. On SIGUSR1, the last
DEPARTED of them leave.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from time import monotonic_ns, sleep, time
from typing import Any, NamedTuple

import dns.message
import dns.query
import gevent
from gevent.event import Event

from gossip.client.subprocesses import gossipd_command, last_line
from gossip.common.control.client import open_client, run_json_command
from gossip.common.control.sockets import SocketError
from gossip.common.util.system import raise_open_files_limit
from gossip.features.http.pages import PROBE_PATHS
from gossip.lab.load.target import HOST, free_ports, synthetic_members
from gossip.lab.load.usage import read_cpu_s, read_run_queue_wait_s
from tools.bench.discovery_servers import SERVICE_PORT, ServiceFleet, wait_until
from tools.bench.events import run_collector
from tools.bench.servers import BenchError, run_helper_process
from tools.launcher import launch, node_command

NAME = "lb-1"
_APPS = 10  # the members are divided among this many applications, which the services select
_DRAINED_EVERY = 10
_TIMEOUT_S = 120.0
_IDLE_WINDOW_S = 1.5
_IDLE_SHARE_MAX = 0.25  # leaves room for the answers to DNS queries, by which pauses are measured


class Size(NamedTuple):
    """The size of a node and its cluster. The defaults are those of a usual setup.

    `tags` are those of each member, the checks all fail, and `history` counts the hosts that have left.
    """

    members: int = 100
    tags: int = 4
    checks: int = 20
    services: int = 10
    sinks: int = 2
    hooks: int = 3
    history: int = 200


class ScaleNode:
    """A client of the node's control socket, HTTP port and DNS port. Each request has its own connection."""

    def __init__(self, size: Size, directory: Path) -> None:
        self.size = size
        self.settings_file = directory / "gossipd.toml"
        self.control = str(directory / "socket")
        self.port, self.http_port, self.dns_port = free_ports(3)
        self.pid = 0

    def request(self, **request: object) -> Mapping[str, Any]:
        with closing(open_client(self.control, _TIMEOUT_S)) as client:
            return client.request(None, **request)

    def run_line(self, line: str) -> None:
        """Run a shell command. It may fail, as `status` does with a problem, but it must be understood."""
        outcome = self.request(do="run", line=line)
        if outcome.get("is_misuse"):
            raise BenchError(f"the node cannot run `{line}`: {outcome['lines'][0]}")

    def run_program(self, line: str) -> None:
        """Run `gossipd` with these arguments. Raise BenchError if it prints no result."""
        result = subprocess.run(gossipd_command(*line.split()), capture_output=True, check=False)
        if not result.stdout:
            raise BenchError(f"`gossipd {line}` printed no result: {last_line(result.stderr)}")

    def fetch(self, path: str) -> None:
        """GET a page, or an event stream up to its first event. Raise BenchError if it is refused."""
        with closing(HTTPConnection(HOST, self.http_port, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                if response.status != 200 and path not in PROBE_PATHS:  # the checks fail
                    raise BenchError(f"{path} could not be read: status {response.status}")
                for line in response:
                    if line.startswith(b"data: "):
                        break

    def resolve(self, question: str) -> None:
        """Ask a question such as `A web.role.gossip` by TCP, which has no limit on size or rate."""
        kind, name = question.split()
        query = dns.message.make_query(name, kind)
        if not dns.query.tcp(query, HOST, _TIMEOUT_S, self.dns_port).answer:
            raise BenchError(f"{name} has no {kind} record")

    def change(self) -> None:
        """Change a tag, so that no stored answer is current. This returns once the node has saved."""
        self.run_line(f"tags release={monotonic_ns()}")

    def has_members(self, live: int, departed: int) -> bool:
        """Return whether the node runs, and lists this many other members and tombstones."""
        with suppress(SocketError), closing(open_client(self.control, _TIMEOUT_S)) as client:
            status = run_json_command(client, "status --json --brief", BenchError)
            return (status["members"], status["blacklisted"]) == (1 + live, departed)
        return False


def _make_tags(count: int) -> dict[str, str]:
    """Return the tags that a member has besides `app` and `http`."""
    return {f"t{number}": "v" for number in range(count - 2)}


def _write_settings(node: ScaleNode, collector: str, closed_port: int) -> None:
    size = node.size
    tags = {"app": "s0", "http": SERVICE_PORT, **_make_tags(size.tags)}
    sinks = [f"{collector}/{number}" for number in range(size.sinks)]
    hooks = [f"user,query,member-leave=true {number}" for number in range(size.hooks)]
    lines = [
        f"node = {{name = '{NAME}', data_dir = 'data'}}",
        f"http = {{listen = '{HOST}:{node.http_port}', timeout_s = {_TIMEOUT_S}}}",
        f"dns.listen = '{HOST}:{node.dns_port}'",
        "health.startup_s = 0",
        f"log.sinks = {sinks}",
        f"hooks = {{run = {hooks}, accept_from = ['{HOST}']}}",
        f"notify = {{urls = ['{collector}/alert'], left_after_s = 1}}",
        *(f"tags.{key} = '{value}'" for key, value in tags.items()),
        *(
            f"checks.site-{number} = {{run = 'tcp://{HOST}:{closed_port}', failures = 1}}"
            for number in range(size.checks)
        ),
        *(
            f"services.s{number} = {{tags = {{app = 's{number % _APPS}'}}, port_tag = 'http'}}"
            for number in range(size.services)
        ),
    ]
    node.settings_file.write_text("\n".join(lines), "utf-8")


@contextmanager
def start_node(size: Size) -> Iterator[tuple[ScaleNode, int]]:
    """Start the emulated members and the node. Yield the node, which is still joining, and their pid."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-bench-")))
        _, collector_port = stack.enter_context(run_collector())
        closed = stack.enter_context(socket.socket())
        closed.bind((HOST, 0))
        counts = map(str, (size.members, size.tags, size.history))
        fleet_pid = stack.enter_context(run_helper_process(sys.executable, "-m", __name__, *counts))
        node = ScaleNode(size, directory)
        _write_settings(node, f"http://{HOST}:{collector_port}", closed.getsockname()[1])
        seed = str(synthetic_members(1, 0)[0].address)
        command = node_command(f"{HOST}:{node.port}", seed, node.control, [f"--config={node.settings_file}"])
        process = stack.enter_context(launch(command, stdout=subprocess.DEVNULL, cwd=directory))
        stack.callback(process.kill)
        node.pid = process.pid
        wait_until(Path(node.control).exists, "the node to start")  # the control socket opens last
        yield node, fleet_pid


def await_members(node: ScaleNode) -> None:
    """Wait until the node has found all emulated members."""
    wait_until(lambda: node.has_members(node.size.members + node.size.history, 0), "the node to join")
    wait_until(lambda: _is_idle(node), "the node to become idle")


def make_history(node: ScaleNode, fleet_pid: int) -> None:
    """Let the members leave that are to be the node's history, and wait until it has noticed."""
    os.kill(fleet_pid, signal.SIGUSR1)
    wait_until(lambda: node.has_members(node.size.members, node.size.history), "the members to leave")
    wait_until(lambda: _is_idle(node), "the node to become idle")


def _is_idle(node: ScaleNode) -> bool:
    """Return whether deferred work, such as hooks and alerts, has ended. This takes `_IDLE_WINDOW_S`."""
    began_s = read_cpu_s(node.pid) + read_run_queue_wait_s(node.pid)
    sleep(_IDLE_WINDOW_S)
    busy_s = read_cpu_s(node.pid) + read_run_queue_wait_s(node.pid) - began_s
    return busy_s < _IDLE_SHARE_MAX * _IDLE_WINDOW_S


def main(members: int, tags: int, departed: int) -> None:
    """Serve the emulated members forever. Print a line once listening."""
    raise_open_files_limit()
    entries = synthetic_members(members + departed, int(time()))
    fleet = ServiceFleet(entries, max(1, members // _APPS), _make_tags(tags))
    for member in entries[_DRAINED_EVERY - 1 : members : _DRAINED_EVERY]:
        fleet.drain(member)
    gevent.signal_handler(signal.SIGUSR1, fleet.leave, entries[members:])
    print("listening", flush=True)
    Event().wait()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
