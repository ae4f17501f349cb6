"""Test hosts, each with its own IP and network namespace, and faults between them. Root is not needed.

    with create_network() as lan:
        one, other, *rest = lan.start(5)  # real nodes with default settings, fully joined
        lan.partition([one], [other])
        wait_until(lambda: lan.observations.get_status(one.address, other.address) == "dead")
        lan.heal()

The nodes exit with this process, even if it is killed.
"""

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

from tests.support import launch
from tests.support.hosts.observations import ObservationLog
from tests.support.hosts.switch import HostsError, Switch
from tests.support.hosts.systems import PORT, Gossipd, MembershipSystem
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, environment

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
    """A host with an IP, and the node that runs on it."""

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
        """Start a node and follow its log. With `ahead_s`, its clock is that far ahead."""
        clock = "-"
        if ahead_s is not None:
            clock = str(self.home / "ahead")
            self.set_clock(ahead_s)
        self._start(self.build_prefix(clock), join, args)

    def build_prefix(self, clock: str = "-") -> tuple[str, ...]:
        """Return the command prefix that runs a program on this host; see `enter_host.py`."""
        return sys.executable, _ENTER, str(os.getpid()), str(self._lan.pid), f"h{self.number}", clock

    def _start(self, prefix: Sequence[str], join: Host, args: Sequence[str]) -> None:
        log = self.home / f"{sum(1 for _ in self.home.glob('*.log'))}.log"
        command = self._lan.system.command(self.address, join.address, self.control, self._lan.hooks_of_nodes)
        with log.open("wb") as out, log.with_suffix(".err").open("wb") as err:
            self.node = launch.start(
                [*prefix, *command, *args],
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
        os.pwrite(file, f"{ahead_s:020.3f}".encode(), 0)  # in place, because the node has the file mapped
        os.close(file)

    def freeze(self) -> None:
        """Pause the node's process: connections to it still open, but get no reply."""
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
        """Stop the node gracefully, as a service manager does."""
        self._signal(signal.SIGTERM)
        assert self.node is not None
        self.node.wait(DEADLINE_S)
        self.node = None

    def _signal(self, number: signal.Signals) -> None:
        assert self.node is not None, f"{self}: no node runs there"
        self.node.send_signal(number)

    def change_ip(self) -> None:
        """Give the host another IP, as DHCP may do, without notifying its node."""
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
                    fields = json.loads(line)
                    if fields["is"] == "outcome":
                        return list(fields["lines"])
        raise AssertionError(f"{self}: no answer to {command!r}")

    def get_member_row(self, other: Host) -> str:
        """Return the row for `other` in this node's `members` output."""
        return next((line for line in self.run_command("members") if other.address in line.split()), "")

    def fetch(self, url: str, within_s: float = DEADLINE_S) -> str:
        """Fetch a URL from this host and return the body, even of an error; "" if nothing answers."""
        fetch = (sys.executable, "-Ic", _FETCH, url, str(within_s))
        return self._lan.run("ip", "netns", "exec", f"h{self.number}", *fetch)


class LightweightHost(Host):
    """A host on a shared loopback interface."""

    def run(self, join: Host, *args: str, ahead_s: float | None = None) -> None:
        assert ahead_s is None
        # Run the nodes at a lower priority, so that this process can start the next one under load.
        self._start((*self._lan.inside, "setpriv", "--pdeathsig", "KILL", "nice", "-n5"), join, args)


class HostNetwork(Switch):
    """Hosts on one switch. Create it with `create_network`."""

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
        """Add hosts that are cheap to create, but have no link of their own to break."""
        first = len(self.hosts) + 1
        added = [
            LightweightHost(self, number, f"127.9.{number // 250}.{number % 250 + 1}")
            for number in range(first, first + count)
        ]
        self.hosts += added
        return [*added]

    def start(self, count: int, *args: str) -> list[Host]:
        """Add hosts, start a node on each that joins the first, and wait until all know each other."""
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
        """Return whether every running node considers every other one alive."""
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
        """Return (observer, event, member) for each hook that ran."""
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
    """Create an empty network, and tear it down at the end of the block."""
    with tempfile.TemporaryDirectory(prefix="gossipd-hosts-") as directory:
        lan = HostNetwork(Path(directory), system or Gossipd())
        try:
            yield lan
        finally:
            lan.close()


@cache
def find_skip_reason() -> str:
    """Return why hosts cannot be created in this environment, or "" if they can."""
    try:
        with create_network() as lan:
            lan.partition(lan.add(1), lan.add(1))
    except HostsError as error:
        return str(error)
    return ""
