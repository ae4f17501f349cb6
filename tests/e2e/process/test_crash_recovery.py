"""Real processes with a data directory: killed at any moment, restarted, and started twice."""

import contextlib
import json
import os
import random
import re
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from gossip import Cluster
from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import connect
from tests.support.polling import wait_until
from tests.support.processes import (
    GOSSIPD,
    HOST,
    RUNTIME,
    Node,
    Process,
    Spawn,
    answers,
    environment,
    fetch,
    free_ports,
    settings,
    starting,
)

VICTIMS, LIVES = 2, 25  # 50 kills, on two nodes in parallel, because most of the time is Python's start-up
BURST = 60  # more than the number of future timestamps that one save reserves
# Bursts push timestamps ahead of the clock, and each restart adds to that: let peers accept them.
UNDER_LOAD = ["--duration-s", "600", "--clients", "20", "--rate", "100", "--mix", "honest=1,ask=1,pull=1"]
PATIENT = settings(gossip__max_clock_skew_s=86_400)


def _keeping(directory: Path) -> list[str]:
    return settings(node__data_dir=directory)


def _read_snapshot(directory: Path, address: str) -> dict[str, Any]:
    """Read a snapshot file as another program would; the result is empty before the first save."""
    file = directory / f"{address.replace(':', '_')}.json"
    if not file.exists():
        return {"members": [], "blacklist": [], "identity": {"latest_ms": 0}}
    saved: dict[str, Any] = json.loads(file.read_bytes().split(b"\n")[1])
    return saved


def _blocked(saved: dict[str, Any]) -> set[tuple[str, int]]:
    return {tuple(row["address"]) for row in saved["blacklist"] if row["reason"] == "blocked"}


def _members(saved: dict[str, Any]) -> set[tuple[str, int]]:
    return {tuple(member["entry"][0]) for member in saved["members"]}


def _known(saved: dict[str, Any]) -> set[tuple[str, int]]:
    """Return members and tombstones together, because the other victim is often down."""
    return _members(saved) | {tuple(row["address"]) for row in saved["blacklist"]}


class Victim:
    """A node that is started and killed repeatedly. Everything that it has persisted is remembered."""

    def __init__(self, home: Path, directory: Path, port: int, companion: Node) -> None:
        self._home = home
        self._folder = directory
        self._port = port
        self.companion = companion
        self.address = f"{HOST}:{port}"
        self._rng = random.Random(port)
        self._blocks = 0
        self._latest = 0  # the latest timestamp that the node saved, or served for itself in this run
        self._sure_blocks: set[tuple[str, int]] = set()
        self._sure_nodes: set[tuple[str, int]] = set()
        self.first_served = 0  # how often the first table after a restart was seen
        self.logs: list[Node] = []

    def live(self, life: int) -> None:
        """Start the node, send commands, and kill it at a random moment; every third run waits for a save."""
        before = _read_snapshot(self._folder, self.address)
        self._sure_blocks |= _blocked(before)
        self._sure_nodes |= _known(before)
        self._latest = before["identity"]["latest_ms"] // 1000
        # Without names, a victim that starts late would take the other's snapshot for its own at an old port.
        options = ["--name", f"victim-{self._port}", "--join", self.companion.address]
        node = Node(self._home, self._port, *options, *PATIENT, *_keeping(self._folder))
        self.logs.append(node)
        try:
            block = ("10.0.0.1", 7000 + self._blocks)
            self._blocks += 1
            burst = "".join(f"{self._rng.randint(0, 9)}\n" for _ in range(self._rng.randint(0, BURST)))
            node.type(f"blacklist\n!\nblock {block[0]}:{block[1]}\n{burst}".encode())
            if life % 3 == 0:
                wait_until(
                    lambda: block in _blocked(_read_snapshot(self._folder, self.address)), f"{block} is kept"
                )
            elif life % 3 == 1:
                wait_until(lambda: answers(self._port), "an answer")
            deadline = time.monotonic() + self._rng.uniform(0, 0.6 if life % 3 == 2 else 0.2)
            while time.monotonic() < deadline:
                self._check_timestamp(node)
        finally:
            node.kill()
        self._check_nothing_lost(node, before)

    def _check_timestamp(self, node: Node) -> None:
        """Read the node's timestamp over TCP, and assert that it is not behind an earlier or saved one."""
        if not answers(self._port):
            return
        address, timestamp, _ = fetch(self._port).decode().splitlines()[0].split(",")
        assert address == self.address
        assert int(timestamp) >= self._latest, f"{self.address} went back from {self._latest} to {timestamp}"
        self._latest = int(timestamp)

    def _check_nothing_lost(self, node: Node, before: dict[str, Any]) -> None:
        """Compare the node's output and snapshot with everything that it had saved before this run."""
        names = {event["event"] for event in node.events()}
        assert not names & {"snapshot_damaged", "snapshot_failed", "greenlet_crashed"}, node.log()
        output = node.stdout
        if f"{self.address}," in output:  # `blacklist` and `!` were answered
            self.first_served += 1
            for host, port in self._sure_blocks:
                assert f"{host}:{port} " in output, f"{host}:{port} is blocked no more: {output}"
            for host, port in self._sure_nodes:  # in one listing or the other
                assert re.search(rf"^{host}:{port}[ ,]", output, re.MULTILINE), (
                    f"{host}:{port} is lost: {output}"
                )
            if _members(before):
                assert f"\n{self.companion.address}," in output
        after = _read_snapshot(self._folder, self.address)
        assert _blocked(after) >= self._sure_blocks
        assert _known(after) >= self._sure_nodes
        assert after["identity"]["latest_ms"] >= before["identity"]["latest_ms"]


def test_fifty_kills_lose_no_persisted_state(spawn: Spawn, tmp_path: Path) -> None:
    directory = tmp_path / "data"
    ports = free_ports(VICTIMS + 1)
    companion = spawn(Node, ports[-1], *PATIENT)
    wait_until(lambda: answers(companion.port), "an answer")
    victims = [Victim(tmp_path / f"victim{p}", directory, p, companion) for p in ports[:-1]]

    def live_all(victim: Victim) -> None:
        for life in range(LIVES):
            victim.live(life)

    with ThreadPoolExecutor(VICTIMS) as pool:
        for outcome in [pool.submit(live_all, victim) for victim in victims]:
            outcome.result()
    for victim in victims:
        assert victim.first_served >= LIVES // 3
        saved = _read_snapshot(directory, victim.address)
        assert (HOST, companion.port) in _members(saved)
        assert len(_blocked(saved)) >= LIVES // 3
    assert not list(directory.glob("*.damaged*"))
    assert not companion.events("greenlet_crashed")


def test_a_restarted_node_rejoins_without_join(spawn: Spawn, tmp_path: Path) -> None:
    keeping = _keeping(tmp_path / "new" / "data")
    first, second = free_ports(2)
    one = spawn(Node, first, state=1)
    two = spawn(Node, second, "--join", one.address, "--name", "two", *keeping, state=2)
    two.wait_event("member_added", member=one.address)
    one.wait_event("member_added", member=two.address)
    assert two.ask("block 10.0.0.1:7000") == ["10.0.0.1:7000 is blocked"]
    assert two.stop() == 0
    one.wait_event("member_blacklisted", member=two.address, reason="left", level="info", member_name="two")

    again = spawn(Node, second, *keeping, state=3)
    one.wait_event("member_forgiven", member=two.address, state=3)
    wait_until(lambda: two.address.encode() in fetch(first), "one serves both")
    lines = sorted(line for line in fetch(second).decode().splitlines() if line[0] != "#")
    assert [line.split(",")[0] for line in lines] == [one.address, two.address]
    assert again.ask("blacklist")[1].startswith("10.0.0.1:7000  blocked")
    assert again.ask("unblock 10.0.0.1:7000") == ["10.0.0.1:7000 is off the blacklist"]


@pytest.mark.parametrize("is_kept", [True, False])
def test_rolling_restart_marks_no_node_dead_for_longer_than_its_downtime(
    spawn: Spawn, tmp_path: Path, is_kept: bool
) -> None:
    ports = free_ports(5)
    keeping = _keeping(tmp_path / "data") if is_kept else []

    def begin(index: int, state: int) -> Node:
        node: Node = spawn(Node, ports[index], "--join", f"{HOST}:{ports[index - 1]}", *keeping, state=state)
        return node

    nodes = [begin(index, 0) for index in range(5)]
    for node in nodes:
        node.wait_event("member_added", 4)
    load = spawn(Process, "load", nodes[0].address, *UNDER_LOAD)
    took_s: dict[str, float] = {}
    for index in range(5):
        began = time.monotonic()
        nodes[index].kill()
        again = nodes[index] = begin(index, 7)
        again.wait_event("listener_started")
        took_s[again.address] = time.monotonic() - began
        for node in nodes:
            line = f"{again.address} --> 7"
            wait_until(lambda: line in node.ask("?"), f"{line} at {node.address}")  # noqa: B023
    load.kill()
    for node in nodes:
        assert len(node.ask("?")) == 5
        # A death restored from a snapshot logs no `member_blacklisted`.
        dead = {event["member"] for event in node.events("member_blacklisted")}
        for member in dead:
            node.wait_event("member_forgiven", member=member)
        dead_s = {event["member"]: event["after_s"] for event in node.events("member_forgiven")}
        assert all(dead_s[member] <= took_s[member] for member in dead), (dead_s, took_s)


def test_acknowledged_changes_survive_any_kind_of_exit(spawn: Spawn, tmp_path: Path) -> None:
    port, keeping = free_ports(1)[0], _keeping(tmp_path / "data")
    node = spawn(Node, port, *keeping)
    node.wait_event("control_opened")
    assert node.ask("tags role=db") == ["role=db"]
    assert node.ask("block 10.0.0.1:7000") == ["10.0.0.1:7000 is blocked"]
    node.kill()
    again = spawn(Node, port, *keeping)
    assert again.ask("tags") == ["role=db"]
    assert again.ask("blacklist")[1].startswith("10.0.0.1:7000  blocked")


def _asked(node: Node, line: str) -> dict[str, Any]:
    with contextlib.closing(
        ControlClient(connect(Path(RUNTIME.name) / "gossipd" / f"{HOST}_{node.port}.sock"))
    ) as link:
        return link.request(do="run", line=line)


@contextlib.contextmanager
def _without_folder(data: Path) -> Iterator[str]:
    data.rename(data.with_name("elsewhere"))
    data.touch()  # or the node would create the directory again
    yield "it is not a directory"
    data.unlink()


@contextlib.contextmanager
def _on_full_disk(data: Path) -> Iterator[str]:
    with (data.parent / "fill").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(4096)):
            pass
    yield "No space left on device"
    (data.parent / "fill").unlink()


@pytest.mark.parametrize("trouble", [_without_folder, _on_full_disk])
@pytest.mark.root
def test_unsaved_change_is_reported_at_once_and_saved_later(
    spawn: Spawn, disk: Path, trouble: Any, caplog: pytest.LogCaptureFixture
) -> None:
    data, (port, http) = disk / "data", free_ports(2)
    node = spawn(Node, port, *_keeping(data), *settings(http__listen=f":{http}"))
    node.wait_event("http_opened")
    assert node.ask("state 1") == [f"{node.address} --> 1"]
    with trouble(data) as reason:
        why = f"{data / f'{HOST}_{port}.json'}: {reason}"
        warning = f"warning: this change is not saved yet, so a restart would undo it: {why}"
        for line in (
            "state 4",
            "5",
            "tags a=b",
            "drain a new disk",
            "undrain",
            "block 10.0.0.1:1",
            "unblock 10.0.0.1:1",
        ):
            outcome = _asked(node, line)
            assert (outcome["lines"][1:], outcome["unsaved"]) == ([warning], why), line
        assert json.loads(_asked(node, "tags a=c --json")["lines"][0]) == {"tags": {"a": "c"}, "unsaved": why}
        for line in ("state", "tags", "event deploy"):
            assert "unsaved" not in _asked(node, line), "it changes nothing that is kept"
        problem = f"This node cannot save its state, so a restart would undo changes: {why}"
        assert problem in "\n".join(_asked(node, "status")["lines"])
        assert json.loads(_asked(node, "status --json")["lines"][0])["unsaved"] == why
        found = subprocess.run(
            [*GOSSIPD, "doctor", node.address], env=environment(node.home), capture_output=True
        )
        assert problem in found.stdout.decode()
        page = urllib.request.urlopen(f"http://{HOST}:{http}/metrics").read()
        assert b"\ngossipd_unsaved 1.0\n" in page
        with Cluster.attach(str(Path(RUNTIME.name) / "gossipd" / f"{HOST}_{port}.sock")) as cluster:
            cluster.set_state(7)
        assert why in caplog.text
    node.wait_event("snapshot_recovered")
    node.kill()
    again = spawn(Node, port, *_keeping(data))
    assert again.ask("tags") == ["a=c"]


def test_second_process_on_the_same_directory_and_address_is_refused(spawn: Spawn, tmp_path: Path) -> None:
    keeping = _keeping(tmp_path / "data")
    first, second = free_ports(2)
    one = spawn(Node, first, *keeping)
    wait_until(lambda: answers(first), "an answer")
    twin = spawn(Process, "--listen", one.address, *keeping)
    other = spawn(Node, second, *keeping)  # another address: a file of its own
    assert twin.wait_exit() == 1
    assert (twin.stdout, twin.stderr) == (
        "",
        f'gossipd: node.data_dir = "{tmp_path}/data": in use by another process for {one.address}; '
        "stop it, or choose another directory or address\n",
    )
    wait_until(lambda: answers(second), "an answer")
    one.kill()  # its lock is released at once
    again = spawn(Node, first, *keeping)
    wait_until(lambda: answers(first), "an answer")
    assert (again.stop(), other.stop()) == (0, 0)


@contextlib.contextmanager
def locked_by_another_user(paths: Sequence[Path]) -> Iterator[int]:
    """Have the user `nobody` hold a shared lock on each path that it can open; yield their number."""
    hold = ["sh", "-c", 'flock -s "$0" -c "echo held; read _" || echo refused']
    with contextlib.ExitStack() as held:
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        who: dict[str, Any] = {"user": "nobody", "group": "nogroup", "extra_groups": []}
        holders = [held.enter_context(subprocess.Popen([*hold, path], **pipes, **who)) for path in paths]
        yield [holder.stdout.readline() for holder in holders if holder.stdout].count(b"held\n")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.root
def test_locks_held_by_another_user_do_not_prevent_a_start() -> None:
    with tempfile.TemporaryDirectory() as name, starting(Path(name)) as spawn_there:
        home, port = Path(name), free_ports(1)[0]
        data, spool = home / "data", home / "spool"
        for directory in (home, data, spool):
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)
        sink = settings(log__sinks='["tcp://127.0.0.1:9"]', log__spool_dir=spool)
        args = [port, *_keeping(data), *sink, *settings(control__socket=home / "c.sock")]
        first = spawn_there(Node, *args)
        wait_until(lambda: answers(port), "an answer")
        assert first.stop() == 0
        with locked_by_another_user([home, *home.rglob("*")]) as held:
            assert held > 2
            node = spawn_there(Node, *args)
            wait_until(lambda: answers(port) or node.popen.poll() is not None, "a start")
            assert node.stop() == 0, node.stderr


def test_a_damaged_file_is_set_aside_and_the_node_starts(spawn: Spawn, tmp_path: Path) -> None:
    directory, port = tmp_path / "data", free_ports(1)[0]
    directory.mkdir()
    file = directory / f"{HOST}_{port}.json"
    file.write_bytes(b"rubbish\n")
    node = spawn(Node, port, *_keeping(directory))
    [damaged] = node.wait_event("snapshot_damaged", path=str(file))
    assert Path(damaged["set_aside"]).read_bytes() == b"rubbish\n"
    wait_until(lambda: answers(port), "an answer")
    assert node.stop() == 0
    assert _read_snapshot(directory, node.address)["identity"]["latest_ms"] > 0
