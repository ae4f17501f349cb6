"""A node that restarts with its data and new seeds moves alone, or stays in its cluster with its key."""

import json
import socket
from pathlib import Path

import pytest
from gevent.event import Event

from gossip.common.config.loader import load_settings
from gossip.core.snapshot import Identity, Snapshot
from gossip.core.wire.address import Address
from gossip.server import seed_check
from gossip.server.net import resolver
from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, Spawn, free_ports, settings

HOOK = "sh -c 'echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_NAME $GOSSIPD_REASON'"


class Hosts:
    """Starts nodes by name. Each name keeps its port and its data directory."""

    def __init__(self, spawn: Spawn, directory: Path) -> None:
        self._spawn = spawn
        self._directory = directory
        self._ports: dict[str, int] = {}

    def start(self, name: str, seed: str = "", kind: type[Node] = Node) -> Node:
        port = self._ports.setdefault(name, free_ports(1)[0])
        own = settings(
            node__data_dir=self._directory / name, hooks__run=json.dumps([HOOK]), notify__urls="exec:true"
        )
        seeds = ["--join", seed] if seed else []
        node: Node = self._spawn(kind, port, "--name", name, *own, *LONG_TIMEOUTS, *seeds)
        return node


@pytest.fixture
def hosts(spawn: Spawn, tmp_path: Path) -> Hosts:
    return Hosts(spawn, tmp_path)


def wait_for_members(node: Node, *names: str) -> None:
    def list_alive() -> set[str]:
        return {row["name"] for row in json.loads(node.ask("members --json")[0]) if row["status"] == "ok"}

    wait_until(lambda: list_alive() == {*names}, lambda: f"{names}, found {list_alive()}")


@pytest.mark.parametrize("kind", [Node, PREVIOUS], ids=["current", "previous release"])
def test_hosts_move_to_another_cluster_one_by_one(hosts: Hosts, kind: type[Node]) -> None:
    staging = hosts.start("staging", kind=kind)
    production = hosts.start("production", kind=kind)
    hosts.start("db", production.address, kind)
    wait_for_members(production, "production", "db")
    movers = {name: hosts.start(name, staging.address) for name in ("web-1", "web-2")}
    for mover in movers.values():
        wait_for_members(mover, "staging", *movers)
    wait_for_members(staging, "staging", *movers)
    movers["web-1"].ask("state 7")

    for name, mover in movers.items():
        assert mover.stop() == 0
        movers[name] = hosts.start(name, production.address)
        assert movers[name].wait_event("cluster_changed")[0]["seed"] == production.address
        staging.wait_event("address_reused", peer=mover.address)
        movers[name].wait_event("hook_finished", output="member-leave staging cluster_changed")
        movers[name].wait_event("hook_finished", output="member-join production")
        production.wait_event("member_added", member=mover.address)
    for node in (production, *movers.values()):
        wait_for_members(node, "production", "db", *movers)
    wait_for_members(staging, "staging")
    assert json.loads(movers["web-1"].ask("state --json")[0])["state"] == 7


def test_a_lone_new_seed_does_not_move_a_seed(hosts: Hosts) -> None:
    first = hosts.start("first")
    hosts.start("web", first.address)
    wait_for_members(first, "first", "web")
    assert first.stop() == 0
    second = hosts.start("second")
    wait_for_members(second, "second")
    first = hosts.start("first", f"{first.address},{second.address}")
    wait_for_members(first, "first", "second", "web")
    assert not first.events("cluster_changed")


def test_hosts_keep_their_members_when_an_empty_seed_replaces_a_lost_one(hosts: Hosts) -> None:
    lost = hosts.start("lost")
    balancer = hosts.start("balancer", lost.address)
    web = hosts.start("web", lost.address)
    for node in (lost, balancer, web):
        wait_for_members(node, "lost", "balancer", "web")
    assert lost.stop() == 0
    seed = hosts.start("seed")
    wait_for_members(seed, "seed")

    assert web.stop() == 0
    web = hosts.start("web", seed.address)
    for node in (seed, balancer, web):
        wait_for_members(node, "seed", "balancer", "web")
    assert not web.events("cluster_changed")


def test_a_seed_that_joined_while_the_node_was_stopped_is_in_its_cluster(hosts: Hosts) -> None:
    first = hosts.start("first")
    web = hosts.start("web", first.address)
    wait_for_members(web, "first", "web")
    wait_for_members(first, "first", "web")
    assert web.stop() == 0
    second = hosts.start("second", first.address)
    wait_for_members(second, "first", "second")

    web = hosts.start("web", second.address)
    for node in (first, second, web):
        wait_for_members(node, "first", "second", "web")
    assert not web.events("cluster_changed")


def test_a_node_whose_new_seed_is_down_stays_and_checks_again_at_its_next_start(
    hosts: Hosts, spawn: Spawn
) -> None:
    staging = hosts.start("staging")
    web = hosts.start("web", staging.address)
    wait_for_members(web, "staging", "web")
    assert web.stop() == 0
    (port,) = free_ports(1)

    web = hosts.start("web", f"{HOST}:{port}")
    wait_for_members(web, "staging", "web")
    assert not web.events("cluster_changed")
    assert web.stop() == 0

    spawn(Node, port, "--name", "production").ask("status")
    web = hosts.start("web", f"{HOST}:{port}")
    web.wait_event("cluster_changed")
    wait_for_members(web, "production", "web")


def test_a_node_finds_itself_among_its_seeds_by_a_hostname_that_maps_to_loopback(monkeypatch):
    seeds = (f"{socket.gethostname()}:5001",)
    monkeypatch.setattr(resolver, "resolve", lambda name: [Address("127.0.1.1", 5001)])
    monkeypatch.setattr(seed_check, "read_table", lambda *_: [])
    own = load_settings(sets=["node.listen=10.0.0.1:5001", f"node.join={seeds[0]}"])
    saved = Snapshot(Address("10.0.0.1", 5001), Identity(bytes(32), 0), (), (), (), seeds=("10.0.0.2:5001",))
    confirmed, events = seed_check.check_new_seeds(saved, own, lambda: None)
    assert (confirmed.seeds, events) == (seeds, ())


def test_a_silent_name_server_does_not_hold_up_the_start(monkeypatch):
    answer = Event()
    monkeypatch.setattr(resolver, "resolve", lambda name: answer.wait() and [])
    monkeypatch.setattr(seed_check, "_LOOKUP_TIMEOUT_S", 0)
    own = load_settings(sets=["node.join=seed.example:5001"])
    saved = Snapshot(Address(HOST, 5001), Identity(bytes(32), 0), (), (), (), seeds=())
    assert seed_check.check_new_seeds(saved, own, lambda: None) == (saved, ())
    answer.set()
