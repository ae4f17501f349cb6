"""A node with many members: what it takes, and how long it stands still while somebody reads them.

`python -m tools.bench.fleet MEMBERS NOW WORDS_PER_S` is the members. One process answers at all their
addresses as our own nodes do: a caller gets the whole table, or what it lacks of the words. On every stream
that the node dials it hears each new word, as in a real cluster, where news comes from several sides.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from time import monotonic, process_time, sleep, time

import gevent
from gevent import socket
from gevent.server import StreamServer

from gossip.client.subprocesses import gossipd_command
from gossip.core.membership.table import MemberTable
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import ASK, MAX_REQUEST_BYTES, SAME, parse_pull
from gossip.core.wire.record import RECORD_PREFIX, Record, parse_record
from gossip.load.target import HOST, free_ports, spawn_node, synthetic_members, synthetic_record
from gossip.load.usage import read_usage
from gossip.net.server import open_listening_socket
from gossip.util.system import raise_open_files_limit
from tools.bench.rows import BenchRow, format_core_share, format_ms, row_with_limit
from tools.bench.servers import BenchError, run_helper_process, run_node

_MEMBERS, _WORDS_PER_S = 1000, 200
_SETTLE_S = 10.0  # leaves out the start, the first round and the first snapshot
_CPU_AT_REST, _CPU_TOLD, _RSS_MIB = 0.003, 0.1, 48


def measure(for_s: float = 30.0) -> list[BenchRow]:
    """Measure a node with many members at rest, and while it is told signed news."""
    who = f"a node with {_MEMBERS:,} members"
    told, _ = _measure_node(_WORDS_PER_S, for_s)
    rest, rss_mib = _measure_node(0, for_s)
    news = f"CPU of {who} that is told {_WORDS_PER_S} signed words a second"
    return [
        row_with_limit(f"idle CPU of {who}, over {for_s:.0f} s", [rest], _CPU_AT_REST, format_core_share),
        row_with_limit(f"idle RSS of {who}", [rss_mib], _RSS_MIB, "{:.3g} MiB".format),
        row_with_limit(news, [told], _CPU_TOLD, format_core_share),
    ]


def _measure_node(words_per_s: int, for_s: float) -> tuple[float, float]:
    """Return the share of a core that a node uses, and its memory in MiB."""
    now = int(time())
    fleet = (sys.executable, "-m", "tools.bench.fleet", str(_MEMBERS), str(now), str(words_per_s))
    with (
        run_helper_process(*fleet),
        run_node(_MEMBERS + 1, "gossip.interval_s=3.0", now=now, signed=True) as server,
    ):
        sleep(_SETTLE_S)
        began, before = monotonic(), server.cpu_s
        sleep(for_s)
        share, usage = (server.cpu_s - before) / (monotonic() - began), read_usage(server.pid)
    if usage is None:
        raise BenchError("/proc does not say what the node uses")
    return share, usage.rss_bytes / 2**20


# How long gossip stands still while somebody reads 10,000 members.

_READ, _TIMES, _HELD_S = 10_000, 3, 0.02
_TICK_S, _POLL_S = 0.001, 0.01
_COMMANDS = ("members", "members --json", "members 127.100.1.1")
_PAGES = ("/members", "/sd", "/metrics", "/page/machines")
_INSTRUMENTED_NODE = """
import sys
import gossipd
def patch():
    gossipd.patch()
    from tools.bench.fleet import note_standstills
    note_standstills(file)
file = sys.argv.pop(1)
sys.exit(gossipd.main(sys.argv[1:], patch))
"""


def measure_stalls() -> list[BenchRow]:
    """Ask a node in several ways, and return how long its event loop stood still."""
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        path, control, (http,) = Path(name, "standstills"), f"{name}/socket", free_ports(1)
        settings = (f"http.listen={HOST}:{http}", "streams.dialled=0")
        watched = (sys.executable, "-c", _INSTRUMENTED_NODE, str(path))
        asking = {f"`{line}`": lambda line=line: _run_command(control, line) for line in _COMMANDS}
        asking |= {page: lambda page=page: _fetch_page(http, page) for page in _PAGES}
        with spawn_node(_READ, 1, settings, signed=True, command=watched, control=control):
            return [
                row_with_limit(
                    f"gossip pauses for {what}, {_READ:,} members",
                    [_longest_stall_s(path, ask) for _ in range(_TIMES)],
                    _HELD_S,
                    format_ms,
                )
                for what, ask in asking.items()
            ]


def _longest_stall_s(path: Path, ask: Callable[[], object]) -> float:
    """Return the longest time for which the node stood still while it was asked."""
    began = monotonic()
    ask()
    ended = monotonic()
    while True:
        whole = path.read_text("utf-8").rpartition("\n")[0]
        noted = [(float(at), float(held)) for at, held in map(str.split, whole.splitlines())]
        if noted and noted[-1][0] > ended:
            return max(held for at, held in noted if at + held >= began)
        sleep(_POLL_S)


def record_stalls(file: str) -> None:
    """In the node, note a thousand times a second since when nothing else had its turn, and for how long."""

    def tick() -> None:
        with open(file, "w", encoding="utf-8", buffering=1) as noted:
            while True:
                began, cpu_s = monotonic(), process_time()
                gevent.sleep(_TICK_S)
                # What other programs take from this one doesn't count.
                held_s = min(monotonic() - began - _TICK_S, process_time() - cpu_s)
                print(began, held_s, file=noted)

    gevent.spawn(tick)


def _run_command(control: str, line: str) -> None:
    command = gossipd_command("call", "--socket", control, *line.split())
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _fetch_page(port: int, page: str) -> None:
    """Read a page, or the first news of one that goes on."""
    with socket.create_connection((HOST, port)) as sock:
        sock.sendall(f"GET {page} HTTP/1.1\r\nHost: {HOST}:{port}\r\n\r\n".encode())
        head, is_news = b"", False
        while chunk := sock.recv(1 << 20):
            head, is_news = head or chunk, is_news or b"data: " in chunk
            if is_news and page.startswith("/page/") and chunk.endswith(b"\n\n\r\n"):
                break
    if not head.startswith(b"HTTP/1.1 200"):
        raise BenchError(f"{page} could not be read: {head[:40]!a}")


# The members.

_BACKLOG = 1024
_HEARTBEAT_S = 1.0


class SyntheticFleet:
    """Invented members that answer, and what all of them know."""

    def __init__(self, members: list[Entry]) -> None:
        first, *others = (synthetic_record(member) for member in members)
        self._members = members
        self._table = MemberTable(first, render_min_s=1.0)
        self._records = {first.address.host: first}
        for word in others:
            self._store_record(word)
        self._streams: set[socket.socket] = set()

    def serve(self, sock: socket.socket, _: object) -> None:
        """Answer a caller by its first line."""
        word = self._records[sock.getsockname()[0]]
        sock.settimeout(0)
        try:
            request = sock.recv(MAX_REQUEST_BYTES)
        except BlockingIOError:
            request = b""
        sock.settimeout(None)
        if request.startswith(b"#stream "):
            self._serve_stream(sock, word)
        elif request.startswith(ASK):
            sock.sendall(word.line + b"\n")
        elif held := parse_pull(request.rstrip()):
            pairs = enumerate(zip(self._table.digests, held.members, strict=True))
            differing = {part for part, (ours, theirs) in pairs if ours != theirs}
            lacking = [word.line + b"\n", *self._table.encode_buckets(differing)]
            sock.sendall(b"".join(lacking) if differing else SAME + b"\n")
        else:
            own = b"%s\n%s\n" % (word.entry.line, word.line)
            sock.sendall(own + self._table.render(monotonic()))

    def broadcast_forever(self, words_per_s: int) -> None:
        """Run for ever: let a member say a new word this often, and signs of life on all streams."""
        rng, due, life_due = Random(1), monotonic(), 0.0
        while True:
            due += 1 / (words_per_s or 1 / _HEARTBEAT_S)
            gevent.sleep(max(0.0, due - monotonic()))
            if words_per_s:
                member = rng.choice(self._members)._replace(state=rng.randint(0, 9))
                word = synthetic_record(member, int(1000 * time()))
                self._store_record(word)
                self._send(word.line + b"\n")
            elif monotonic() >= life_due:
                life_due = monotonic() + _HEARTBEAT_S / 2
                self._send(b"\n")

    def _store_record(self, word: Record) -> None:
        if word.address == self._table.local_record.address:
            self._table.set_local_record(word)
        else:
            self._table.put(word.entry, word, "")
        self._records[word.address.host] = word

    def _serve_stream(self, sock: socket.socket, word: Record) -> None:
        """Keep a stream, and learn from it what the node says of itself."""
        sock.sendall(word.line + b"\n")
        self._streams.add(sock)
        rest = b""
        try:
            while data := sock.recv(65_536):
                *lines, rest = (rest + data).split(b"\n")
                for said in map(parse_record, [line for line in lines if line.startswith(RECORD_PREFIX)]):
                    if said is not None and said.address.host not in self._records:
                        self._table.put(said.entry, said, "")
        finally:
            self._streams.discard(sock)

    def _send(self, data: bytes) -> None:
        for sock in list(self._streams):
            sock.sendall(data)


def main(members: int, now: int, words_per_s: int) -> None:
    raise_open_files_limit()
    entries = synthetic_members(members, now)
    fleet = SyntheticFleet(entries)
    # One socket for all of them: 10,000 would need as many descriptors.
    sock = open_listening_socket("0.0.0.0", entries[0].address.port, _BACKLOG)
    StreamServer(sock, fleet.serve).start()
    print("listening", flush=True)
    fleet.broadcast_forever(words_per_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
