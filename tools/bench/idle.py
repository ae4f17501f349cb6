"""Benchmark idle nodes beside those of 0.5.1: `python -m tools.bench.idle`.

Small clusters of both versions run at the same time with default settings, so that other load on the host
affects both alike.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import mean
from time import monotonic, sleep

from gossip.client.subprocesses import GOSSIPD_SCRIPT
from gossip.common.util import terminal
from gossip.lab.load.target import HOST, free_ports
from gossip.lab.load.usage import read_cpu_s, read_usage
from tools.bench.rows import (
    BenchRow,
    format_core_share,
    format_ms,
    format_table,
    row_with_baseline,
)
from tools.bench.servers import BenchError
from tools.launcher import BASELINE_VERSION, launch, node_command, unpack_baseline

_NODES = 5  # enough for four outbound streams each
_SETTLE_S = 10.0
_START_TIMEOUT_S = 60.0
_POLL_S = 0.01
# The same limits as in `make race`. Memory has its targets there, and in `fleet.py`.
_IDLE_CPU_RATIO_MAX = 1.3  # an idle node still sends only heartbeats and one comparison per round
_START_CPU_RATIO_MAX = 2.0  # a start is mostly imports, and a node should import only the features it uses


def measure(directory: Path, nodes: int = _NODES, for_s: float = 30.0) -> list[BenchRow]:
    """Measure the CPU time to start, and the CPU and memory of an idle node without a shell."""
    baseline = unpack_baseline(directory / BASELINE_VERSION)
    with (
        _run_cluster(GOSSIPD_SCRIPT, directory, nodes) as ours,
        _run_cluster(baseline, directory, nodes) as theirs,
    ):
        sleep(min(_SETTLE_S, for_s))
        before = {pid: read_cpu_s(pid) for pid in (*ours, *theirs)}
        sleep(for_s)
        idle = [[mean(read_cpu_s(pid) - before[pid] for pid in pids) / for_s] for pids in (ours, theirs)]
        start = [list(cluster.values()) for cluster in (ours, theirs)]
        release = f"in release {BASELINE_VERSION}"
        mib = "{:.3g} MiB".format
        return [
            row_with_baseline(
                "CPU time to start a node", start[0], start[1], format_ms, release, _START_CPU_RATIO_MAX
            ),
            row_with_baseline(
                "idle CPU of a node",
                idle[0],
                idle[1],
                format_core_share,
                release,
                _IDLE_CPU_RATIO_MAX,
            ),
            row_with_baseline(
                "idle memory (RSS) of a node", read_rss_mib([*ours]), read_rss_mib([*theirs]), mib, release
            ),
        ]


@contextmanager
def _run_cluster(program: Path, directory: Path, nodes: int) -> Iterator[dict[int, float]]:
    """Run a cluster of the script `program`. Yield the CPU seconds that each pid needed to start."""
    addresses = [f"{HOST}:{port}" for port in free_ports(nodes)]
    start_cpu_s = {}
    with ExitStack() as stack:
        for address in addresses:
            log = directory / f"{address}.jsonl"
            seed = "" if address == addresses[0] else addresses[0]
            command = node_command(address, seed, program=program)
            node = stack.enter_context(launch(command, stdout=log, cwd=directory))
            stack.callback(node.kill)
            _wait_until_listening(node, log)
            start_cpu_s[node.pid] = read_cpu_s(node.pid)
        yield start_cpu_s


def _wait_until_listening(node: subprocess.Popen[bytes], log: Path) -> None:
    """Wait for the event `listener_started` in `log`. Raise BenchError if the node fails to start."""
    deadline = monotonic() + _START_TIMEOUT_S
    while node.poll() is None and monotonic() < deadline:
        complete_lines = log.read_bytes().split(b"\n")[:-1]
        if any(json.loads(line)["event"] == "listener_started" for line in complete_lines):
            return
        sleep(_POLL_S)
    raise BenchError(f"the node at {log.stem} did not start")


def read_rss_mib(pids: Sequence[int]) -> list[float]:
    """Return the RSS of each process in MiB. Raise BenchError if one has exited."""
    sizes = [usage.rss_bytes / 2**20 for usage in map(read_usage, pids) if usage is not None]
    if len(sizes) < len(pids):
        raise BenchError("an idle node has exited")
    return sizes


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        terminal.print_lines([format_table(measure(Path(name)))])
