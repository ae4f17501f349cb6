"""The network between test hosts: a bridge, a link per host, packet filters for faults, and added latency.

The namespaces belong to a child process that exits with this one, even if this one is killed.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Protocol

_DELAY = str(Path(__file__).with_name("delay_link.py"))
_PROGRAMS = ("unshare", "nsenter", "ip", "nft")
_PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
_HOLD = "mount -t tmpfs tmpfs /run && echo held && exec cat"  # `cat` ends with its standard input


class HostsError(Exception):
    """The network cannot be created in this environment. The message says why."""


class SwitchPort(Protocol):
    """What the switch needs to know about a host."""

    number: int
    ip: str


class Switch:
    """One bridge, where each host has a port and a network namespace behind it."""

    def __init__(self) -> None:
        self._plugged: list[SwitchPort] = []
        self._faults: list[list[str]] = []
        self._delays: list[subprocess.Popen[bytes]] = []
        missing = [name for name in _PROGRAMS if shutil.which(name, path=_PATH) is None]
        if missing:
            raise HostsError(f"hosts of their own need {' and '.join(missing)}")
        self._holder = subprocess.Popen(
            ("unshare", "-rnm", "sh", "-c", _HOLD),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=os.environ | {"PATH": _PATH},
        )
        assert self._holder.stdout is not None and self._holder.stderr is not None
        self.pid = self._holder.pid
        try:
            if self._holder.stdout.readline() != b"held\n":
                error_text = self._holder.stderr.read().decode(errors="replace").strip()
                raise HostsError(f"this system gives no network of one's own: {error_text}")
            self.ip("link set lo up", "link add lan type bridge", "link set lan up")
        except HostsError:
            self.close()
            raise

    def plug(self, hosts: Sequence[SwitchPort]) -> None:
        """Give each host a network namespace, and a cable to the bridge."""
        cables = []
        for host in hosts:
            name, mac = f"h{host.number}", f"02:00:00:00:00:{host.number:02x}"
            cables += [
                f"netns add {name}",
                f"link add {name} type veth peer name eth0 address {mac} netns {name}",
                f"link set {name} master lan up",
            ]
        self.ip(*cables)
        self._plugged += hosts
        for host in hosts:
            self.ip("link set lo up", f"addr add {host.ip}/16 dev eth0", "link set eth0 up", host=host)

    def drop(
        self,
        sources: Collection[SwitchPort] = (),
        targets: Collection[SwitchPort] = (),
        share: float = 1.0,
        what: str = "",
    ) -> None:
        """Drop a share of the packets in one direction that match the `nft` condition `what`. No hosts means
        all.
        """
        rule = [_match_hosts("ip saddr", sources), _match_hosts("ip daddr", targets), what]
        if share < 1:
            rule.append(f"numgen random mod 1000 < {round(1000 * share)}")
        elif not what:  # as with a cable that is out, no host can find the other's MAC
            self._faults.append(
                [_match_hosts("arp saddr ip", sources), _match_hosts("arp daddr ip", targets), "drop"]
            )
        self._faults.append([*rule, "drop"])
        self._apply()

    def partition(self, some: Collection[SwitchPort], others: Collection[SwitchPort] = ()) -> None:
        """Block all traffic between `some` and `others`, which defaults to all other hosts."""
        others = others or [host for host in self._plugged if host not in some]
        self.drop(some, others)
        self.drop(others, some)

    def add_packet_loss(self, hosts: Collection[SwitchPort], share: float) -> None:
        """Lose a share of what these hosts send, and of what they get."""
        self.drop(sources=hosts, share=share)
        self.drop(targets=hosts, share=share)

    def start_outage(self, for_s: float) -> None:
        """Drop all packets for `for_s`, and return at once. `heal` does not end the outage.

        The kernel ends it, by the timeout of a set's elements. A second run of `nft` could come seconds late
        on a busy host, and the nodes would be right to declare each other dead.
        """
        timeout = f"timeout {round(1000 * for_s)}ms"
        commands = (
            "add table bridge outage",
            "delete table bridge outage",
            "add table bridge outage",
            "add set bridge outage lost { type ether_type; flags timeout; }",
            "add chain bridge outage forwarded { type filter hook forward priority 0; }",
            "add rule bridge outage forwarded ether type @lost drop",
            f"add element bridge outage lost {{ ip {timeout}, arp {timeout} }}",
        )
        self.run("nft", "; ".join(commands))

    def heal(self) -> float:
        """Remove all faults except latency, and return the time."""
        self._faults.clear()
        self._apply()
        return time.time()

    def _apply(self) -> None:
        rules = "\n".join(" ".join(filter(None, fault)) for fault in self._faults)
        hook = "type filter hook forward priority 0"
        table = "table bridge faults"
        text = f"{table}\ndelete {table}\n{table} {{\nchain forwarded {{\n{hook}\n{rules}\n}}\n}}\n"
        self.run("nft", "-f", "-", text=text)

    def add_latency(self, hosts: Collection[SwitchPort], one_way_s: float) -> None:
        """Move hosts to a remote site, `one_way_s` seconds away from the others."""
        nth = len(self._delays)
        site = f"site{nth}"
        ends = [(f"near{nth}", f"near{nth}x", "lan"), (f"far{nth}", f"far{nth}x", site)]
        links = [f"link add {site} type bridge", f"link set {site} up"]
        links += [f"link set h{host.number} master {site}" for host in hosts]
        for port, end, bridge in ends:
            links += [
                f"link add {port} type veth peer name {end}",
                f"link set {port} master {bridge} up",
                f"link set {end} up",
            ]
        self.ip(*links)
        command = (*self.inside, sys.executable, "-IS", _DELAY, str(one_way_s), ends[0][1], ends[1][1])
        self._delays.append(subprocess.Popen(command, stdin=subprocess.PIPE))

    @property
    def inside(self) -> tuple[str, ...]:
        """The command prefix that runs a program in the bridge's namespace."""
        return ("nsenter", "-t", str(self.pid), "-U", "-m", "-n", "--preserve-credentials")

    def ip(self, *commands: str, host: SwitchPort | None = None) -> None:
        """Run commands of `ip`, on the bridge or on a host."""
        where = () if host is None else ("-n", f"h{host.number}")
        self.run("ip", *where, "-batch", "-", text="".join(f"{command}\n" for command in commands))

    def run(self, *command: str, text: str = "") -> str:
        """Run a program in the bridge's namespace, and return its output."""
        done = subprocess.run(
            [*self.inside, *command],
            input=text,
            env=os.environ | {"PATH": _PATH},
            capture_output=True,
            text=True,
        )
        if done.returncode:
            raise HostsError(f"{' '.join(command)}: {done.stderr.strip()}")
        return done.stdout

    def close(self) -> None:
        """End the network."""
        for process in (*self._delays, self._holder):
            process.kill()
            process.communicate()


def _match_hosts(what: str, hosts: Collection[SwitchPort]) -> str:
    return f"{what} {{ {', '.join(host.ip for host in hosts)} }}" if hosts else ""
