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

from gossip.client.subprocesses import command_of
from gossip.core.membership.table import Table
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import ASK, REQUEST_BYTES, SAME, read_pull
from gossip.core.wire.record import WORD, Word, read_word
from gossip.load.target import HOST, free_ports, invented_members, spawned, word_of
from gossip.load.usage import usage_of
from gossip.net.server import listening_socket
from gossip.util.system import raise_limit
from tools.bench.rows import Row, bounded, ms, of_a_core
from tools.bench.servers import BenchError, begun, node

_MEMBERS, _WORDS_PER_S = 1000, 200
_SETTLE_S = 10.0  # leaves out the start, the first round and the first snapshot
_CPU_AT_REST, _CPU_TOLD, _RSS_MIB = 0.003, 0.1, 48


def measure(for_s: float = 30.0) -> list[Row]:
    """Measure a node with many members at rest, and while it is told signed news."""
    who = f"a node with {_MEMBERS:,} members"
    told, _ = _among_members(_WORDS_PER_S, for_s)
    rest, rss_mib = _among_members(0, for_s)
    news = f"CPU of {who} that is told {_WORDS_PER_S} signed words a second"
    return [
        bounded(f"idle CPU of {who}, over {for_s:.0f} s", [rest], _CPU_AT_REST, of_a_core),
        bounded(f"idle RSS of {who}", [rss_mib], _RSS_MIB, "{:.3g} MiB".format),
        bounded(news, [told], _CPU_TOLD, of_a_core),
    ]


def _among_members(words_per_s: int, for_s: float) -> tuple[float, float]:
    """Return the share of a core that a node uses, and its memory in MiB."""
    now = int(time())
    fleet = (sys.executable, "-m", "tools.bench.fleet", str(_MEMBERS), str(now), str(words_per_s))
    with begun(*fleet), node(_MEMBERS + 1, "gossip.interval_s=3.0", now=now, signed=True) as server:
        sleep(_SETTLE_S)
        began, before = monotonic(), server.cpu_s
        sleep(for_s)
        share, usage = (server.cpu_s - before) / (monotonic() - began), usage_of(server.pid)
    if usage is None:
        raise BenchError("/proc does not say what the node uses")
    return share, usage.rss_bytes / 2**20


# How long gossip stands still while somebody reads 10,000 members.

_READ, _TIMES, _HELD_S = 10_000, 3, 0.02
_TICK_S, _LOOK_S = 0.001, 0.01
_COMMANDS = ("members", "members --json", "members 127.100.1.1")
_PAGES = ("/members", "/sd", "/metrics", "/page/machines")
_WATCHED = """
import sys
import gossipd
def patch():
    gossipd.patch()
    from tools.bench.fleet import note_standstills
    note_standstills(file)
file = sys.argv.pop(1)
sys.exit(gossipd.main(sys.argv[1:], patch))
"""


def standstills() -> list[Row]:
    """Ask a node in several ways, and return how long its event loop stood still."""
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        path, control, (http,) = Path(name, "standstills"), f"{name}/socket", free_ports(1)
        settings = (f"http.listen={HOST}:{http}", "streams.dialled=0")
        watched = (sys.executable, "-c", _WATCHED, str(path))
        asking = {f"`{line}`": lambda line=line: _call(control, line) for line in _COMMANDS}
        asking |= {page: lambda page=page: _read(http, page) for page in _PAGES}
        with spawned(_READ, 1, settings, signed=True, command=watched, control=control):
            return [
                bounded(
                    f"gossip pauses for {what}, {_READ:,} members",
                    [_longest(path, ask) for _ in range(_TIMES)],
                    _HELD_S,
                    ms,
                )
                for what, ask in asking.items()
            ]


def _longest(path: Path, ask: Callable[[], object]) -> float:
    """Return the longest time for which the node stood still while it was asked."""
    began = monotonic()
    ask()
    ended = monotonic()
    while True:
        whole = path.read_text("utf-8").rpartition("\n")[0]
        noted = [(float(at), float(held)) for at, held in map(str.split, whole.splitlines())]
        if noted and noted[-1][0] > ended:
            return max(held for at, held in noted if at + held >= began)
        sleep(_LOOK_S)


def note_standstills(file: str) -> None:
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


def _call(control: str, line: str) -> None:
    command = command_of("call", "--socket", control, *line.split())
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _read(port: int, page: str) -> None:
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
_SIGN_OF_LIFE_S = 1.0


class Fleet:
    """Invented members that answer, and what all of them know."""

    def __init__(self, members: list[Entry]) -> None:
        first, *others = (word_of(member) for member in members)
        self._members = members
        self._known = Table(first, render_min_s=1.0)
        self._words = {first.address.host: first}
        for word in others:
            self._hear(word)
        self._streams: set[socket.socket] = set()

    def serve(self, sock: socket.socket, _: object) -> None:
        """Answer a caller by its first line."""
        word = self._words[sock.getsockname()[0]]
        sock.settimeout(0)
        try:
            request = sock.recv(REQUEST_BYTES)
        except BlockingIOError:
            request = b""
        sock.settimeout(None)
        if request.startswith(b"#stream "):
            self._keep(sock, word)
        elif request.startswith(ASK):
            sock.sendall(word.line + b"\n")
        elif held := read_pull(request.rstrip()):
            pairs = enumerate(zip(self._known.digests, held.members, strict=True))
            differing = {part for part, (ours, theirs) in pairs if ours != theirs}
            lacking = [word.line + b"\n", *self._known.lines_of(differing)]
            sock.sendall(b"".join(lacking) if differing else SAME + b"\n")
        else:
            own = b"%s\n%s\n" % (word.entry.line, word.line)
            sock.sendall(own + self._known.render(monotonic()))

    def tell(self, words_per_s: int) -> None:
        """Run for ever: let a member say a new word this often, and signs of life on all streams."""
        rng, due, life_due = Random(1), monotonic(), 0.0
        while True:
            due += 1 / (words_per_s or 1 / _SIGN_OF_LIFE_S)
            gevent.sleep(max(0.0, due - monotonic()))
            if words_per_s:
                member = rng.choice(self._members)._replace(state=rng.randint(0, 9))
                word = word_of(member, int(1000 * time()))
                self._hear(word)
                self._send(word.line + b"\n")
            elif monotonic() >= life_due:
                life_due = monotonic() + _SIGN_OF_LIFE_S / 2
                self._send(b"\n")

    def _hear(self, word: Word) -> None:
        if word.address == self._known.own.address:
            self._known.set_own(word)
        else:
            self._known.put(word.entry, word, "")
        self._words[word.address.host] = word

    def _keep(self, sock: socket.socket, word: Word) -> None:
        """Keep a stream, and learn from it what the node says of itself."""
        sock.sendall(word.line + b"\n")
        self._streams.add(sock)
        rest = b""
        try:
            while data := sock.recv(65_536):
                *lines, rest = (rest + data).split(b"\n")
                for said in map(read_word, [line for line in lines if line.startswith(WORD)]):
                    if said is not None and said.address.host not in self._words:
                        self._known.put(said.entry, said, "")
        finally:
            self._streams.discard(sock)

    def _send(self, data: bytes) -> None:
        for sock in list(self._streams):
            sock.sendall(data)


def main(members: int, now: int, words_per_s: int) -> None:
    raise_limit()
    entries = invented_members(members, now)
    fleet = Fleet(entries)
    # One socket for all of them: 10,000 would need as many descriptors.
    sock = listening_socket("0.0.0.0", entries[0].address.port, _BACKLOG)
    StreamServer(sock, fleet.serve).start()
    print("listening", flush=True)
    fleet.tell(words_per_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
