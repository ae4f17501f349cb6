"""The node under test: find the process of a running node, or spawn a node with synthetic members."""

import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from glob import iglob
from hashlib import sha256
from ipaddress import ip_address
from operator import attrgetter
from pathlib import Path
from time import monotonic, time

import gevent
from gevent import socket
from gevent.subprocess import Popen

from gossip.client.subprocesses import gossipd_command, last_line, wait_or_kill
from gossip.common.addressing.own_address import is_own_ip
from gossip.core.membership.local_node import Identity
from gossip.core.settings import Settings
from gossip.core.snapshot import PersistedMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record, sign_record
from gossip.server.net.signatures import Ed25519
from gossip.server.snapshot_store import SnapshotStore

HOST = "127.0.0.1"
# Below the ephemeral ports and those that the tests use.
_FIRST_PORT = 10_000
_LAST_PORT = 18_000
_START_TIMEOUT_S = 30.0
_STOP_TIMEOUT_S = 10.0
_TCP_LISTEN_STATE = "0A"
_BACKLOG_MAX = 65_535
_CLIENTS_MAX = 100_000


class TargetError(Exception):
    """The node under test cannot be started or reached. The message is one line for the user."""


def find_listening_pid(target: Address) -> int | None:
    """Return the id of the local process that listens on `target`, or None if /proc does not reveal it."""
    inodes = {f"socket:[{inode}]" for inode in _listening_inodes(target)}
    for file in iglob("/proc/[0-9]*/fd/*") if inodes else ():
        with suppress(OSError):  # the process has exited, or belongs to another user
            if os.readlink(file) in inodes:
                return int(file.split("/")[2])
    return None


def _listening_inodes(target: Address) -> Iterator[str]:
    """Yield the inode numbers of the local TCP sockets that listen on `target`."""
    wildcards = ("::", "0.0.0.0") if is_own_ip(target.host) else ()
    hosts = {_proc_net_hex(host) for host in (target.host, *wildcards)}
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with suppress(OSError):
            for row in Path(table).read_text("utf-8").splitlines()[1:]:
                fields = row.split()
                host, _, port = fields[1].partition(":")
                if fields[3] == _TCP_LISTEN_STATE and int(port, 16) == target.port and host in hosts:
                    yield fields[9]


def _proc_net_hex(host: str) -> str:
    """Format an IP as /proc/net/tcp does: hexadecimal 32-bit words, each in the host's byte order."""
    packed = ip_address(host).packed
    words = (packed[at : at + 4] for at in range(0, len(packed), 4))
    return "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)


def free_ports(count: int) -> list[int]:
    """Return `count` random loopback ports that are free now, without reserving them. Raise TargetError."""
    found: list[int] = []
    for port in random.sample(range(_FIRST_PORT, _LAST_PORT), _LAST_PORT - _FIRST_PORT):
        with socket.socket() as sock, suppress(OSError):
            sock.bind((HOST, port))
            found.append(port)
        if len(found) == count:
            return found
    raise TargetError(f"found only {len(found)} of {count} free ports on {HOST}")


@cache
def process_group() -> subprocess.Popen[bytes]:
    """Return the leader of a process group that is killed when this process exits, even by SIGKILL.

    Pass its pid to Popen as `process_group`. The leader is a shell that waits for EOF on a pipe from this
    process, and then sends SIGKILL to the group. That also works for stopped processes and for programs other
    than gossipd.
    """
    none = subprocess.DEVNULL
    command = ("sh", "-c", "read _; kill -9 0")
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=none, stderr=none, process_group=0)


@contextmanager
def spawn_node(
    members: int,
    clients: int,
    settings: Sequence[str],
    now: int | None = None,
    *,
    signed: bool = False,
    command: Sequence[str] = (),
    control: str = "",
) -> Iterator[tuple[Address, int]]:
    """Run a node on loopback for the duration of the block, and yield its address and process id.

    members: the size of its table, itself included. The other members are `synthetic_members`.
    clients: how many concurrent clients its listener must accept.
    settings: extra `--set` values, which override those chosen here.
    now: the newest timestamp among the members, in Unix seconds; by default the current time.
    signed: give each member a `synthetic_record` in addition to its legacy entry.
    command: the command line of another gossipd to run instead of this one.
    control: the path of its control socket; by default it has none.

    Raise TargetError if the node does not start.
    """
    with tempfile.TemporaryDirectory(prefix="gossipd-load-") as name:
        directory = Path(name)
        address = Address(HOST, *free_ports(1))
        _write_snapshot(directory, address, members, int(time()) if now is None else now, signed=signed)
        arguments = ["--no-shell", "--listen", str(address), "--log-file", str(directory / "events.jsonl")]
        arguments += ["--config", os.devnull]  # the default file belongs to the user's daemon
        for setting in (
            f"node.data_dir={directory}",
            *(f"{key}={value}" for key, value in _load_test_settings(members, clients).items()),
            f"control.socket={control}",
            *settings,
        ):
            arguments += ["--set", setting]
        with (directory / "stderr").open("wb") as stderr:
            node = Popen(  # gevent's, whose loop reaps all children once it has started a worker
                [*(command or gossipd_command()), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                env={name: value for name, value in os.environ.items() if name != "GOSSIPD_SECRET_FILE"},
                process_group=process_group().pid,  # also keeps Ctrl-C from reaching the node
            )
        try:
            _wait_until_up(node, address, control, directory / "stderr")
            yield address, node.pid
        finally:
            node.terminate()
            wait_or_kill(node, _STOP_TIMEOUT_S)


def _load_test_settings(members: int, clients: int) -> dict[str, float]:
    """Return the settings with which a node keeps members that never answer, and accepts all clients."""
    defaults = Settings()
    return {
        "node.shutdown_s": 1.0,
        "gossip.interval_s": 3600.0,
        "gossip.max_members": max(defaults.gossip.max_members, members),
        "listener.backlog": min(_BACKLOG_MAX, max(defaults.listener.backlog, 2 * clients)),
        "listener.max_callers": min(_CLIENTS_MAX, max(defaults.listener.max_callers, 2 * clients)),
    }


def find_changed_settings(members: int, clients: int, settings: Sequence[str]) -> dict[str, float]:
    """Return the settings that `spawn_node` changes from their defaults, unless `settings` override them."""
    defaults = Settings()
    overridden = {text.partition("=")[0].strip() for text in settings}
    return {
        key: value
        for key, value in _load_test_settings(members, clients).items()
        if key not in overridden and value != attrgetter(key)(defaults)
    }


def synthetic_members(members: int, now: int) -> list[Entry]:
    """Return deterministic legacy entries with timestamps up to a day before `now`.

    Their addresses are on loopback, so the node's requests to them stay on this host and fail at once.
    """
    hosts = (f"127.{100 + n // 62_500}.{n // 250 % 250}.{n % 250 + 1}" for n in range(members))
    return [Entry(Address(host, 7000), now - n % 86_400, n % 10) for n, host in enumerate(hosts)]


def synthetic_record(member: Entry, time_ms: int = 0) -> Record:
    """Return a signed record for a synthetic member, with a key derived from its address.

    The incarnation is `time_ms`, which defaults to the entry's timestamp.
    """
    secret = sha256(str(member.address).encode("ascii")).digest()
    time_ms = time_ms or 1000 * member.timestamp
    return sign_record(member.address, time_ms, member.state, "", {}, "", secret, Ed25519())


def _write_snapshot(directory: Path, own: Address, members: int, now: int, *, signed: bool) -> None:
    """Write a snapshot file from which the node at `own` starts with `members` members, itself included."""
    others = synthetic_members(members - 1, now)
    persisted = tuple(
        PersistedMember(entry, synthetic_record(entry) if signed else None, "load") for entry in others
    )
    store = SnapshotStore(str(directory), own)
    try:
        store.save(Snapshot(own, Identity(Ed25519().new_secret(), 1000 * now), persisted, ()))
    finally:
        store.close()


def _wait_until_up(node: Popen, address: Address, control: str, stderr: Path) -> None:
    """Wait until the node accepts connections and its control socket, if any, exists.

    Raise TargetError if it exits or times out.
    """
    deadline = monotonic() + _START_TIMEOUT_S
    while monotonic() < deadline:
        if node.poll() is not None:
            reason = last_line(stderr.read_bytes())
            raise TargetError(f"the spawned node exited with status {node.returncode}: {reason}")
        with suppress(OSError), socket.create_connection(tuple(address), timeout=1.0):
            if not control or os.path.exists(control):  # the control socket opens last
                return
        gevent.sleep(0.02)
    raise TargetError(f"the spawned node did not listen on {address} within {_START_TIMEOUT_S:.0f} s")
