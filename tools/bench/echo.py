"""Measure how soon the shell echoes a key among 10,000 members: `python -m tools.bench.echo`.

Commands are typed into a pseudo-terminal at ten keys a second: in a node's own shell, in an attached shell,
and in one whose node is frozen. Each runs with and without `shell.complete_while_typing`.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import tempfile
import termios
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from statistics import median, quantiles
from time import monotonic, time

import pyte

from gossip.client.subprocesses import gossipd_command
from gossip.common.util.terminal import print_lines
from gossip.core.membership.local_node import Identity
from gossip.core.snapshot import PersistedMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.record import sign_record
from gossip.lab.load.target import HOST, free_ports, synthetic_members
from gossip.server.net.signatures import Ed25519
from gossip.server.snapshot_store import SnapshotStore
from tools.bench.servers import BenchError
from tools.launcher import launch

_MEMBERS = 10_000
_LINES = ("explain web-1234", "members role=web web-77", "block 4321", "set timeout") * 3
_KEY_EVERY_S = 0.1
_TIMEOUT_S = 60.0
_ROWS = 24
_COLUMNS = 100
_PROMPT = "bench> "
_CTRL_U = b"\x15"
# The members do not exist, so the node must not probe them: it would be busy with their deaths.
_NODE = """
import sys
import gossipd
from gossip.cli.main import main
def patch():
    gossipd.patch()
    from gossip.core.membership.lifecycle import Membership
    Membership.restore_member = lambda self, *member: self.table.add(*member)
sys.exit(main(sys.argv[1:], patch))
"""


class _Terminal:
    """The screen and the keyboard of a program that runs in a pseudo-terminal."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._screen = pyte.Screen(_COLUMNS, _ROWS)
        self._stream = pyte.ByteStream(self._screen)

    def measure_echo_ms(self) -> list[float]:
        """Type the lines without running them, and return the delay of each key."""
        delays = []
        for line in _LINES:
            for count, key in enumerate(line, 1):
                began = monotonic()
                os.write(self._fd, key.encode())
                self.wait_for(line[:count])
                delays.append(1000 * (monotonic() - began))
                self._read_until(lambda: False, began + _KEY_EVERY_S)
            os.write(self._fd, _CTRL_U)
            self.wait_for("")
        return delays

    def wait_for(self, typed: str) -> None:
        """Wait until `typed` stands between the prompt and the cursor. Raise BenchError."""

        def is_echoed() -> bool:
            cursor = self._screen.cursor
            return "".join(self._screen.buffer[cursor.y][x].data for x in range(cursor.x)) == _PROMPT + typed

        self._read_until(is_echoed, monotonic() + _TIMEOUT_S)
        if not is_echoed():
            raise BenchError("\n".join([f"the shell did not show {_PROMPT}{typed}", *self._screen.display]))

    def _read_until(self, is_done: Callable[[], bool], deadline: float) -> None:
        while not is_done() and select.select([self._fd], [], [], max(0.0, deadline - monotonic()))[0]:
            self._stream.feed(os.read(self._fd, 65_536))


@contextmanager
def _open_shell(command: Sequence[str]) -> Iterator[tuple[_Terminal, subprocess.Popen[bytes]]]:
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (_ROWS, _COLUMNS))
    process = launch(command, stdin=theirs, stdout=theirs, stderr=theirs, env=os.environ | {"TERM": "xterm"})
    try:
        terminal = _Terminal(ours)
        terminal.wait_for("")
        yield terminal, process
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def _write_snapshot(directory: str, own: Address) -> None:
    """Save members with names and tags, which are what the shell completes."""
    signer = Ed25519()
    now = int(time())
    members = []
    for number, entry in enumerate(synthetic_members(_MEMBERS - 1, now)):
        tags = {"role": "web", "rack": f"r{number % 200}"}
        secret = signer.new_secret()
        time_ms = 1000 * entry.timestamp
        record = sign_record(entry.address, time_ms, entry.state, f"web-{number}", tags, "", secret, signer)
        members.append(PersistedMember(entry, record, "bench"))
    store = SnapshotStore(directory, own)
    store.save(Snapshot(own, Identity(signer.new_secret(), 1000 * now), tuple(members), ()))
    store.close()


def _measure(directory: str, setting: str) -> Iterator[tuple[str, list[float]]]:
    """Yield each kind of shell with its delays in milliseconds."""
    address = Address(HOST, *free_ports(1))
    _write_snapshot(directory, address)
    options = ["--name", "bench", "--log-file", f"{directory}/log", f"--set=node.data_dir={directory}"]
    for each in (setting, "shell.history=", "gossip.interval_s=3600.0", "streams.dialled=0"):
        options += ["--set", each]
    control = f"{directory}/socket"
    options += ["--config", os.devnull, "--listen", str(address), "--set", f"control.socket={control}"]
    with _open_shell([sys.executable, "-c", _NODE, *options]) as (own, node):
        yield "own shell", own.measure_echo_ms()
        with _open_shell(gossipd_command("attach", control)) as (attached, _):
            yield "attached", attached.measure_echo_ms()
            node.send_signal(signal.SIGSTOP)
            yield "frozen node", attached.measure_echo_ms()


def main() -> None:
    for setting in ("shell.complete_while_typing=true", "shell.complete_while_typing=false"):
        print_lines([setting])
        with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as directory:
            for label, delays in _measure(directory, setting):
                usual = f"median {median(delays):.0f} ms, p95 {quantiles(delays, n=20)[-1]:.0f} ms"
                print_lines([f"  {label:12} {usual}, max {max(delays):.0f} ms"])


if __name__ == "__main__":
    main()
