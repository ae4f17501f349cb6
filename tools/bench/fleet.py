"""Benchmarks of a node in a large cluster: its CPU and memory, and how long readers stall its event loop.

`python -m tools.bench.fleet MEMBERS NOW RECORDS_PER_S` simulates the other members in one process, which
answers at all their addresses like native peers. Every new record is sent on every stream that the node has
opened, because in a real cluster an update also arrives from several neighbours.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from time import monotonic, process_time, sleep, time

import gevent
from gevent import socket
from gevent.server import StreamServer

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command
from gossip.common.util.system import raise_open_files_limit
from gossip.core.membership.table import MemberTable
from gossip.core.user_messages import QUERY_PREFIX, READ_QUERY
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import ASK, MAX_REQUEST_BYTES, SAME, parse_pull
from gossip.core.wire.read_answer import encode_read_answer
from gossip.core.wire.record import RECORD_PREFIX, Record, parse_record
from gossip.lab.load.target import HOST, free_ports, spawn_node, synthetic_members, synthetic_record
from gossip.lab.load.usage import read_cpu_s
from gossip.server.net.server import open_listening_socket
from tools.bench.idle import read_rss_mib
from tools.bench.rows import (
    BenchRow,
    alternate,
    for_manual,
    format_core_share,
    format_ms,
    row_with_baseline,
)
from tools.bench.servers import BenchError, measure_cpu_s, run_helper_process
from tools.launcher import BASELINE_VERSION, unpack_baseline

_MEMBERS = 1000
_STATUS = encode_read_answer(lines=[("x" * 60, "")] * 10)  # as long as that of a node with a few problems
_RECORDS_PER_S = 200
_SETTLE_S = 10.0  # per node; excludes start-up, the first round and the first snapshot
_IDLE_RATIO_MAX = 1.05  # features that are not in use should cost nothing
_BUSY_RATIO_MAX = 1.15  # the margin is for noise: the ratio varies by a tenth


def measure(directory: Path, for_s: float = 60.0, pairs: int = 3) -> list[BenchRow]:
    """Measure a node with many members beside a release: while both receive signed updates, and idle."""
    subject = f"a node with {_MEMBERS:,} members"
    release = f"in release {BASELINE_VERSION}"
    baseline = unpack_baseline(directory)
    busy = []
    for _pair in range(pairs):  # one pair at a time, or the busy nodes would compete for the cores
        shares, _ = _measure_nodes([GOSSIPD_SCRIPT, baseline], _RECORDS_PER_S, for_s / 3)
        busy += shares
    idle, rss_mib = _measure_nodes([GOSSIPD_SCRIPT, baseline] * pairs, 0, for_s)
    busy_label = f"CPU of {subject} that receives {_RECORDS_PER_S} updates per second"
    return [
        for_manual(row_with_baseline(label, both[::2], both[1::2], formatter, release, target))
        for label, both, formatter, target in (
            (f"idle CPU of {subject}", idle, format_core_share, _IDLE_RATIO_MAX),
            (f"idle memory (RSS) of {subject}", rss_mib, "{:.3g} MiB".format, _IDLE_RATIO_MAX),
            (busy_label, busy, format_core_share, _BUSY_RATIO_MAX),
        )
    ]


def _measure_nodes(
    programs: Sequence[Path], records_per_s: int, for_s: float
) -> tuple[list[float], list[float]]:
    """Run a node of each program among a synthetic fleet. Return their shares of a core, and RSS in MiB."""
    now = int(time())
    fleet = (sys.executable, "-m", "tools.bench.fleet", str(_MEMBERS), str(now), str(records_per_s))
    with run_helper_process(*fleet), ExitStack() as stack:
        pids = []
        for program in programs:
            command = gossipd_command(program=program)
            node = spawn_node(_MEMBERS + 1, 1, ["gossip.interval_s=3.0"], now, signed=True, command=command)
            pids.append(stack.enter_context(node)[1])
        sleep(_SETTLE_S * len(programs))
        before = {pid: read_cpu_s(pid) for pid in pids}
        sleep(for_s)
        return [(read_cpu_s(pid) - before[pid]) / for_s for pid in pids], read_rss_mib(pids)


# How long the event loop stalls while a client reads 10,000 members.

_READ_MEMBERS = 10_000
_READ_REPEATS = 5
_STALL_RATIO_MAX = 0.4  # a longer pause means that some pass over all members is not time-sliced
_TICK_S = 0.001
_POLL_S = 0.01
_COMMANDS = ("members", "members --json", "members 127.100.1.1")
_PAGES = ("/members", "/sd", "/metrics", "/page/machines")
_INSTRUMENTED_NODE = """
import sys
import gossipd
from gossip.core.dissemination.completeness import Completeness
from gossip.core.membership.lifecycle import Membership
from tools.bench.fleet import record_stalls
record_stalls(sys.argv.pop(1))
Membership.restore_member = lambda self, *member: self.table.add(*member)  # no probe could confirm them
Completeness.find_awaited = lambda *_: None
sys.exit(gossipd.run())
"""


def measure_stalls() -> list[BenchRow]:
    """Read a large member list through each command and HTTP page, and report the event loop's stalls."""
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        path = Path(name, "stalls")
        control = f"{name}/socket"
        (http,) = free_ports(1)
        settings = (f"http.listen={HOST}:{http}", "streams.dialled=0")
        command = (sys.executable, "-c", _INSTRUMENTED_NODE, str(path))
        readers: dict[str, Callable[..., object]] = {
            f"`{line}`": lambda line=line: _run_command(control, line) for line in _COMMANDS
        }
        readers |= {page: lambda page=page: _fetch_page(http, page) for page in _PAGES}
        # A new query each time, because the node keeps its answers.
        readers["/sd"] = lambda: _fetch_page(http, f"/sd?absent{monotonic()}=")
        with spawn_node(_READ_MEMBERS, 1, settings, signed=True, command=command, control=control):
            members = json.loads(_run_command(control, "members --json"))
            dump_all = partial(measure_cpu_s, json.dumps, members)
            rows = []
            for what, read in readers.items():
                stalls, dumps = alternate(_READ_REPEATS, partial(_longest_stall_s, path, read), dump_all)
                label = f"longest pause of a node while it answers {what} with {_READ_MEMBERS:,} members"
                baseline = "for `json.dumps` of all members"
                rows.append(row_with_baseline(label, stalls, dumps, format_ms, baseline, _STALL_RATIO_MAX))
            return rows


def _longest_stall_s(path: Path, read: Callable[[], object]) -> float:
    """Call `read`, and return the longest stall that `record_stalls` wrote to `path` meanwhile."""
    began = monotonic()
    read()
    ended = monotonic()
    while True:
        complete_lines = path.read_text("utf-8").rpartition("\n")[0]
        stalls = [(float(at), float(stall_s)) for at, stall_s in map(str.split, complete_lines.splitlines())]
        if stalls and stalls[-1][0] > ended:
            return max(stall_s for at, stall_s in stalls if at + stall_s >= began)
        sleep(_POLL_S)


def record_stalls(file: str) -> None:
    """Start a greenlet in the node that wakes every millisecond and writes `time stall_s` to `file`."""

    def tick() -> None:
        with open(file, "w", encoding="utf-8", buffering=1) as output:
            while True:
                began = monotonic()
                cpu_s = process_time()
                gevent.sleep(_TICK_S)
                # Cap the stall at the CPU time used, so that other processes do not count.
                stall_s = min(monotonic() - began - _TICK_S, process_time() - cpu_s)
                print(began, stall_s, file=output)

    gevent.spawn(tick)


def _run_command(control: str, line: str) -> bytes:
    """Run a shell command on the node with `gossipd call`, and return the output."""
    command = gossipd_command("call", "--socket", control, *line.split())
    return subprocess.check_output(command)


def _fetch_page(port: int, page: str) -> None:
    """GET a page, or the first update of an event stream. Raise BenchError unless the status is 200."""
    with socket.create_connection((HOST, port)) as sock:
        sock.sendall(f"GET {page} HTTP/1.1\r\nHost: {HOST}:{port}\r\n\r\n".encode())
        head = b""
        has_update = False
        while chunk := sock.recv(1 << 20):
            head = head or chunk
            has_update = has_update or b"data: " in chunk
            if has_update and page.startswith("/page/") and chunk.endswith(b"\n\n\r\n"):
                break
    if not head.startswith(b"HTTP/1.1 200"):
        raise BenchError(f"{page} could not be read: {head[:40]!a}")


# The synthetic members.

_BACKLOG = 16
_OTHER_FILES = 200  # connections, besides one listening socket per member
_HEARTBEAT_S = 1.0


class SyntheticFleet:
    """Synthetic members that share one table and answer requests like native peers."""

    def __init__(self, members: list[Entry], records: Sequence[Record] = ()) -> None:
        first, *others = records or map(synthetic_record, members)
        self._members = members
        self._table = MemberTable(first, render_min_s=1.0)
        self._records = {first.address.host: first}
        for record in others:
            self._store_record(record)
        self._streams: set[socket.socket] = set()

    def serve(self, sock: socket.socket, _: object) -> None:
        """Handle one connection, as the member whose address the client connected to."""
        record = self._records[sock.getsockname()[0]]
        sock.settimeout(0)
        try:
            request = sock.recv(MAX_REQUEST_BYTES)
        except BlockingIOError:
            request = b""
        sock.settimeout(None)
        if request.startswith(b"#stream "):
            self._serve_stream(sock, record)
        elif request.startswith(ASK):
            sock.sendall(record.line + b"\n")
        elif request.startswith(QUERY_PREFIX):
            answer = _STATUS if READ_QUERY.encode() in request else b"ok"
            sock.sendall(b"#answer %d\n%s" % (len(answer), answer))
        elif digest := parse_pull(request.rstrip()):
            pairs = enumerate(zip(self._table.digests, digest.members, strict=True))
            differing = {bucket for bucket, (ours, theirs) in pairs if ours != theirs}
            missing = [record.line + b"\n", *self._table.encode_buckets(differing)]
            sock.sendall(b"".join(missing) if differing else SAME + b"\n")
        else:
            own = b"%s\n%s\n" % (record.entry.line, record.line)
            sock.sendall(own + self._table.legacy.render(monotonic()))

    def broadcast_forever(self, records_per_s: int) -> None:
        """Send this many new records per second on all streams. At a rate of 0, send only heartbeats."""
        rng = Random(1)
        due = monotonic()
        heartbeat_due = 0.0
        while True:
            due += 1 / (records_per_s or 1 / _HEARTBEAT_S)
            gevent.sleep(max(0.0, due - monotonic()))
            if records_per_s:
                member = rng.choice(self._members)._replace(state=rng.randint(0, 9))
                self.publish(synthetic_record(member, int(1000 * time())))
            elif monotonic() >= heartbeat_due:
                heartbeat_due = monotonic() + _HEARTBEAT_S / 2
                self._send(b"\n")

    def publish(self, record: Record) -> None:
        """Store a member's new record, and send it on all streams."""
        self._store_record(record)
        self._send(record.line + b"\n")

    def _store_record(self, record: Record) -> None:
        """Make `record` the current record of its synthetic member."""
        if record.address == self._table.local_record.address:
            self._table.set_local_record(record)
        else:
            self._put_member(record)
        self._records[record.address.host] = record

    def _put_member(self, record: Record) -> None:
        """Add the record's member to the table, or update it."""
        member = self._table.get(record.address)
        if member is None:
            self._table.add(record.entry, record, "")
        else:
            self._table.update(member, record.entry, record)

    def _serve_stream(self, sock: socket.socket, record: Record) -> None:
        """Serve a stream as the member of `record` until EOF, and store the records of real nodes."""
        sock.sendall(record.line + b"\n")
        self._streams.add(sock)
        rest = b""
        try:
            while data := sock.recv(65_536):
                *lines, rest = (rest + data).split(b"\n")
                for received in map(parse_record, [line for line in lines if line.startswith(RECORD_PREFIX)]):
                    if received is not None and received.address.host not in self._records:
                        self._put_member(received)
        except ConnectionError:
            pass  # the node has closed the stream with data unread
        finally:
            self._streams.discard(sock)

    def _send(self, data: bytes) -> None:
        """Send `data` on every open stream."""
        for sock in list(self._streams):
            with suppress(ConnectionError):  # `_serve_stream` notices it too
                sock.sendall(data)


def main(members: int, now: int, records_per_s: int) -> None:
    """Serve the synthetic fleet forever. Print a line once listening."""
    if raise_open_files_limit() < members + _OTHER_FILES:
        raise BenchError(f"this needs {members + _OTHER_FILES} open files: raise ulimit -Hn")
    entries = synthetic_members(members, now)
    fleet = SyntheticFleet(entries)
    for entry in entries:  # a single wildcard socket would be reachable from other hosts
        StreamServer(open_listening_socket(*entry.address, _BACKLOG), fleet.serve).start()
    print("listening", flush=True)
    fleet.broadcast_forever(records_per_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
