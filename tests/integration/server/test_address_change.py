"""A node whose host gets a new IP keeps its identity."""

import json
import socket
from pathlib import Path

import pytest

from gossip.core.wire.address import Address
from gossip.server import snapshot_store
from tests.compat.released_version import PREVIOUS
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import HOST, Node, Spawn, free_ports, settings

pytestmark = ON_LOOPBACK
FORMER_IP, NEW_IP = "127.0.0.2", "127.0.0.3"


class NodeAt(Node):
    """A node at another loopback IP."""

    def __init__(self, home: Path, ip: str, port: int, *args: str) -> None:
        super().__init__(home, port, *args, "--name", "mine", host=ip)


def seen_by(node: Node) -> dict[str, str]:
    """Return the status of each node that this node knows, by address."""
    return {row["address"]: row["status"] for row in json.loads(node.ask("members --json")[0])}


def wait_saved(directory: Path, *texts: str) -> None:
    def saved() -> str:
        return "".join(path.read_text() for path in directory.glob("*.json"))

    wait_until(lambda: all(text in saved() for text in texts), saved)


@pytest.mark.parametrize("kind", [Node, PREVIOUS])
def test_node_with_a_new_ip_keeps_its_state_and_its_old_entry_is_removed(
    spawn: Spawn, tmp_path: Path, kind: type[Node]
) -> None:
    # It must not detect the death by itself, however long the restart takes.
    never = settings(suspicion__refused_s=DEADLINE_S, suspicion__silent_s=DEADLINE_S)
    other: Node = spawn(kind, free_ports(1)[0], *never)
    port, sink, blocked = free_ports(3)
    data = tmp_path / "data"
    own = settings(node__data_dir=data, log__sinks=f"tcp://{HOST}:{sink}", log__retry_max_s=0.5)
    before: NodeAt = spawn(NodeAt, FORMER_IP, port, "--join", other.address, *own)
    for line in ("state 7", "tags rack=r7", f"block {HOST}:{blocked}"):
        before.ask(line)
    wait_saved(data, "r7", f'"{HOST}",{other.port}]', str(blocked))
    wait_until(lambda: before.address in seen_by(other), lambda: str(seen_by(other)))
    before.kill()

    now: NodeAt = spawn(NodeAt, NEW_IP, port, *own)
    wait_until(
        lambda: seen_by(other) == {other.address: "ok", now.address: "ok", before.address: "left"},
        lambda: str(seen_by(other)),
    )
    (row,) = json.loads(other.ask("members --json --alive --name mine")[0])
    assert (row["address"], row["state"], row["tags"]["rack"]) == (now.address, 7, "r7")
    assert now.ask("blacklist --blocked")[-1].startswith(f"{HOST}:{blocked}")
    assert not [path for path in data.iterdir() if FORMER_IP in path.name]
    with socket.create_server((HOST, sink)) as server:
        server.settimeout(60)
        with server.accept()[0] as sock, sock.makefile("rb") as lines:
            sock.settimeout(60)
            logged = [json.loads(line) for line in iter(lines.readline, b"") if b"own_state_set" in line]
    assert [(event["node"], event["state"]) for event in logged] == [(before.address, 7)]


# Which snapshot belongs to which node, and crashes during a move.

type Place = tuple[Address, Address, Address]


@pytest.fixture
def addresses_on_three_ips(monkeypatch: pytest.MonkeyPatch) -> Place:
    """The same port at three IPs."""
    monkeypatch.setattr(snapshot_store, "_SAVE_DELAY_S", 0.01)
    port = free_addresses(1)[0].port
    first, second, third = (Address(ip, port) for ip in (FORMER_IP, NEW_IP, "127.0.0.4"))
    return first, second, third


def key(node: RunningDaemon) -> bytes:
    return node.daemon.driver.node.local_record.key


def files(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.glob("*.json"))


def test_crash_during_a_move_loses_nothing_wherever_the_node_starts_next(
    start: StartDaemon, addresses_on_three_ips: Place, tmp_path: Path
) -> None:
    first, second, third = addresses_on_three_ips
    node = start(first, data_dir=str(tmp_path))
    own = key(node)
    for at, following in ((first, third), (third, first), (first, second)):
        node.daemon.shut_down()
        (tmp_path / f"{at.file_name}.json").rename(
            tmp_path / f"{second.file_name}.json"
        )  # and then it crashed
        node = start(following, data_dir=str(tmp_path))
        assert (key(node), files(tmp_path)) == (own, [f"{following.file_name}.json"])


def test_moved_node_sends_no_leave_for_an_address_that_another_node_has_taken(
    start: StartDaemon, addresses_on_three_ips: Place, tmp_path: Path
) -> None:
    first, second, third = addresses_on_three_ips
    node = start(first, data_dir=str(tmp_path))
    own = key(node)
    node.daemon.shut_down()
    heir = start(first)
    witness = start(third, first)
    wait_until(lambda: first in witness.states(), "the new node at the old address")
    node = start(second, third, data_dir=str(tmp_path))
    wait_until(lambda: second in witness.states(), "the moved node")
    assert (key(node), len(node.log.named("address_changed"))) == (own, 1)
    wait_until(lambda: node.daemon.stats().streams, "a stream")
    assert key(heir) != own and first in witness.states() and not witness.blacklisted()


def test_node_with_a_new_ip_and_port_keeps_its_key_and_blocks(
    start: StartDaemon, addresses_on_three_ips: Place, tmp_path: Path
) -> None:
    first, _, blocked = addresses_on_three_ips
    node = start(first, data_dir=str(tmp_path))
    own = key(node)
    node.daemon.block(blocked)
    node.daemon.shut_down()
    for moved in free_addresses(2):  # first with another IP, then on the same
        node = start(moved, data_dir=str(tmp_path))
        assert (key(node), [view.address for view in node.daemon.blacklist()]) == (own, [str(blocked)])
        assert files(tmp_path) == [f"{moved.file_name}.json"]
        node.daemon.shut_down()
    own_address = start(blocked, data_dir=str(tmp_path))  # an IP that this host has now
    assert not own_address.daemon.blacklist()


def test_nodes_that_share_a_directory_keep_their_own_snapshots(
    start: StartDaemon, addresses_on_three_ips: Place, tmp_path: Path
) -> None:
    first, second, _ = addresses_on_three_ips
    node = start(first, data_dir=str(tmp_path))
    wait_until(lambda: files(tmp_path), "a save")
    neighbour = start(second, data_dir=str(tmp_path))
    assert neighbour.log.named("own_key_made")[0]["former"] == str(first)
    keys = key(node), key(neighbour)
    assert keys[0] != keys[1]
    for each in (node, neighbour):
        wait_until(lambda: len(files(tmp_path)) == 2, "both files")
        each.daemon.shut_down()
    assert [key(start(address, data_dir=str(tmp_path))) for address in (second, first)] == [*keys[::-1]]
