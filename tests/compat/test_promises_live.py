"""The latest release beside today's code, in one cluster and as a client."""

import json
from pathlib import Path

import pytest

from gossip import Cluster
from tests.compat.released_version import FOLDER, PREVIOUS, run_there
from tests.support.polling import wait_until
from tests.support.processes import Node, Spawn, free_ports, settings

type Seen = dict[str, tuple[int, dict[str, str], str]]


def seen_by(node: Node) -> Seen:
    """Return the state, tags and status of each node that this one knows, by name.

    What newer versions say in tags of their own, an older one shows with the user's.
    """

    def chosen(tags: dict[str, str]) -> dict[str, str]:
        return {name: value for name, value in tags.items() if not name.startswith("gossipd.")}

    rows = json.loads(node.ask("members --json")[0])
    return {row["name"]: (row["state"], chosen(row["tags"]), row["status"]) for row in rows}


def all_see(nodes: list[Node], expected: Seen) -> None:
    for node in nodes:
        wait_until(lambda: seen_by(node) == expected, lambda: f"{node.address}: {seen_by(node)}")  # noqa: B023


def test_both_versions_are_one_cluster(spawn: Spawn) -> None:
    ports = free_ports(4)

    def start(kind: type[Node], number: int, *join: Node) -> Node:
        own = ["--name", f"n{number}", "--tag", f"rack=r{number}", *settings(suspicion__refused_s=0.2)]
        joins = [word for node in join for word in ("--join", node.address)]
        node: Node = spawn(kind, ports[number], *own, *joins, state=number)
        return node

    old = start(PREVIOUS, 0)
    new = start(Node, 1, old)
    others = [start(PREVIOUS, 2, new), start(Node, 3, old)]
    everyone: Seen = {f"n{number}": (number, {"rack": f"r{number}"}, "ok") for number in range(4)}
    all_see([old, new, *others], everyone)

    for node, number in ((old, 0), (new, 1)):
        node.ask("state 8")
        node.ask("tags role=db")
        everyone[f"n{number}"] = (8, {"rack": f"r{number}", "role": "db"}, "ok")
    all_see([old, new, *others], everyone)

    for node in others:
        node.kill()
    dead = {name: (*everyone[name][:2], "dead") for name in ("n2", "n3")}
    all_see([old, new], everyone | dead)
    others = [start(PREVIOUS, 2, new), start(Node, 3, old)]
    all_see([old, new, *others], everyone)

    for node in others:
        assert node.stop() == 0
    left = {name: (*everyone[name][:2], "left") for name in ("n2", "n3")}
    all_see([old, new], everyone | left)


@pytest.mark.parametrize("liar_kind", [Node, PREVIOUS], ids=["today", "released"])
def test_a_liar_is_blacklisted_and_readmitted_in_a_mixed_cluster(spawn: Spawn, liar_kind: type[Node]) -> None:
    ports = free_ports(4)
    honest: list[Node] = [spawn(Node, ports[0], "--name", "n0")]
    honest.append(spawn(PREVIOUS, ports[1], "--name", "n1", "--join", honest[0].address))
    honest.append(spawn(Node, ports[2], "--name", "n2", "--join", honest[1].address))
    liar = spawn(liar_kind, ports[3], "--name", "n3", "--join", honest[0].address)
    everyone: Seen = {name: (seen_by(liar)["n3"][0], {}, "ok") for name in ("n0", "n1", "n2", "n3")}
    all_see([*honest, liar], everyone)
    liar.ask("adversary garbage")
    all_see(honest, everyone | {"n3": (*everyone["n3"][:2], "misbehaving")})
    liar.ask("N")
    all_see(honest, everyone)


def test_programs_of_the_released_version_use_todays_node(spawn: Spawn) -> None:
    node: Node = spawn(Node, free_ports(1)[0], "--name", "web-1")
    node.wait_event("control_opened")
    assert json.loads(run_there(PREVIOUS.commit, FOLDER / "program.py", node.address)) == {
        "members": ["web-1"],
        "me": [7, {"role": "api", "zone": "eu"}],
        "owner": "web-1",
        "event": ["deploy", "v42"],
        "answers": ["it has no hook for load"],
        "completed": ["members"],
        "looked": 8,
        "happened": "own_state_set",
    }
    rows = json.loads(
        run_there(PREVIOUS.commit, "gossipd.py", "call", "--socket", node.address, "members", "--json")
    )
    assert [(row["name"], row["state"]) for row in rows] == [("web-1", 5)]


def test_a_node_of_the_released_version_serves_todays_programs(spawn: Spawn) -> None:
    """As during an upgrade: the files are new, and the process is old."""
    node: Node = spawn(PREVIOUS, free_ports(1)[0], "--name", "web-1")
    assert node.ask("status")
    with Cluster.attach(node.address) as cluster:
        cluster.set_state(7)
        cluster.set_tags(role="api")
        assert (cluster.me.name, cluster.me.state, cluster.me.tags) == ("web-1", 7, {"role": "api"})


def test_a_released_version_opens_todays_data_folder(spawn: Spawn, tmp_path: Path) -> None:
    """So one can go back after an upgrade."""
    peer: Node = spawn(Node, free_ports(1)[0], "--name", "peer", *settings(checks__web="exec:false"))
    peer.ask("drain new disk")
    port, own = free_ports(1)[0], settings(node__data_dir=tmp_path, hooks__run=json.dumps(["true"]))
    new: Node = spawn(Node, port, "--name", "web-1", *own, "--join", peer.address)
    wait_until(lambda: seen_by(new).keys() == {"web-1", "peer"}, "the member")
    new.ask("tags rack=r7")
    assert new.stop() == 0
    peer.kill()

    old: Node = spawn(PREVIOUS, port, "--name", "web-1", *own)
    assert not old.events("snapshot_damaged")
    assert seen_by(old)["web-1"] == (0, {"rack": "r7"}, "ok")
    rows = json.loads(old.ask("members --json")[0])
    assert {row["name"]: row["drained"] for row in rows} == {"web-1": None, "peer": "new disk"}
    assert [check["name"] for row in rows for check in row["starting"]] == ["web"]
