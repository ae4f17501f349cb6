"""Benchmark fallback checks: `python -m tools.bench.fallback`.

The nodes of a service leave within two seconds. Half of their applications keep answering, and the others
hang, which costs a check the most time. The CPU figure is that of the whole node, within the
minute for which it still checks the hung half. Afterwards, some working applications begin to fail.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic, time

import gevent
from gevent import socket
from gevent.server import StreamServer

from gossip.common.util import terminal
from gossip.common.util.system import raise_open_files_limit
from gossip.core.views.selection import DEPARTED_S
from gossip.lab.load.target import synthetic_members
from gossip.lab.load.usage import read_cpu_s
from gossip.server.net.server import open_listening_socket
from tools.bench.discovery_servers import SERVICE_PORT, DiscoveryServer, ServiceFleet, run_gossipd
from tools.bench.servers import BenchError, run_in_new_process

_WINDOW_S = 15.0
_POLL_S = 0.1
_TIMEOUT_S = 120.0
_FAILURES = 10  # of each kind


class _Applications:
    """A web server on each IP. `statuses` has what each answers, or None if it hangs."""

    def __init__(self, ips: Sequence[str]) -> None:
        self.statuses: dict[str, int | None] = dict.fromkeys(ips, 200)
        for ip in ips:
            StreamServer(open_listening_socket(ip, SERVICE_PORT, 16), self._serve).start()

    def _serve(self, sock: socket.socket, _: object) -> None:
        with suppress(ConnectionError):
            while sock.recv(4096):
                if status := self.statuses[sock.getsockname()[0]]:
                    sock.sendall(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % status)

    def fail(self, ips: Sequence[str], status: int | None, node: DiscoveryServer) -> float:
        """Let applications fail, and return the seconds until the node lists none of them.

        Raise BenchError if a working application is missing meanwhile.
        """
        self.statuses.update(dict.fromkeys(ips, status))
        working = {ip for ip, each in self.statuses.items() if each == 200}
        began = monotonic()
        while monotonic() < began + _TIMEOUT_S:
            targets = json.loads(node.fetch("/sd?service=s1")[1])
            listed = {each["targets"][0].partition(":")[0] for each in targets}
            if missing := working - listed:
                raise BenchError(f"{len(missing)} working instances were not listed, such as {min(missing)}")
            if listed == working:
                return monotonic() - began
            gevent.sleep(_POLL_S)
        raise BenchError("failing instances stayed listed")


def measure(instances: int) -> str:
    """Return a row of the table for a service of this size, which must be at least 40."""
    raise_open_files_limit()
    fleet = ServiceFleet(synthetic_members(2 * instances, int(time())), instances)
    lost = fleet.members[instances:]  # the others relay their leaves
    ips = [member.address.host for member in lost]
    applications = _Applications(ips)
    with run_gossipd(fleet, "services.s1.fallback_check=http://{address}/health") as node:
        applications.statuses.update(dict.fromkeys(ips[::2]))
        fleet.leave(lost)
        gevent.sleep(DEPARTED_S + 1)
        applications.fail(ips[::2], None, node)
        cpu_s = read_cpu_s(node.pid)
        gevent.sleep(_WINDOW_S)
        share = (read_cpu_s(node.pid) - cpu_s) / _WINDOW_S
        working = ips[1::2]
        error_s = applications.fail(working[:_FAILURES], 500, node)
        hang_s = applications.fail(working[-_FAILURES:], None, node)
    return f"| {instances} | {100 * share:.0f} % | {error_s:.1f} s | {hang_s:.1f} s |"


if __name__ == "__main__":
    heading = "| Lost instances | Share of a core | Status 500 noticed after | A hang noticed after |"
    terminal.print_lines(
        [heading, "|---|---|---|---|", *(run_in_new_process(measure, each) for each in (50, 500))]
    )
