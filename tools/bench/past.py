"""Benchmark a node that has seen a week of autoscaling: `python -m tools.bench.past`.

The node has DNS, metrics, the web UI, a hook, a receiver and two live peers, and starts from a snapshot that
`past_snapshot` writes. A pause is the CPU time that the node uses before it answers a DNS query. That needs
no code inside the node, so the baseline release is measured in the same way.
"""

from __future__ import annotations

import argparse
import socket
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from time import monotonic, monotonic_ns, sleep

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command, last_line
from gossip.common.control.client import open_client, run_json_command
from gossip.common.control.sockets import SocketError
from gossip.common.util import terminal
from gossip.core.wire.address import Address
from gossip.lab.load.target import HOST, free_ports
from gossip.lab.load.usage import read_cpu_s
from tools.bench.events import run_collector
from tools.bench.idle import read_rss_mib
from tools.bench.past_snapshot import LEFT_AFTER_S, Past, write_snapshot
from tools.bench.rows import (
    BenchRow,
    for_manual,
    format_misses,
    format_ms,
    format_table,
    row_with_baseline,
)
from tools.bench.servers import BenchError
from tools.launcher import BASELINE_VERSION, launch, node_command, unpack_baseline

_PER_DAY = 2000
_ROUNDS = 3
_CROWDED = 5  # times as many tombstones, which makes the default of `gossip.max_members`
_PAUSE_MAX_S = 0.1  # absolute, as are the timeouts of DNS clients and peers
_GROWTH_MAX = 6.0  # linear work would give `_CROWDED`; the margin is for sorting and noise
_ALERT_STATE_MAX_MIB = 10.0  # a sixth of a production node
_PEERS = 2  # a node without peers reports all its losses as one partition
_TIMEOUT_S = 120.0
_POLL_S = 0.1
_SETTLE_S = 1.2  # a node updates its alerts a second after a change
_QUERY_GAP_S = 0.001
_DNS_QUERY = b"\0\1\0\0\0\1\0\0\0\0\0\0\4lb-1\4node\6gossip\0\0\1\0\1"  # the A record of lb-1.node.gossip
_RELEASE = f"in release {BASELINE_VERSION}"
_CHANGE = "saves its snapshot and updates its alerts"
_Pauses = dict[str, list[float]]  # for each activity, the longest pause of each round


class _AgedNode:
    """A node with a prepared past. Without `has_alerts`, it has no alerts about departures, old or new."""

    def __init__(
        self, program: Path, parent: Path, past: Past, receiver: str, *, has_alerts: bool = True
    ) -> None:
        port, self._http_port, self._dns_port = free_ports(3)
        self._address = Address(HOST, port)
        self._program = program
        self._directory = Path(tempfile.mkdtemp(dir=parent))
        self._control = str(self._directory / "socket")
        self._tombstones = past.tombstones
        self._tombstone = write_snapshot(
            self._directory, self._address, past, receiver if has_alerts else None
        )
        self._settings = (
            "node.name=lb-1",
            f"node.data_dir={self._directory}",
            f"http.listen={HOST}:{self._http_port}",
            f"http.timeout_s={_TIMEOUT_S}",
            f"dns.listen={HOST}:{self._dns_port}",
            'hooks.run=["true"]',
            f"notify.urls={receiver}",
            f"notify.left_after_s={LEFT_AFTER_S if has_alerts else 0}",
        )
        self.pid = 0

    @contextmanager
    def run(self, peers: int) -> Iterator[None]:
        """Run the node and its peers. The block begins when the node has saved its own snapshot."""
        options = [f"--set={each}" for each in self._settings]
        commands = [node_command(str(self._address), "", self._control, options, program=self._program)]
        commands += [
            node_command(f"{HOST}:{port}", str(self._address)) for port in free_ports(_PEERS)[:peers]
        ]
        with ExitStack() as stack:
            processes = []
            for command in commands:
                process = stack.enter_context(launch(command, stdout=subprocess.DEVNULL, cwd=self._directory))
                stack.callback(process.kill)
                processes.append(process)
            self.pid = processes[0].pid
            _wait_until(lambda: self._is_ready(peers), "the node did not start with its past and its peers")
            self.change_and_settle()
            yield

    def _is_ready(self, peers: int) -> bool:
        with suppress(SocketError), closing(open_client(self._control, _TIMEOUT_S)) as client:
            status = run_json_command(client, "status --json --brief", BenchError)
            return bool(status["members"] == 1 + peers and status["blacklisted"] == self._tombstones)
        return False

    def change(self) -> None:
        """Change a tag, which invalidates the node's caches. The command returns once the node has saved."""
        self._run_command(f"tags release={monotonic_ns()}")

    def change_and_settle(self) -> None:
        self.change()
        sleep(_SETTLE_S)

    def list_readers(self) -> dict[str, Callable[[], None]]:
        """Return a function for each request to measure, by its label."""
        about = f"?node={self._address}&of={self._tombstone}"
        paths = ["/metrics", "/page/machines", "/page/events", "/page/disagree"]
        paths += [f"/page/story{about}", f"/page/table{about}"]
        readers: dict[str, Callable[[], None]] = {"`doctor`": self._run_doctor}
        readers |= {f"`{line}`": partial(self._run_command, line) for line in ("status", "status --json")}
        return readers | {path.partition("?")[0]: partial(self._fetch_page, path) for path in paths}

    def measure_pause_s(self, action: Callable[[], None]) -> float:
        """Send DNS queries while `action` runs, and return the most CPU seconds that one had to wait."""
        longest_s = 0.0
        with socket.socket(type=socket.SOCK_DGRAM) as sock, ThreadPoolExecutor(1) as pool:
            sock.settimeout(_TIMEOUT_S)
            sock.connect((HOST, self._dns_port))
            sock.send(_DNS_QUERY)  # earlier work must have ended
            sock.recv(512)
            answered_at = read_cpu_s(self.pid)
            result = pool.submit(action)
            is_done = False
            while not is_done:
                is_done = result.done()  # one more query follows the end
                sleep(_QUERY_GAP_S)
                sock.send(_DNS_QUERY)
                sock.recv(512)
                previous = answered_at
                answered_at = read_cpu_s(self.pid)
                longest_s = max(longest_s, answered_at - previous)
            result.result()
        return longest_s

    def _run_command(self, line: str) -> None:
        with closing(open_client(self._control, _TIMEOUT_S)) as client:
            result = client.request(do="run", line=line)
        if result.get("is_misuse"):  # `ok` is false whenever `status` lists a problem
            raise BenchError(f"the node cannot run `{line}`: {result['lines'][0]}")

    def _run_doctor(self) -> None:
        command = gossipd_command("doctor", "--socket", self._control, program=self._program)
        result = subprocess.run(command, capture_output=True, check=False)  # it fails for the dead hosts
        if not result.stdout:
            raise BenchError(f"`doctor` printed no report: {last_line(result.stderr)}")

    def _fetch_page(self, path: str) -> None:
        """GET a page, or an event stream up to its first event. Raise BenchError unless the status is 200."""
        with closing(HTTPConnection(HOST, self._http_port, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                if response.status != 200:
                    raise BenchError(f"{path} could not be read: status {response.status}")
                for line in response:
                    if line.startswith(b"data: "):
                        break


def _wait_until(condition: Callable[[], bool], failure: str) -> None:
    """Poll `condition`. Raise BenchError with the message `failure` after `_TIMEOUT_S`."""
    deadline = monotonic() + _TIMEOUT_S
    while not condition():
        if monotonic() > deadline:
            raise BenchError(failure)
        sleep(_POLL_S)


def measure(directory: Path, per_day: int = _PER_DAY, rounds: int = _ROUNDS) -> list[BenchRow]:
    """Measure the pauses and the memory of a node after a week with `per_day` departures a day."""
    baseline = unpack_baseline(directory)
    week = Past(tombstones=per_day, forgotten=6 * per_day)
    crowded = week._replace(tombstones=_CROWDED * per_day)
    with run_collector() as (_, port):
        receiver = f"http://{HOST}:{port}/alert"
        # The baseline is left out of the crowded case, in which 0.15.0 needs most of a minute per request.
        cases = ((GOSSIPD_SCRIPT, week), (baseline, week), (GOSSIPD_SCRIPT, crowded))
        pauses = _measure_pauses([_AgedNode(each, directory, past, receiver) for each, past in cases], rounds)
        sizes = [
            _measure_alert_state_mib(each, directory, week, receiver) for each in (GOSSIPD_SCRIPT, baseline)
        ]
    return [*_make_pause_rows(*pauses, per_day=per_day), *_make_memory_rows(*sizes, departures=sum(week))]


def _measure_pauses(nodes: Sequence[_AgedNode], rounds: int) -> list[_Pauses]:
    """Return the pauses of each node. The nodes take turns, and each request follows a change."""
    pauses: list[_Pauses] = [defaultdict(list) for _ in nodes]
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node.run(_PEERS))
        for _ in range(rounds):
            for node, found in zip(nodes, pauses, strict=True):
                found[_CHANGE].append(node.measure_pause_s(node.change_and_settle))
            for label in nodes[0].list_readers():
                for node in nodes:
                    node.change()
                sleep(_SETTLE_S)
                for node, found in zip(nodes, pauses, strict=True):
                    found[label].append(node.measure_pause_s(node.list_readers()[label]))
    return pauses


def _measure_alert_state_mib(program: Path, directory: Path, past: Past, receiver: str) -> list[float]:
    """Return the RSS that the alert state adds: at the first start, and after a restart."""
    plain = _AgedNode(program, directory, past, receiver, has_alerts=False)
    alerting = _AgedNode(program, directory, past, receiver)
    sizes = []
    for node in (plain, alerting, alerting):
        with node.run(peers=0):
            sizes += read_rss_mib([node.pid])
    return [size - sizes[0] for size in sizes[1:]]


def _make_pause_rows(ours: _Pauses, released: _Pauses, crowded: _Pauses, per_day: int) -> list[BenchRow]:
    few = f"with {per_day:,} tombstones"
    many = f"with {_CROWDED * per_day:,} tombstones"
    rows = []
    for activity, samples in ours.items():
        label = f"pause while a node {activity if activity == _CHANGE else f'answers {activity}'}"
        rows.append(row_with_baseline(f"{label}, {few}", samples, released[activity], format_ms, _RELEASE))
        rows.append(row_with_baseline(f"{label}, {many}", crowded[activity], samples, format_ms, few))
    label = "longest pause during a scrape, `status`, `doctor` or a page"
    longest = [_find_longest_s(ours)]
    limits = [
        row_with_baseline(f"{label}, {few}", longest, [_PAUSE_MAX_S], format_ms, "as the limit", 1),
        row_with_baseline(
            f"{label}, {many}", [_find_longest_s(crowded)], longest, format_ms, few, _GROWTH_MAX
        ),
    ]
    return [*rows, *map(for_manual, limits)]


def _find_longest_s(pauses: Mapping[str, Sequence[float]]) -> float:
    """Return the median pause of the request that pauses the node longest."""
    return max(median(samples) for activity, samples in pauses.items() if activity != _CHANGE)


def _make_memory_rows(ours: Sequence[float], released: Sequence[float], departures: int) -> list[BenchRow]:
    label = f"memory for the alert state of {departures:,} departures in a week"
    format_mib = "{:.1f} MiB".format
    return [
        row_with_baseline(f"{label}, first start", ours[:1], released[:1], format_mib, _RELEASE),
        row_with_baseline(f"{label}, restarted", ours[1:], released[1:], format_mib, _RELEASE),
        for_manual(row_with_baseline(label, ours[1:], [_ALERT_STATE_MAX_MIB], format_mib, "as the limit", 1)),
    ]


def main() -> None:
    """Print the results and the missed targets."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench.past", description=__doc__)
    parser.add_argument("--per-day", type=int, default=_PER_DAY, metavar="N", help="departures a day")
    parser.add_argument("--rounds", type=int, default=_ROUNDS, metavar="N", help="samples of each request")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        rows = measure(Path(name), args.per_day, args.rounds)
    terminal.print_lines([format_table(rows), "", format_misses(rows)])


if __name__ == "__main__":
    main()
