"""Runs the servers to compare, and calls them in bursts: a node, and the least that serves a table, in C."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context
from pathlib import Path
from time import perf_counter
from typing import NamedTuple, TypeVar

from gossip.core.wire.address import Address
from gossip.load.target import HOST, free_ports, process_group, spawn_node
from gossip.load.usage import read_cpu_s
from gossip.sim.workers import init_worker

_CORES = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
_CHUNK = 1 << 20
_TIMEOUT_S = 30.0
T = TypeVar("T")


class BenchError(Exception):
    """The benchmark can't go on; the text is one line for the user."""


class BenchServer(NamedTuple):
    name: str
    address: Address
    pid: int

    @property
    def cpu_s(self) -> float:
        """The CPU seconds that it has used so far, exact to the nanosecond."""
        return read_cpu_s(self.pid)


def run_in_new_process(function: Callable[..., T], *arguments: object) -> T:
    """Call a function in a new process, which holds and does nothing else."""
    with ProcessPoolExecutor(1, get_context("spawn"), init_worker) as pool:
        return pool.submit(function, *arguments).result()


def compile_program(name: str, folder: Path) -> Path:
    """Compile `minimal`, a server, or `client`, and return the program."""
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        raise BenchError("found no C compiler (cc); on Debian: apt-get install gcc libc6-dev")
    program, source = folder / name, Path(__file__).with_name(f"{name}.c")
    subprocess.run([compiler, "-O2", "-o", str(program), str(source)], check=True)
    return program


@contextmanager
def run_node(
    members: int, *settings: str, now: int | None = None, signed: bool = False
) -> Iterator[BenchServer]:
    """Run a node with this many members, itself included; `now` and `signed` are those of `spawned`."""
    with (
        spawn_node(members, 1, settings, now, signed=signed) as (address, pid),
        _on_separate_cores(BenchServer("node", address, pid)) as server,
    ):
        yield server


@contextmanager
def run_c_server(program: Path, table: Path) -> Iterator[BenchServer]:
    """Run `program PORT FILE`, which prints a line when it listens and serves the bytes of the file."""
    address = Address(HOST, *free_ports(1))
    with (
        run_helper_process(str(program), str(address.port), str(table)) as pid,
        _on_separate_cores(BenchServer("C", address, pid)) as server,
    ):
        yield server


@contextmanager
def run_helper_process(*command: str) -> Iterator[int]:
    """Run a program that prints a line when it is ready; yield its process id then."""
    process = subprocess.Popen(command, stdout=subprocess.PIPE, process_group=process_group().pid)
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
    """Give the server one core and this process another, if there are two."""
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
    with socket.create_connection((server.address.host, server.address.port), _TIMEOUT_S) as sock:
        return b"".join(iter(lambda: sock.recv(_CHUNK), b""))


def cpu_s_per_request(server: BenchServer, size: int, requests: int, burst: int) -> float:
    """Call in bursts, reading every answer to its end; return the server's CPU seconds per call."""
    for _ in range(max(1, requests // 20 // burst)):
        _burst(server, size, burst)
    before, bursts = server.cpu_s, max(1, requests // burst)
    for _ in range(bursts):
        _burst(server, size, burst)
    return (server.cpu_s - before) / (bursts * burst)


def measure_latencies_s(server: BenchServer, size: int, requests: int) -> list[float]:
    """Make one call after the other and return how long they took, sorted."""
    times = []
    for _ in range(requests):
        began = perf_counter()
        _burst(server, size, 1)
        times.append(perf_counter() - began)
    return sorted(times)


def _burst(server: BenchServer, size: int, burst: int) -> None:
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
    finally:
        for sock in sockets:
            sock.close()
