"""Benchmark what an idle node pays to watch for problems: `python -m tools.bench.problems`.

Nodes with and without the settings run at the same time among 1,000 emulated members, which are all instances
of one service. In a second run, each node also has a `follow`, as on a load balancer.
"""

from __future__ import annotations

import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from time import time

import gevent
from gevent.server import StreamServer

from gossip.client.subprocesses import gossipd_command
from gossip.common.util import terminal
from gossip.common.util.system import raise_open_files_limit
from gossip.lab.load.target import synthetic_members
from gossip.lab.load.usage import read_cpu_s
from gossip.server.net.server import open_listening_socket
from tools.bench.discovery_servers import SERVICE_PORT, ServiceFleet, run_gossipd
from tools.launcher import launch

_MEMBERS = 1000
_PAIRS = 3
_SETTLE_S = 30.0
_WINDOW_S = 300.0


def _start_node(stack: ExitStack, fleet: ServiceFleet, *, watches: bool, has_follow: bool) -> int:
    """Start a node, and return its pid."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-bench-")))
    settings = [f"control.socket={directory}/socket", f"notify.problems={str(watches).lower()}"]
    if watches:
        settings.append("services.s0.fallback_check=tcp://{address}")
    if watches and has_follow:
        settings.append(f"checks.upstream=follow:{directory}/upstream")
    node = stack.enter_context(run_gossipd(fleet, *settings))
    if has_follow:
        options = (f"--socket={directory}/socket", f"--output={directory}/upstream")
        command = gossipd_command("follow", "--template=nginx", "--service=s0", *options)
        stack.callback(stack.enter_context(launch(command, stderr=subprocess.DEVNULL)).kill)
    return node.pid


def measure(fleet: ServiceFleet, *, has_follow: bool) -> str:
    """Return a row of the table."""
    with ExitStack() as stack:
        pids = [
            _start_node(stack, fleet, watches=each, has_follow=has_follow) for each in (False, True) * _PAIRS
        ]
        gevent.sleep(_SETTLE_S)
        before = {pid: read_cpu_s(pid) for pid in pids}
        gevent.sleep(_WINDOW_S)
        shares = [100 * (read_cpu_s(pid) - before[pid]) / _WINDOW_S for pid in pids]
    plain, watching = median(shares[::2]), median(shares[1::2])
    setup = "with" if has_follow else "without"
    return f"| {setup} | {plain:.3f} % | {watching:.3f} % | {watching / plain:.2f} |"


def main() -> None:
    """Print the table."""
    raise_open_files_limit()
    fleet = ServiceFleet(synthetic_members(_MEMBERS, int(time())), _MEMBERS)
    for member in fleet.members[:3]:
        StreamServer(open_listening_socket(member.address.host, SERVICE_PORT, 16), lambda *_: None).start()
    terminal.print_lines(["| `follow` | Share of a core | With the settings | Ratio |", "|---|---|---|---|"])
    for has_follow in (False, True):
        terminal.print_lines([measure(fleet, has_follow=has_follow)])


if __name__ == "__main__":
    main()
