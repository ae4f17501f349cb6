"""What a caller costs the listener, one that never reads, and one of `load`.

The first is compared with a minimal server in C.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic, sleep

from gossip.client.subprocesses import gossipd_command
from gossip.load.usage import read_usage
from gossip.util.system import raise_open_files_limit
from tools.bench.rows import BenchRow, format_ms, format_us, row_with_baseline, row_with_limit
from tools.bench.servers import (
    BenchError,
    BenchServer,
    cpu_s_per_request,
    fetch_table,
    measure_latencies_s,
    run_c_server,
    run_node,
)

_ROUNDS = 15
_HELD, _TABLE, _HONEST = 10_000, 10_000, 1500
_RECEIVE_BUFFER = 4096
_TIMEOUT_S = 20.0
_TURNS, _TURN_S = 12, 1.0
_CLIENTS = 50


def measure(minimal: Path, folder: Path) -> list[BenchRow]:
    rows = []
    for members, calls, burst, target in (
        (3, 640, 64, 1.35),
        (250, 640, 64, 1.35),
        (10_000, 160, 16, 2.0),
        (3, 320, 1, None),
    ):
        least, ours = _measure_rounds(minimal, folder / f"table-{members}", members, calls, burst)
        callers = "one caller at a time" if burst == 1 else f"bursts of {burst} callers"
        how = f"{members:,} members, {callers}"
        rows.append(row_with_baseline(f"plain pull, {how}", ours, least, format_us, "C", target))
    return rows


def _measure_rounds(
    minimal: Path, table: Path, members: int, calls: int, burst: int
) -> Sequence[Sequence[float]]:
    """Return the CPU seconds of a call for the server in C, and for a node.

    They are measured in turns, so that other work on the machine slows all of them alike.
    """
    with run_node(members) as ours:
        table.write_bytes(fetch_table(ours))
        size = table.stat().st_size
        with run_c_server(minimal, table) as least:
            servers = (least, ours)
            rounds = [
                [cpu_s_per_request(each, size, calls, burst) for each in servers] for _ in range(_ROUNDS)
            ]
    return [*zip(*rounds, strict=True)]


def measure_stalled_clients() -> list[BenchRow]:
    """Time honest pulls before, during and after the siege."""
    allowed = raise_open_files_limit()
    if allowed < _HELD + 500:
        raise BenchError(f"this needs {_HELD + 500} open files, and {allowed} are allowed: raise ulimit -Hn")
    # The node must hold the callers for longer than the measurement takes.
    with run_node(_TABLE, "listener.answer_timeout_s=60") as server:
        size = len(fetch_table(server))
        before = _p99(server, size)
        rss, open_files = _rss(server), _open_files(server)
        callers = [_connect_stalled_client(server) for _ in range(_HELD)]
        try:
            # The kernel buffers the whole answer to the first few hundred, so the node lets those go.
            _wait(server, lambda: _open_files(server) >= 0.95 * _HELD, "the node held nearly all callers")
            meanwhile = _p99(server, size)
            still = _open_files(server) - open_files
            each = (_rss(server) - rss) / still
        finally:
            for sock in callers:
                sock.close()
        _wait(server, lambda: _open_files(server) <= open_files + 16, "the node let all callers go")
        after = _p99(server, size)
    how = f"honest pull of {_TABLE:,} members, p99"
    return [
        row_with_baseline(f"{how}, {still:,} held", [meanwhile], [before], format_ms, "before", 5.0),
        row_with_baseline(f"{how}, once they have gone", [after], [before], format_ms, "before"),
        row_with_limit("RSS of a caller that never reads", [each / 1024], 15, "{:.3g} KiB".format),
    ]


def _connect_stalled_client(server: BenchServer) -> socket.socket:
    """Return a connection on which nobody reads."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
    sock.settimeout(_TIMEOUT_S)
    sock.connect(tuple(server.address))
    return sock


def _p99(server: BenchServer, size: int) -> float:
    return measure_latencies_s(server, size, _HONEST)[int(0.99 * _HONEST)]


def _rss(server: BenchServer) -> int:
    usage = read_usage(server.pid)
    if usage is None:
        raise BenchError(f"{server.name} has ended")
    return usage.rss_bytes


def _open_files(server: BenchServer) -> int:
    return len(os.listdir(f"/proc/{server.pid}/fd"))


def _wait(server: BenchServer, condition: Callable[[], bool], what: str) -> None:
    deadline = monotonic() + _TIMEOUT_S
    while not condition():
        if monotonic() > deadline:
            raise BenchError(f"waited in vain until {what}; {_open_files(server)} files are open")
        sleep(0.05)


def measure_load_generator(client: Path, rounds: int = _TURNS, for_s: float = _TURN_S) -> BenchRow:
    """Call a node in turns; it has one core, and its clients another."""
    ours, theirs = [], []
    with run_node(3) as server:
        load = gossipd_command("load", str(server.address), "--processes", "1", "--json")
        for _ in range(rounds):
            theirs.append(
                float(_run_for_output(str(client), str(server.address.port), str(_CLIENTS), str(for_s)))
            )
            found = _run_for_output(*load, "--clients", str(_CLIENTS), "--duration-s", str(for_s))
            ours.append(json.loads(found)["pulls_per_s"])
    what, text = f"pulls that `load` finds, {_CLIENTS} clients", "{:,.0f} a second".format
    return row_with_baseline(what, ours, theirs, text, "with a client in C", 0.65, ">=")


def _run_for_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
