"""Benchmark idle nodes beside those of the baseline release: `python -m tools.bench.idle`.

Small clusters of both versions run at the same time with default settings, so that other load on the host
affects both alike.
"""

import json
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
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
# Features that are not in use should cost nothing, so the margins are only for noise.
_CPU_RATIO_MAX = 1.15
_RSS_RATIO_MAX = 1.05


def measure(directory: Path, nodes: int = _NODES, for_s: float = 30.0) -> list[BenchRow]:
    """Measure the CPU time to start, and the CPU and memory of an idle node without a shell."""
    baseline = unpack_baseline(directory)
    with _run_clusters([GOSSIPD_SCRIPT, baseline], directory, nodes) as start_cpu_s:
        pids = [*start_cpu_s]
        sleep(min(_SETTLE_S, for_s))
        before = {pid: read_cpu_s(pid) for pid in pids}
        sleep(for_s)
        idle = [(read_cpu_s(pid) - before[pid]) / for_s for pid in pids]
        rss_mib = read_rss_mib(pids)
    release = f"in release {BASELINE_VERSION}"
    return [
        row_with_baseline(label, both[::2], both[1::2], formatter, release, target)
        for label, both, formatter, target in (
            ("CPU time to start a node", [*start_cpu_s.values()], format_ms, _CPU_RATIO_MAX),
            ("idle CPU of a node", idle, format_core_share, _CPU_RATIO_MAX),
            ("idle memory (RSS) of a node", rss_mib, "{:.3g} MiB".format, _RSS_RATIO_MAX),
        )
    ]


@contextmanager
def _run_clusters(programs: Sequence[Path], directory: Path, nodes: int) -> Iterator[dict[int, float]]:
    """Run a cluster of each script, starting their nodes in turns. Yield each pid's CPU seconds to start."""
    seeds: dict[Path, str] = {}
    start_cpu_s = {}
    with ExitStack() as stack:
        for program, port in zip(cycle(programs), free_ports(nodes * len(programs))):
            address = f"{HOST}:{port}"
            log = directory / f"{address}.jsonl"
            command = node_command(address, seeds.get(program, ""), program=program)
            seeds.setdefault(program, address)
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
