"""Real `gossipd.py` processes and plain-socket peers, for end-to-end tests."""

import contextlib
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Protocol

from tests.support import launch
from tests.support.crashes import find_logged_crashes
from tests.support.isolation import RUNTIME as RUNTIME
from tests.support.log.line_schema import schema_violation
from tests.support.polling import DEADLINE_S as DEADLINE_S
from tests.support.polling import poll, wait_until
from tests.support.ports import reserve_ports

ROOT = Path(__file__).parents[2]
GOSSIPD = [sys.executable, str(ROOT / "gossipd.py")]
HOST = "127.0.0.1"
INTERVAL_S = 0.2

Event = dict[str, Any]


class Spawn(Protocol):
    """Starts a subclass of `Process`. `args` are the constructor's arguments after `home`."""

    def __call__[P: Process](self, kind: type[P], *args: Any, **popen: Any) -> P: ...


def settings(**values: object) -> list[str]:
    """Write `gossip__interval_s=1` as `--set gossip.interval_s=1`."""
    return [arg for key, value in values.items() for arg in ("--set", f"{key.replace('__', '.')}={value}")]


QUICK = settings(
    gossip__interval_s=INTERVAL_S,
    blacklist__blacklist_base_s=0.3,
    blacklist__blacklist_max_s=0.6,
    log__repeat_window_s=0.7,
)
ALL_PULLS = settings(log__levels="pull=debug")  # routine pulls are debug events
LONG_TIMEOUTS = settings(
    suspicion__first_answer_s=10
)  # for a test in which nobody may be suspected of being late


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def free_ports(count: int) -> list[int]:
    """Find consecutive free ports of those that this process may use."""
    while True:
        ports = reserve_ports(count)
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for port in ports:
                stack.enter_context(socket.socket()).bind((HOST, port))
            return [*ports]


def copy_program(directory: Path) -> None:
    """Copy gossipd and its sample settings into `directory`, so that a test can edit them."""
    for name in ("gossip", "config"):
        shutil.copytree(ROOT / name, directory / name)
    shutil.copy(ROOT / "gossipd.py", directory)


def environment(home: Path) -> dict[str, str]:
    """Return a user's own environment: a home, a terminal, and no settings of Python's or of colours."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "NO_COLOR"))}
    own = {"HOME": str(home), "TERM": "xterm", "LC_ALL": "C.UTF-8"}
    return kept | own | launch.PORTABLE


class Process:
    """A running gossipd. Its output goes to files, so that no test has to drain a pipe."""

    program: Sequence[str] = GOSSIPD

    def __init__(self, home: Path, *args: str, prefix: Sequence[str] = (), **popen: Any) -> None:
        home.mkdir(parents=True, exist_ok=True)
        self.home = home
        nth = sum(1 for _ in home.glob("*.out"))
        self._out, self._err = home / f"{nth}.out", home / f"{nth}.err"
        with self._out.open("wb") as out, self._err.open("wb") as err:
            streams: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": out, "stderr": err, **popen}
            command = [*prefix, *self.program, *args]
            self.popen = launch.start(command, env=environment(home), cwd=home, **streams)

    @property
    def stdout(self) -> str:
        return self._out.read_text(encoding="utf-8")

    @property
    def stderr(self) -> str:
        return self._err.read_text(encoding="utf-8")

    @property
    def stdin(self) -> IO[bytes]:
        assert self.popen.stdin is not None
        return self.popen.stdin

    def type(self, data: bytes) -> None:
        self.stdin.write(data)
        self.stdin.flush()

    def ask(self, command: str) -> list[str]:
        """Run a command that needs no waiting and return its lines."""
        before = len(self.stdout)
        end = f"no such command: xyzzy{before}; help lists all"
        self.type(f"{command}\nxyzzy{before}\n".encode())
        wait_until(lambda: end in self.stdout, lambda: f"{command}: {self.stdout[before:]}")
        return self.stdout[before:].partition(end)[0].splitlines()

    def wait_stdout(self, text: str) -> None:
        wait_until(lambda: text in self.stdout, lambda: f"{text!r} in {self.stdout!r}; {self.stderr[-2000:]}")

    def wait_exit(self, deadline_s: float = DEADLINE_S) -> int:
        return self.popen.wait(deadline_s)

    def stop(self) -> int:
        self.popen.send_signal(signal.SIGTERM)
        return self.wait_exit()

    def kill(self) -> None:
        """Kill the process at once, and fail if it has logged a crash. Safe to call more than once."""
        if self.popen.poll() is None:
            self.popen.kill()
        self.popen.wait()
        if self.popen.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self.popen.stdin.close()
        crashes = find_logged_crashes(self._out.read_bytes() + self._err.read_bytes())
        assert not crashes, crashes


class Node(Process):
    """A node with short intervals. Its shell reads a pipe, and its events go to standard error."""

    def __init__(
        self, home: Path, port: int, *args: str, state: int = 0, host: str = HOST, **popen: Any
    ) -> None:
        self.port, self.address = port, f"{host}:{port}"
        self._events: list[Event] = []
        self._read_to = 0
        super().__init__(home, *self.list_first_arguments(state), *args, **popen)

    def list_first_arguments(self, state: int) -> list[str]:
        """Return the arguments that give the node its address, its state and its timing."""
        return ["--listen", self.address, "--state", str(state), *QUICK]

    @property
    def log_file(self) -> Path:
        return self._err

    def log(self) -> str:
        return self.log_file.read_text(encoding="utf-8")

    def kill(self) -> None:
        """Kill the node, and check its log against the event schema."""
        super().kill()
        lines = self.log_file.read_bytes().split(b"\n")[:-1]
        assert not [
            problem for line in lines if line.startswith(b"{") and (problem := schema_violation(line))
        ]

    def events(self, name: str = "", **fields: object) -> list[Event]:
        """Return the events so far with this name and these fields; each line is parsed once."""
        with self.log_file.open("rb") as file:
            file.seek(self._read_to)
            lines = file.read().rpartition(b"\n")[0]  # the last one may be unfinished
        if lines:
            self._read_to += len(lines) + 1
            self._events += map(_event, lines.split(b"\n"))
        return [e for e in self._events if name in ("", e["event"]) and fields.items() <= e.items()]

    def wait_event(self, name: str, count: int = 1, **fields: object) -> list[Event]:
        wait_until(
            lambda: self.popen.poll() is not None or len(self.events(name, **fields)) >= count,
            lambda: f"{self.address}: {count} of {name} {fields}:\n{self.log()[-3000:]}",
        )
        found = self.events(name, **fields)
        assert len(found) >= count, f"{self.address} ended with {self.popen.returncode}: {self.log()[-3000:]}"
        return found


def _event(line: bytes) -> Event:
    event: Event = json.loads(line)
    assert (problem := schema_violation(line)) is None, problem
    return event


class HeadlessNode(Node):
    """A `Node` without a shell. Its events go to standard output."""

    def __init__(self, home: Path, port: int, *args: str, **popen: Any) -> None:
        super().__init__(home, port, "--no-shell", *args, **{"stdin": subprocess.DEVNULL, **popen})

    @property
    def log_file(self) -> Path:
        return self._out


class ImportLoggingNode(HeadlessNode):
    """A node that reports its imports on stderr."""

    program = (sys.executable, "-X", "importtime", *GOSSIPD[1:])

    def imported(self) -> list[str]:
        return [line.rpartition("|")[2].strip() for line in self.stderr.splitlines() if "|" in line]


@contextlib.contextmanager
def starting(home: Path) -> Iterator[Spawn]:
    """Yield a `Spawn` function, and kill all processes that it started when the block ends."""
    started: list[Process] = []

    def start(kind: type[Process], *args: Any, **popen: Any) -> Process:
        started.append(kind(home, *args, **popen))
        return started[-1]

    try:
        yield start
    finally:
        if "COVERAGE_PROCESS_CONFIG" in os.environ:  # a killed process would not save what it has covered
            for process in started:
                process.popen.terminate()
            poll(lambda: all(process.popen.poll() is not None for process in started), within_s=10)
        with contextlib.ExitStack() as killing:  # goes on if one of them fails its checks
            for process in reversed(started):
                killing.callback(process.kill)


def fetch(port: int) -> bytes:
    """Pull a table as a plain client does."""
    with socket.create_connection((HOST, port), timeout=DEADLINE_S) as sock:
        chunks = []
        while chunk := sock.recv(65_536):
            chunks.append(chunk)
    return b"".join(chunks)


def answers(port: int) -> bool:
    try:
        return fetch(port) != b""
    except OSError:
        return False


class Peer:
    """A legacy peer on a plain socket in a thread. It lists only itself, and counts connections.

    A `silent` peer accepts connections and never sends. A `rude` peer resets every second connection.
    """

    def __init__(self, *, silent: bool = False, rude: bool = False) -> None:
        self._sock = socket.socket()
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.port = free_ports(1)[0]
        self.address = f"{HOST}:{self.port}"
        self.connection_count = 0
        self._rude = rude
        self._sock.bind((HOST, self.port))
        self._sock.listen(64)
        self._sock.settimeout(0.05)
        self._held: list[socket.socket] = []
        self._is_closing = False
        self._thread = threading.Thread(target=self._hold if silent else self._serve, daemon=True)
        self._thread.start()

    def _accept_connections(self) -> Iterator[socket.socket]:
        while True:
            try:
                sock, _ = self._sock.accept()
            except TimeoutError:
                if self._is_closing:
                    return
                continue
            self.connection_count += 1
            yield sock

    def _serve(self) -> None:
        line = f"{self.address},{int(time.time())},4\n".encode()
        for sock in self._accept_connections():
            with contextlib.suppress(OSError), sock:
                if self._rude and self.connection_count % 2 == 0:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    continue
                sock.sendall(line)

    def _hold(self) -> None:
        self._held.extend(self._accept_connections())

    def close(self) -> None:
        """Accept the connections that are still queued, then stop."""
        self._is_closing = True
        self._thread.join()
        for sock in [*self._held, self._sock]:
            sock.close()
