"""A node that starts from a copy of another node's data directory is a node of its own."""

import json
import shutil
import socket
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from gossip.core.settings import NodeSettings, Settings
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.server import claimant, restore
from gossip.server.log.daemon_events import AddressChanged
from gossip.server.snapshot_file import SnapshotStoreError
from gossip.server.snapshot_store import SnapshotStore
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.processes import HOST, Node, Spawn, free_ports, settings

pytestmark = ON_LOOPBACK
BLOCKED = Address("127.0.0.9", 1)


class Image:
    """The data of the drained node `web-1`, which has stopped, and a copy of that data."""

    def __init__(self, start: StartDaemon, home: Path, name: str = "web-1") -> None:
        self.seed = start(free_addresses(1)[0])
        port = free_addresses(1)[0].port
        self.address, self.elsewhere = Address("127.0.0.2", port), Address("127.0.0.3", port)
        self.data, self.copy = home / "data", home / "copy"
        node = start(self.address, self.seed.address, name=name, data_dir=str(self.data))
        wait_until(lambda: self.seed.address in node.states(), "the seed")
        node.daemon.drain("taking an image")
        node.daemon.set_state(7)
        node.daemon.set_tags({"rack": "r7"})
        node.daemon.block(BLOCKED)
        self.key = key(node)
        node.daemon.shut_down()
        (self.data / f"{self.address.file_name}.boot").write_text("boot")
        shutil.copytree(self.data, self.copy)
        self.saved = (self.data / f"{self.address.file_name}.json").read_bytes()

    def is_inherited_by(self, node: RunningDaemon) -> bool:
        """Return whether `node` has the original's key, drain, state and tags; it must have all or none."""
        record = node.daemon.driver.node.local_record
        (answer,) = {
            record.key == self.key,
            record.health_failure is not None,
            record.state == 7,
            "rack" in record.tags,
        }
        return answer


def key(node: RunningDaemon) -> bytes:
    return node.daemon.driver.node.local_record.key


@pytest.fixture(autouse=True)
def machine_id(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    path = tmp_path / "machine-id"
    path.write_text("a" * 32)
    monkeypatch.setattr(restore, "_MACHINE_ID", path)
    monkeypatch.setattr(restore, "_CONTAINER_FILES", ())
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    return path


@pytest.mark.parametrize(
    ("names", "has_moved", "is_other_machine", "is_copy"),
    [
        (("web-1", "web-2"), True, False, True),
        (("web-1", "web-2"), False, True, True),
        (("", ""), True, True, True),
        (("web-1", "web-2"), False, False, False),
        (("web-1", "web-1"), True, True, False),
        (("", ""), True, False, False),
    ],
)
def test_a_copy_is_recognised_without_its_original(
    start: StartDaemon,
    tmp_path: Path,
    machine_id: Path,
    names: tuple[str, str],
    has_moved: bool,
    is_other_machine: bool,
    is_copy: bool,
) -> None:
    image = Image(start, tmp_path, names[0])
    if is_other_machine:
        machine_id.write_text("b" * 32)
    node = start(image.elsewhere if has_moved else image.address, name=names[1], data_dir=str(image.copy))
    assert image.is_inherited_by(node) != is_copy
    assert (image.copy / "copied-1").exists() == is_copy
    assert [view.address for view in node.daemon.blacklist()] == [str(BLOCKED)]
    wait_until(lambda: node.address in image.seed.states(), "the node, which has no seeds")


@pytest.mark.parametrize(("certified", "is_own"), [("web-1", True), ("web-2", False)])
def test_the_name_in_a_pass_counts(start, tmp_path, monkeypatch, certified, is_own):
    monkeypatch.setattr(claimant, "ask_for_records", lambda *_: None)
    image = Image(start, tmp_path)
    nameless = Settings(node=NodeSettings(listen=str(image.elsewhere), data_dir=str(image.copy)))
    claim = restore.claim_data_directory(nameless, lambda: Mock(binding=Binding(certified)))
    assert isinstance(claim.events[0], AddressChanged) is is_own


def test_a_wrong_guess_is_logged_once_and_can_be_undone(start: StartDaemon, tmp_path: Path) -> None:
    image = Image(start, tmp_path)
    aside = image.copy / "copied-1"
    node = start(image.elsewhere, name="web-2", data_dir=str(image.copy))
    reason = "this node differs from that node in its address and name"
    assert node.log.named("own_key_made") == [
        {"former": str(image.address), "reason": reason, "moved_to": str(aside)}
    ]
    assert [entry.kind for entry in node.daemon.history] == ["started"]
    assert sorted(path.suffix for path in aside.iterdir()) == [".boot", ".json"]
    node.daemon.shut_down()
    again = start(image.elsewhere, name="web-2", data_dir=str(image.copy))
    assert (key(again), again.log.named("own_key_made")) == (key(node), [])
    again.daemon.shut_down()
    (aside / f"{image.address.file_name}.json").replace(image.copy / f"{image.elsewhere.file_name}.json")
    assert image.is_inherited_by(start(image.elsewhere, name="web-2", data_dir=str(image.copy)))


def test_a_copy_with_the_same_name_is_recognised_if_the_original_answers(
    start: StartDaemon, tmp_path: Path
) -> None:
    image = Image(start, tmp_path)
    original = start(image.address, name="web-1", data_dir=str(image.data))
    node = start(image.elsewhere, name="web-1", data_dir=str(image.copy))
    assert (image.is_inherited_by(original), image.is_inherited_by(node)) == (True, False)
    wait_until(lambda: {image.address, image.elsewhere} <= image.seed.states().keys(), "both nodes")


def test_a_moved_node_keeps_its_drain_if_another_program_has_its_former_address(
    start: StartDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.claimant._PROBE_TIMEOUT_S", 0.2)
    image = Image(start, tmp_path)
    with socket.create_server(tuple(image.address)):
        node = start(image.elsewhere, name="web-1", data_dir=str(image.data))
    assert key(node) != image.key and node.daemon.health_failure is not None


def test_a_copy_of_a_snapshot_without_an_origin_is_recognised(start: StartDaemon, tmp_path: Path) -> None:
    image = Image(start, tmp_path)
    for directory in (image.data, image.copy):
        with closing(SnapshotStore(str(directory), image.address)) as store:
            store.save(replace(store.load(), origin=None))
    for name, directory in (("web-2", image.copy), ("web-1", image.data)):
        node = start(image.elsewhere, name=name, data_dir=str(directory))
        assert image.is_inherited_by(node) == (name == "web-1")
        node.daemon.shut_down()


def test_a_new_node_leaves_the_files_of_a_stopped_node_that_shares_the_directory(
    start: StartDaemon, tmp_path: Path
) -> None:
    image = Image(start, tmp_path)
    assert not image.is_inherited_by(start(image.elsewhere, name="web-2", data_dir=str(image.data)))
    assert image.is_inherited_by(start(image.address, name="web-1", data_dir=str(image.data)))


def test_a_copy_does_not_start_if_it_cannot_set_the_files_aside(
    start: StartDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(28, "No space left on device")

    image = Image(start, tmp_path)
    monkeypatch.setattr("gossip.server.claimant.set_files_aside", fail)
    with pytest.raises(SnapshotStoreError, match=r"belongs to another node .* move that node's files away"):
        start(image.elsewhere, name="web-2", data_dir=str(image.copy))
    assert (image.copy / f"{image.address.file_name}.json").read_bytes() == image.saved


@pytest.mark.parametrize("has_spool_dir", [False, True])
def test_a_copy_does_not_ship_the_events_of_its_original(
    spawn: Spawn, tmp_path: Path, has_spool_dir: bool
) -> None:
    port, sink = free_ports(2)

    def start(name: str, ip: str) -> Node:
        disk = tmp_path / name
        own = settings(node__data_dir=disk / "data", log__sinks=f"tcp://{HOST}:{sink}", log__retry_max_s=0.5)
        spool = settings(log__spool_dir=disk / "spool") if has_spool_dir else ()
        node: Node = spawn(Node, port, "--name", name, *own, *spool, host=ip)
        return node

    original = start("web-1", "127.0.0.2")
    original.ask("state 7")
    original.popen.terminate()
    original.popen.wait(60)
    shutil.copytree(tmp_path / "web-1", tmp_path / "web-2")
    copy = start("web-2", "127.0.0.3")
    copy.ask("state 8")
    with socket.create_server((HOST, sink)) as server:
        server.settimeout(60)
        with server.accept()[0] as sock, sock.makefile("rb") as lines:
            sock.settimeout(60)
            first = next(json.loads(line) for line in lines if b"own_state_set" in line)
    assert (first["node"], first["previous"]) == (copy.address, 0)
    kept = b"".join(path.read_bytes() for path in (tmp_path / "web-2").glob("*/copied-1/**/events-*"))
    assert b'"state":7' in kept
