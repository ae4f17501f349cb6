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
from collections.abc import Callable, Iterator, Sequence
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
_CROWDING = 5  # times as many tombstones, which makes the default of `gossip.max_members`
_PAUSE_MAX_S = 0.1  # absolute, as are the timeouts of DNS clients and peers
_GROWTH_MAX = 6.0  # linear work would give `_CROWDING`; the margin is for sorting and noise
_ALERT_STATE_MAX_MIB = 10.0  # a sixth of a production node
# A node without a past should cost no more than before, so the margins are only for noise.
_CPU_RATIO_MAX = 1.15
_RSS_RATIO_MAX = 1.05
_USES_PER_ROUND = 10
_PEERS = 2  # a node without peers reports all its losses as one partition
_TIMEOUT_S = 120.0
_POLL_S = 0.1
_SETTLE_S = 1.2  # a node updates its alerts a second after a change
_QUERY_GAP_S = 0.001
_DNS_QUERY = b"\0\1\0\0\0\1\0\0\0\0\0\0\4lb-1\4node\6gossip\0\0\1\0\1"  # the A record of lb-1.node.gossip
_RELEASE = f"in release {BASELINE_VERSION}"
_LIMIT = "as the limit"
_CHANGE = "the save and the update of the alerts after a change"


class _PreparedNode:
    """A node with a prepared past. Without `has_alerts`, it has no alerts about departures, old or new."""

    def __init__(
        self, program: Path, past: Past, *, parent: Path, receiver: str, has_alerts: bool = True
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
        self.pauses: dict[str, list[float]] = defaultdict(list)  # by activity, one for each round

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

    def record_pause(self, activity: str, action: Callable[[], None]) -> None:
        """Send DNS queries while `action` runs, and record the most CPU time between two answers."""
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
        self.pauses[activity].append(longest_s)

    def find_longest_pause_s(self) -> float:
        """Return the median pause of the request that pauses the node longest."""
        return max(median(self.pauses[label]) for label in self.list_readers())

    def measure_rss_mib(self) -> float:
        """Start the node without peers, and return its RSS after a change."""
        with self.run(peers=0):
            return read_rss_mib([self.pid])[0]

    def measure_use_cpu_s(self) -> float:
        """Return the node's CPU time for a change and the most common requests."""
        began = read_cpu_s(self.pid)
        self.change()
        self._fetch_page("/metrics")
        self._run_command("status")
        self._fetch_page("/page/machines")
        return read_cpu_s(self.pid) - began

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


_Prepare = Callable[..., _PreparedNode]


def _wait_until(condition: Callable[[], bool], failure: str) -> None:
    """Poll `condition`. Raise BenchError with the message `failure` after `_TIMEOUT_S`."""
    deadline = monotonic() + _TIMEOUT_S
    while not condition():
        if monotonic() > deadline:
            raise BenchError(failure)
        sleep(_POLL_S)


def measure(directory: Path, per_day: int = _PER_DAY, rounds: int = _ROUNDS) -> list[BenchRow]:
    """Measure a node after a week with `per_day` departures a day, and a node without a past."""
    baseline = unpack_baseline(directory)
    week = Past(tombstones=per_day, forgotten=6 * per_day)
    with run_collector() as (_, port):
        prepare = partial(_PreparedNode, parent=directory, receiver=f"http://{HOST}:{port}/alert")
        return [
            *_measure_pauses(prepare, baseline, week, rounds),
            *_measure_alert_state(prepare, baseline, week),
            *_measure_without_past(prepare, baseline, rounds),
        ]


def _measure_pauses(prepare: _Prepare, baseline: Path, week: Past, rounds: int) -> list[BenchRow]:
    """Report each pause beside the baseline's, and with more tombstones. The targets are for the longest.

    The baseline runs only one round, and not with more tombstones: 0.15.0 needs 40 s per request there.
    """
    crowded_week = week._replace(tombstones=_CROWDING * week.tombstones)
    ours = prepare(GOSSIPD_SCRIPT, week)
    crowded = prepare(GOSSIPD_SCRIPT, crowded_week)
    released = prepare(baseline, week)
    with ours.run(_PEERS), crowded.run(_PEERS):
        with released.run(_PEERS):
            _record_pauses([ours, crowded, released])
        for _ in range(rounds - 1):
            _record_pauses([ours, crowded])
    few = f"with {week.tombstones:,} tombstones"
    many = f"with {crowded_week.tombstones:,} tombstones"
    rows = []
    for activity, samples in ours.pauses.items():
        label = f"pause during {activity}"
        before = released.pauses[activity] * rounds
        rows.append(row_with_baseline(f"{label}, {few}", samples, before, format_ms, _RELEASE))
        rows.append(row_with_baseline(f"{label}, {many}", crowded.pauses[activity], samples, format_ms, few))
    label = "longest pause during a scrape, `status`, `doctor` or a page"
    longest = [ours.find_longest_pause_s()]
    limit = row_with_baseline(f"{label}, {few}", longest, [_PAUSE_MAX_S], format_ms, _LIMIT, 1)
    growth = row_with_baseline(
        f"{label}, {many}", [crowded.find_longest_pause_s()], longest, format_ms, few, _GROWTH_MAX
    )
    return [*rows, for_manual(limit), for_manual(growth)]


def _record_pauses(nodes: Sequence[_PreparedNode]) -> None:
    """Run one round, in which the nodes take turns, and each request follows a change."""
    for node in nodes:
        node.record_pause(_CHANGE, node.change_and_settle)
    for label in nodes[0].list_readers():
        for node in nodes:
            node.change()
        sleep(_SETTLE_S)
        for node in nodes:
            node.record_pause(label, node.list_readers()[label])


def _measure_alert_state(prepare: _Prepare, baseline: Path, week: Past) -> list[BenchRow]:
    """Report the RSS that the alert state adds to a node with the same tombstones.

    The first start loads the whole week, as after an upgrade from 0.15.0. The target is for the second start,
    which loads what the node itself has kept, as if it had run all week.
    """
    first = []
    second = []
    for program in (GOSSIPD_SCRIPT, baseline):
        plain_mib = prepare(program, week, has_alerts=False).measure_rss_mib()
        node = prepare(program, week)
        first.append(node.measure_rss_mib() - plain_mib)
        second.append(node.measure_rss_mib() - plain_mib)
    label = f"memory for the alert state of {week.tombstones + week.forgotten:,} departures in a week"
    return [
        row_with_baseline(f"{label}, first start", first[:1], first[1:], _format_mib, _RELEASE),
        row_with_baseline(f"{label}, second start", second[:1], second[1:], _format_mib, _RELEASE),
        for_manual(row_with_baseline(label, second[:1], [_ALERT_STATE_MAX_MIB], _format_mib, _LIMIT, 1)),
    ]


def _measure_without_past(prepare: _Prepare, baseline: Path, rounds: int) -> list[BenchRow]:
    """Compare new nodes that are in use. The nodes of `idle` and `fleet` have no alerts or readers."""
    nodes = [prepare(program, Past(0, 0)) for program in (GOSSIPD_SCRIPT, baseline)]
    with nodes[0].run(_PEERS), nodes[1].run(_PEERS):
        cpu_s = [node.measure_use_cpu_s() for _ in range(_USES_PER_ROUND * rounds) for node in nodes]
        rss_mib = read_rss_mib([node.pid for node in nodes])
    return [
        row_with_baseline(f"{label}, without a past", both[::2], both[1::2], formatter, _RELEASE, target)
        for label, both, formatter, target in (
            ("CPU time for a change, a scrape, `status` and a page", cpu_s, format_ms, _CPU_RATIO_MAX),
            ("memory (RSS) of a node with alerts and readers", rss_mib, _format_mib, _RSS_RATIO_MAX),
        )
    ]


def _format_mib(size: float) -> str:
    return f"{size:.1f} MiB"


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
