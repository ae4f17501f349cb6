"""Real processes that join, fail and leave."""

import signal
import time

import pytest

from tests.support.polling import wait_until
from tests.support.processes import (
    ALL_PULLS,
    HOST,
    LONG_TIMEOUTS,
    Event,
    HeadlessNode,
    Node,
    Peer,
    Spawn,
    answers,
    fetch,
    free_ports,
    settings,
)


def _pair(spawn: Spawn, *args: str) -> tuple[Node, Node]:
    first, second = free_ports(2)
    one = spawn(Node, first, *args)
    two = spawn(Node, second, "--join", one.address, *args)
    one.wait_event("member_added", member=two.address)
    two.wait_event("member_added", member=one.address)
    return one, two


def test_a_seed_soon_lists_the_node_that_joined_it(spawn: Spawn) -> None:
    one, two = _pair(spawn)
    [added] = one.events("member_added")
    assert (added["member"], added["source"]) == (two.address, "caller")
    for event in two.events("pull_finished", purpose="join"):
        assert event["end"] == "closed"
    assert "learned from caller" in one.ask(f"explain {two.address} --records")[0]


def test_a_seed_is_retried_until_it_replies_even_if_other_nodes_connect(spawn: Spawn) -> None:
    """Otherwise nodes that start together, each joining another, can end as two clusters."""
    ports = free_ports(3)
    late = f"{HOST}:{ports[2]}"
    one = spawn(Node, ports[0], "--join", late, *ALL_PULLS)
    two = spawn(Node, ports[1], "--join", one.address)
    one.wait_event("member_added", member=two.address)
    one.wait_event("pull_finished", 2, peer=two.address, purpose="round")
    three = spawn(Node, ports[2])
    for node in (one, two):
        node.wait_event("member_added", member=late)
    three.wait_event("member_added", 2)


def test_a_stopped_node_is_marked_as_left_at_once(spawn: Spawn) -> None:
    one, two = _pair(spawn, *settings(log__level="debug"))
    two.wait_event("stream_opened", peer=one.address)
    assert two.stop() == 0
    [left] = one.wait_event("member_blacklisted", member=two.address)
    assert left["reason"] == "left"


PATIENT = settings(node__shutdown_s=60, pull__pull_timeout_s=60)  # so that quick is clear on a busy machine


def test_quit_is_quick(spawn: Spawn) -> None:
    one, _ = _pair(spawn, *PATIENT)
    assert _seconds_to_quit(one) < 30


def test_quit_is_quick_beside_a_member_that_hangs(spawn: Spawn) -> None:
    one, two = _pair(spawn, *PATIENT)
    two.popen.send_signal(signal.SIGSTOP)
    try:
        assert _seconds_to_quit(one) < 30
    finally:
        two.popen.send_signal(signal.SIGCONT)


def _seconds_to_quit(node: Node) -> float:
    began = time.monotonic()
    node.type(b"quit\n")
    assert node.wait_exit() == 0
    node.wait_event("node_stopped", exit_status=0)
    return time.monotonic() - began


def test_a_legacy_node_that_never_pulls_is_a_member_like_any_other(spawn: Spawn) -> None:
    peer = Peer()
    try:
        node = spawn(HeadlessNode, free_ports(1)[0], "--join", peer.address, *ALL_PULLS)
        [added] = node.wait_event("member_added", member=peer.address)
        assert (added["state"], added["source"]) == (4, "join")
        node.wait_event("pull_finished", 3, peer=peer.address)
        assert node.stop() == 0
        assert not node.events("pull_failed")
    finally:
        peer.close()


# Clusters.


def _mismatches(node: Node) -> list[tuple[Event, ...]]:
    return [(event["peer"], event["theirs"], event["ours"]) for event in node.events("cluster_mismatch")]


@pytest.mark.parametrize("theirs", ["test", ""])
def test_nodes_of_different_clusters_say_why_they_do_not_merge(spawn: Spawn, theirs: str) -> None:
    first, second = free_ports(2)
    prod = spawn(Node, first, *settings(node__cluster="prod"))
    wait_until(lambda: answers(prod.port), "an answer")
    assert fetch(prod.port).startswith(f"#cluster prod\n{prod.address},".encode())
    named = settings(node__cluster=theirs) if theirs else []
    other = spawn(Node, second, "--join", prod.address, *named, *ALL_PULLS)
    other.wait_event("cluster_mismatch", peer=prod.address, theirs="prod", ours=theirs)
    other.wait_event("pull_finished", 3, peer=prod.address)
    for node in (prod, other):
        assert node.ask("?") == [f"{node.address} --> 0"]
    assert len(_mismatches(other)) == 1  # once per peer and minute


def test_an_idle_cluster_logs_nothing(spawn: Spawn) -> None:
    first, second = free_ports(2)
    seed = spawn(Node, first, *settings(log__sinks="stderr,file:all?level=debug"), *LONG_TIMEOUTS)
    spawn(Node, second, "--join", seed.address, *LONG_TIMEOUTS)
    seed.wait_event("member_added")

    def wait_for_rounds() -> None:
        everything = seed.home / "all"
        before = everything.read_text().count('"purpose":"round"')
        wait_until(lambda: everything.read_text().count('"purpose":"round"') >= before + 3)

    wait_for_rounds()
    settled = len(seed.events())
    wait_for_rounds()
    assert seed.events()[settled:] == []
