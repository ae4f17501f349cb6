"""Start the servers under test (a node, and its baselines), and send them requests."""

import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context
from pathlib import Path
from time import perf_counter, process_time
from typing import NamedTuple

from gossip.core.wire.address import Address
from gossip.lab.load.target import HOST, free_ports, spawn_node
from gossip.lab.load.usage import read_cpu_s
from gossip.lab.sim.workers import init_worker
from tools.launcher import launch

_CORES = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
_CHUNK = 1 << 20
_TIMEOUT_S = 30.0


class BenchError(Exception):
    """The benchmark cannot continue. The message is one line for the user."""


class BenchServer(NamedTuple):
    """A running server under test."""

    name: str
    address: Address
    pid: int

    @property
    def cpu_s(self) -> float:
        """The CPU seconds that the server has used so far, at nanosecond resolution."""
        return read_cpu_s(self.pid)


def run_in_new_process[T](function: Callable[..., T], *arguments: object) -> T:
    """Call `function` in a fresh interpreter and return its result, to isolate memory and CPU readings."""
    with ProcessPoolExecutor(1, get_context("spawn"), init_worker) as pool:
        return pool.submit(function, *arguments).result()


def measure_cpu_s(function: Callable[..., object], *arguments: object) -> float:
    """Call `function` once, and return the CPU seconds that this process used meanwhile."""
    began = process_time()
    function(*arguments)
    return process_time() - began


def compile_program(name: str, directory: Path) -> Path:
    """Compile `name`.c from this package into `directory`, and return the executable's path.

    Raise BenchError if there is no C compiler.
    """
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        raise BenchError("found no C compiler (cc); on Debian: apt-get install gcc libc6-dev")
    program = directory / name
    source = Path(__file__).with_name(f"{name}.c")
    subprocess.run([compiler, "-O2", "-o", str(program), str(source)], check=True)
    return program


@contextmanager
def run_node(
    members: int, *settings: str, now: int | None = None, signed: bool = False
) -> Iterator[BenchServer]:
    """Run a node with `members` members, itself included, on its own core. See `spawn_node` for the rest."""
    with (
        spawn_node(members, 1, settings, now, signed=signed) as (address, pid),
        _on_separate_cores(BenchServer("node", address, pid)) as server,
    ):
        yield server


@contextmanager
def run_baseline_server(command: Sequence[str], table: Path) -> Iterator[BenchServer]:
    """Run minimal.c or `bare_servers.py` on its own core, serving the contents of the file `table`."""
    address = Address(HOST, *free_ports(1))
    with (
        run_helper_process(*command, str(address.port), str(table)) as pid,
        _on_separate_cores(BenchServer(command[-1], address, pid)) as server,
    ):
        yield server


@contextmanager
def run_helper_process(*command: str) -> Iterator[int]:
    """Start a program, yield its pid once it has printed a line, and kill it when the block ends.

    Raise BenchError if it exits without printing.
    """
    process = launch(command, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise BenchError(f"{' '.join(command)} did not start")
        yield process.pid
    finally:
        process.kill()
        process.communicate()


@contextmanager
def _on_separate_cores(server: BenchServer) -> Iterator[BenchServer]:
    """Pin the server to one core and, during the block, this process to another, if there are two."""
    if len(_CORES) < 2:
        yield server
        return
    for task in Path(f"/proc/{server.pid}/task").iterdir():
        os.sched_setaffinity(int(task.name), {_CORES[0]})
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {_CORES[1]})
    try:
        yield server
    finally:
        os.sched_setaffinity(0, before)


def fetch_table(server: BenchServer) -> bytes:
    """Pull the server's legacy table and return the raw bytes."""
    with socket.create_connection((server.address.host, server.address.port), _TIMEOUT_S) as sock:
        return b"".join(iter(lambda: sock.recv(_CHUNK), b""))


def cpu_s_per_request(server: BenchServer, size: int, requests: int, burst: int) -> float:
    """Return the server's CPU seconds per pull, over about `requests` pulls in bursts, after a warm-up.

    Raise BenchError unless every reply has `size` bytes.
    """
    for _ in range(max(1, requests // 20 // burst)):
        _burst(server, size, burst)
    before = server.cpu_s
    bursts = max(1, requests // burst)
    for _ in range(bursts):
        _burst(server, size, burst)
    return (server.cpu_s - before) / (bursts * burst)


def measure_latencies_s(server: BenchServer, size: int, requests: int) -> list[float]:
    """Make sequential pulls of `size` bytes each, and return their latencies in ascending order."""
    times = []
    for _ in range(requests):
        began = perf_counter()
        _burst(server, size, 1)
        times.append(perf_counter() - began)
    return sorted(times)


def _burst(server: BenchServer, size: int, burst: int) -> None:
    """Open `burst` connections, then read each to EOF. Raise BenchError unless each gives `size` bytes."""
    sockets = []
    try:
        for _ in range(burst):
            sock = socket.socket()
            sockets.append(sock)
            sock.settimeout(_TIMEOUT_S)
            sock.connect(tuple(server.address))
        for sock in sockets:
            received = 0
            while chunk := sock.recv(_CHUNK):
                received += len(chunk)
            if received != size:
                raise BenchError(f"{server.name} sent {received} of {size} bytes")
    except TimeoutError:
        raise BenchError(f"{server.name} sent no table of {size} bytes within {_TIMEOUT_S:g} s") from None
    finally:
        for sock in sockets:
            sock.close()
