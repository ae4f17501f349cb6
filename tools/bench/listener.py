"""Benchmarks of the listener: CPU per request, the cost of clients that never read, and the speed of `load`.

The baselines are gevent's bare `StreamServer`, and a minimal server and client in C.
"""

import json
import os
import socket
import subprocess
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from time import monotonic, sleep
from typing import NamedTuple

from gossip.client.subprocesses import gossipd_command
from gossip.common.util.system import raise_open_files_limit
from gossip.lab.load.usage import read_usage
from tools.bench.bare_servers import BARE_SERVER_COMMAND
from tools.bench.rows import BenchRow, alternate, format_ms, format_us, row_with_baseline
from tools.bench.servers import (
    BenchError,
    BenchServer,
    cpu_s_per_request,
    fetch_table,
    measure_latencies_s,
    run_baseline_server,
    run_node,
)

_ROUNDS = 11
# The members in the table, the requests per round, and how many of those are open at a time.
_CASES = ((3, 640, 64), (250, 640, 64), (10_000, 160, 16), (3, 320, 1))
_STALLED_CLIENTS = 10_000
_TABLE_MEMBERS = 10_000
_TIMED_PULLS = 1500
_RECEIVE_BUFFER = 4096
_TIMEOUT_S = 20.0
_TURNS = 7
_TURN_S = 1.0
_CLIENTS = 50

# Limits, deadlines and the table's lookup may add this much to gevent's own cost. The ratio to C has no
# target, because it mostly compares the host's interpreter with its kernel.
_BARE_RATIO_MAX = 1.3
_STALLED_LATENCY_RATIO_MAX = 5.0  # a p99 is noisy, but any work for each stalled client would cost far more
_STALLED_TABLE_SHARE_MAX = 0.05  # a stalled client needs a greenlet and a socket, but no copy of the table
_LOAD_RATIO_MIN = 0.65  # a slower load generator would measure itself rather than the node


def measure(minimal: Path, directory: Path) -> list[BenchRow]:
    """Compare a node's CPU time per legacy pull with a bare `StreamServer` and the C server `minimal`."""
    rows = []
    for members, requests, burst in _CASES:
        in_c, bare, ours = _measure_rounds(minimal, directory / f"table-{members}", members, requests, burst)
        pattern = "one at a time" if burst == 1 else f"{burst} at a time"
        label = f"CPU time to send a table of {members:,} members to a client, {pattern}"
        row = row_with_baseline(label, ours, bare, format_us, "for a bare StreamServer", _BARE_RATIO_MAX)
        rows.append(row)
        rows.append(row_with_baseline(label, ours, in_c, format_us, "for a minimal server in C"))
    return rows


def _measure_rounds(
    minimal: Path, table: Path, members: int, requests: int, burst: int
) -> Sequence[Sequence[float]]:
    """Return three series of CPU seconds per request: of the C server, a bare `StreamServer` and a node.

    All serve the same bytes, through the file `table`. They take turns, so that other load on the host
    affects them alike.
    """
    with run_node(members) as ours:
        table.write_bytes(fetch_table(ours))
        size = table.stat().st_size
        with (
            run_baseline_server([str(minimal)], table) as c_server,
            run_baseline_server(BARE_SERVER_COMMAND, table) as bare,
        ):
            servers = (c_server, bare, ours)
            measures = [partial(cpu_s_per_request, each, size, requests, burst) for each in servers]
            return alternate(_ROUNDS, *measures)


class _StalledRound(NamedTuple):
    """The p99 latency before, while and after clients stalled, and the memory that each of those cost."""

    before_s: float
    meanwhile_s: float
    after_s: float
    client_kib: float
    reply_kib: float


def measure_stalled_clients(rounds: int = 3) -> list[BenchRow]:
    """Time legacy pulls before, while and after 10,000 clients stay connected without reading.

    Also report the node's memory per stalled client. Each round has a new node, because a node would reuse
    the memory of the earlier clients.
    """
    allowed = raise_open_files_limit()
    if allowed < _STALLED_CLIENTS + 500:
        raise BenchError(
            f"this needs {_STALLED_CLIENTS + 500} open files, and {allowed} are allowed: raise ulimit -Hn"
        )
    results = [_stall_clients() for _ in range(rounds)]
    before, meanwhile, after, client_kib, reply_kib = zip(*results, strict=True)
    label = f"p99 latency of reading {_TABLE_MEMBERS:,} members"
    baseline = "without stalled clients"
    memory = row_with_baseline(
        label="memory per client that stops reading",
        samples=client_kib,
        baseline=reply_kib,
        formatter="{:.3g} KiB".format,
        baseline_name="for its reply",
        target=_STALLED_TABLE_SHARE_MAX,
    )
    crowded = f"{label}, beside about {_STALLED_CLIENTS:,} stalled clients"
    return [
        row_with_baseline(crowded, meanwhile, before, format_ms, baseline, _STALLED_LATENCY_RATIO_MAX),
        row_with_baseline(f"{label}, after those clients have left", after, before, format_ms, baseline),
        memory,
    ]


def _stall_clients() -> _StalledRound:
    # The node must not time out the stalled clients during the measurement.
    with run_node(_TABLE_MEMBERS, "listener.answer_timeout_s=60") as server:
        size = len(fetch_table(server))
        before = _p99(server, size)
        rss = _rss(server)
        open_files = _open_files(server)
        clients = [_connect_stalled_client(server) for _ in range(_STALLED_CLIENTS)]
        try:
            # The kernel buffers the whole reply to the first few hundred, so the node closes those.
            _wait(
                server,
                lambda: _open_files(server) >= 0.95 * _STALLED_CLIENTS,
                "the node held nearly all clients",
            )
            meanwhile = _p99(server, size)
            still = _open_files(server) - open_files
            bytes_per_client = (_rss(server) - rss) / still
        finally:
            for sock in clients:
                sock.close()
        _wait(server, lambda: _open_files(server) <= open_files + 16, "the node closed all clients")
        after = _p99(server, size)
    return _StalledRound(before, meanwhile, after, bytes_per_client / 1024, size / 1024)


def _connect_stalled_client(server: BenchServer) -> socket.socket:
    """Return a connection with a small receive buffer, from which the caller will never read."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
    sock.settimeout(_TIMEOUT_S)
    sock.connect(tuple(server.address))
    return sock


def _p99(server: BenchServer, size: int) -> float:
    """Return the 99th percentile, in seconds, of sequential pulls of a table of `size` bytes."""
    return measure_latencies_s(server, size, _TIMED_PULLS)[int(0.99 * _TIMED_PULLS)]


def _rss(server: BenchServer) -> int:
    """Return the server's RSS in bytes. Raise BenchError if it has exited."""
    usage = read_usage(server.pid)
    if usage is None:
        raise BenchError(f"{server.name} has ended")
    return usage.rss_bytes


def _open_files(server: BenchServer) -> int:
    return len(os.listdir(f"/proc/{server.pid}/fd"))


def _wait(server: BenchServer, condition: Callable[[], bool], description: str) -> None:
    """Poll until `condition` holds. On timeout, raise a BenchError that quotes `description`."""
    deadline = monotonic() + _TIMEOUT_S
    while not condition():
        if monotonic() > deadline:
            raise BenchError(f"timed out waiting until {description}; {_open_files(server)} files are open")
        sleep(0.05)


def measure_load_generator(client: Path, rounds: int = _TURNS, for_s: float = _TURN_S) -> BenchRow:
    """Compare the pull rate that `load` reaches with that of the C program `client`.

    They take turns against one node, which runs on a separate core.
    """
    with run_node(3) as server:
        load = gossipd_command("load", str(server.address), "--processes", "1", "--json")
        load_options = ("--clients", str(_CLIENTS), "--duration-s", str(for_s))
        theirs, ours = alternate(
            rounds,
            lambda: float(_run_for_output(str(client), str(server.address.port), str(_CLIENTS), str(for_s))),
            lambda: float(json.loads(_run_for_output(*load, *load_options))["pulls_per_s"]),
        )
    label = f"pull rate that `gossipd load` reaches with {_CLIENTS} clients"
    formatter = "{:,.0f} per second".format
    return row_with_baseline(label, ours, theirs, formatter, "with a client in C", _LOAD_RATIO_MIN, sign=">=")


def _run_for_output(*command: str) -> str:
    """Run a command and return its standard output. Raise CalledProcessError if it fails."""
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
