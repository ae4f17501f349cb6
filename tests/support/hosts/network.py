"""Hosts that each have an IP and a network of their own, and faults between them. No root needed.

    with network() as lan:
        one, other, *rest = lan.start(5)      # real nodes with default settings, and each knows all
        lan.cut([one], [other])
        wait_until(lambda: lan.record.says(one.address, other.address) == "dead", lan.record.told)
        lan.heal()

The nodes end with this process, also when it is killed.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import islice
from pathlib import Path

from tests.support import fork_server
from tests.support.hosts.observations import ObservationLog
from tests.support.hosts.switch import HostsError, Switch
from tests.support.hosts.systems import PORT, Gossipd, MembershipSystem
from tests.support.processes import DEADLINE_S, environment, wait_until

_ENTER = str(Path(__file__).with_name("enter_host.py"))
_HOOK = """#!/bin/sh
while read -r member _; do echo "$SERF_SELF_NAME $SERF_EVENT $member" >>"$0.ran"; done
"""
_FETCH = """
import sys, urllib.error, urllib.request
try:
    print(urllib.request.urlopen(sys.argv[1], timeout=float(sys.argv[2])).read().decode())
except urllib.error.HTTPError as error:
    print(error.read().decode())
except OSError:
    pass
"""


class Host:
    """A machine with an IP, and the node that runs on it."""

    def __init__(self, lan: HostNetwork, number: int, ip: str) -> None:
        self._lan = lan
        self.number = number
        self.ip = ip
        self.home = lan.home / str(number)
        self.home.mkdir()
        self.node: subprocess.Popen[bytes] | None = None

    def __repr__(self) -> str:
        return f"host {self.number} ({self.ip})"

    @property
    def address(self) -> str:
        return f"{self.ip}:{PORT}"

    @property
    def control(self) -> Path:
        return self._lan.home / f"{self.number}.sock"

    def run(self, join: Host, *args: str, ahead_s: float | None = None) -> None:
        """Start a node, whose log goes into the record. With `ahead_s`, its clock is wrong."""
        clock = "-"
        if ahead_s is not None:
            clock = str(self.home / "ahead")
            self.set_clock(ahead_s)
        where = (str(os.getpid()), str(self._lan.pid), f"h{self.number}", clock)
        self._start((sys.executable, _ENTER, *where), join, args)

    def _start(self, place: Sequence[str], join: Host, args: Sequence[str]) -> None:
        log = self.home / f"{sum(1 for _ in self.home.glob('*.log'))}.log"
        command = self._lan.system.command(self.address, join.address, self.control, self._lan.hooks_of_nodes)
        with log.open("wb") as out, log.with_suffix(".err").open("wb") as err:
            self.node = fork_server.start(
                [*place, *command, *args],
                env=environment(self.home),
                cwd=self.home,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
            )
        self._lan.observations.follow(self.address, log)

    def set_clock(self, ahead_s: float) -> None:
        """Set the clock of a node that was started with `ahead_s`, as NTP does in one step."""
        file = os.open(self.home / "ahead", os.O_RDWR | os.O_CREAT)
        os.pwrite(file, f"{ahead_s:020.3f}".encode(), 0)  # in place, for the node has it in its memory
        os.close(file)

    def freeze(self) -> None:
        """Let the node stand still: connections to it open, and nothing comes."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """End the node, if there is one, as `kill -9` does."""
        if self.node is not None:
            self.node.kill()
            self.node.wait()
            self.node = None

    def stop(self) -> None:
        """End the node as a service manager does: it says that it leaves."""
        self._signal(signal.SIGTERM)
        assert self.node is not None
        self.node.wait(DEADLINE_S)
        self.node = None

    def _signal(self, number: signal.Signals) -> None:
        assert self.node is not None, f"{self}: no node runs there"
        self.node.send_signal(number)

    def change_ip(self) -> None:
        """Give the host another IP, as DHCP may do. Its node, if it runs, isn't told."""
        self.ip = f"10.9.1.{self.number}"
        self._lan.ip("addr flush dev eth0", f"addr add {self.ip}/16 dev eth0", host=self)

    def run_command(self, command: str) -> list[str]:
        """Run a command of the node's shell, and return what it prints."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(DEADLINE_S)
            sock.connect(str(self.control))
            sock.sendall(json.dumps({"do": "run", "id": 1, "line": command}).encode() + b"\n")
            with sock.makefile("rb") as lines:
                for line in lines:
                    said = json.loads(line)
                    if said["is"] == "outcome":
                        return list(said["lines"])
        raise AssertionError(f"{self}: no answer to {command!r}")

    def get_member_row(self, other: Host) -> str:
        """Return what this node's `members` says of another one."""
        return next((line for line in self.run_command("members") if other.address in line.split()), "")

    def fetch(self, url: str, within_s: float = DEADLINE_S) -> str:
        """Fetch a page from this host, also one that comes with an error; nothing if nobody answers."""
        fetch = (sys.executable, "-Ic", _FETCH, url, str(within_s))
        return self._lan.run("ip", "netns", "exec", f"h{self.number}", *fetch)


class LightweightHost(Host):
    """One of many on the same loopback. Its node is a new process from the first line on, as on a machine."""

    def run(self, join: Host, *args: str, ahead_s: float | None = None) -> None:
        assert ahead_s is None
        # They come after this process, so that the next one can start though all keep the machine busy.
        self._start((*self._lan.inside, "setpriv", "--pdeathsig", "KILL", "nice", "-n5"), join, args)


class HostNetwork(Switch):
    """Hosts at one switch. `network()` makes it."""

    def __init__(self, home: Path, system: MembershipSystem) -> None:
        self.home = home
        self.system = system
        self.hosts: list[Host] = []
        self.hooks_of_nodes: Sequence[str] = ()
        self.observations = ObservationLog(system)
        super().__init__()

    def add(self, count: int) -> list[Host]:
        """Plug in more hosts, with nothing running on them."""
        first = len(self.hosts) + 1
        added = [Host(self, number, f"10.9.0.{number}") for number in range(first, first + count)]
        self.plug(added)
        self.hosts += added
        return added

    def add_lightweight(self, count: int) -> list[Host]:
        """Add hosts that cost next to nothing, but have no cable that could be cut."""
        first = len(self.hosts) + 1
        added = [
            LightweightHost(self, number, f"127.9.{number // 250}.{number % 250 + 1}")
            for number in range(first, first + count)
        ]
        self.hosts += added
        return [*added]

    def start(self, count: int, *args: str) -> list[Host]:
        """Plug in hosts and start a node on each that joins the first one; return when all know all."""
        added = self.add(count)
        for host in added:
            host.run(self.hosts[0], *args)
        self.wait_all_agree()
        return added

    def running(self) -> list[str]:
        """Return the addresses of all nodes that weren't stopped or killed."""
        for host in self.hosts:
            if host.node is not None and host.node.poll() is not None:
                reason = max(host.home.glob("*.err")).read_text()[-2000:]
                raise AssertionError(f"{host}: its node ended with status {host.node.returncode}: {reason}")
        return [host.address for host in self.hosts if host.node is not None]

    def all_agree(self) -> bool:
        """Return whether each running node says of each other one that it is alive."""
        return not any(self.observations.describe_disagreements(self.running()))

    def wait_all_agree(self) -> None:
        wait_until(
            self.all_agree,
            lambda: f"{list(islice(self.observations.describe_disagreements(self.running()), 9))}",
        )

    def add_hooks(self, *events: str) -> None:
        """Let nodes that start from now on run a program on these events."""
        program = self.home / "hook"
        program.write_text(_HOOK)
        program.chmod(0o755)
        self.hooks_of_nodes = [f"{event}={program}" for event in events]

    def hooks(self) -> list[tuple[str, str, str]]:
        """Return who ran its program, on what event, and of whom, in that order."""
        ran = self.home / "hook.ran"
        lines = ran.read_text().splitlines() if ran.exists() else []
        return [(observer, event, member) for observer, event, member in map(str.split, lines)]

    def close(self) -> None:
        """End all nodes and the network."""
        for host in self.hosts:
            if host.node is not None:
                host.node.kill()
        for host in self.hosts:
            host.kill()
        super().close()


@contextlib.contextmanager
def create_network(system: MembershipSystem | None = None) -> Iterator[HostNetwork]:
    """Make a network without hosts; all of it ends with the block."""
    with tempfile.TemporaryDirectory(prefix="gossipd-hosts-") as folder:
        lan = HostNetwork(Path(folder), system or Gossipd())
        try:
            yield lan
        finally:
            lan.close()


@cache
def find_skip_reason() -> str:
    """Return why no hosts can be made here; nothing if they can."""
    try:
        with create_network() as lan:
            lan.partition(lan.add(1), lan.add(1))
    except HostsError as error:
        return str(error)
    return ""
