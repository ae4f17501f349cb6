"""Nodes of different clusters never merge, and report why."""

import pytest

from gossip.core import events as ev
from gossip.core.events import RequestPurpose
from gossip.core.wire.address import Address
from gossip.server.problems.readiness import Readiness
from tests.support.core.harness import (
    OUTSIDER,
    A,
    B,
    C,
    NodeHarness,
    closed_streams,
    dialled_peers,
    events_of_type,
    requested_peers,
    sent_lines,
)
from tests.support.daemons import StartDaemon
from tests.support.metrics import settings_with_seeds
from tests.support.peers import free_addresses
from tests.support.polling import wait_until


def clustered(name: str) -> NodeHarness:
    return NodeHarness(node={"cluster": name})


def header(name: str) -> list[bytes]:
    return [b"#cluster " + name.encode("ascii")] if name else []


@pytest.mark.parametrize("theirs", ["", "other", "Prod", "prod2"])
def test_a_reply_from_another_cluster_is_a_failed_probe_and_is_not_merged(
    theirs: str,
) -> None:
    world = clustered("prod")
    a = world.record(A)
    world.connect_and_reply(A, *header("prod"), a)
    newer = world.record(A, state=9, age_s=0)
    out = world.connect_and_reply(A, *header(theirs), newer, world.record(B))
    assert out.events[1:] == [ev.ClusterMismatch(A, theirs, "prod"), ev.MemberSuspected(A, 1)]
    assert (requested_peers(out.effects), world.accepted_records()) == ([], {A: a})
    for _ in range(15):
        for peer in requested_peers(world.wake_after(0.6).effects):
            world.reply(peer, *header(theirs), newer)
    assert world.blacklisted() == {A: "cluster_mismatch"}


@pytest.mark.parametrize("purpose", [RequestPurpose.JOIN, RequestPurpose.USER, RequestPurpose.PROBE])
def test_a_candidate_of_another_cluster_is_never_admitted(purpose: str) -> None:
    world = clustered("prod")
    match purpose:
        case RequestPurpose.JOIN:
            world.node.handle_join([B], world.now)
        case RequestPurpose.USER:
            world.node.connect(B, world.now)
        case _:
            world.open_inbound(B)
    out = world.reply(B, *header("other"), world.record(B), world.record(C))
    assert out.events[1:3] == [
        ev.ClusterMismatch(B, "other", "prod"),
        ev.CandidateRefused(B, "cluster_mismatch"),
    ]
    assert (requested_peers(out.effects), world.accepted_records()) == ([], {})
    # A native peer gets a stream, which it refuses, so that it learns of this node. A legacy peer does not.
    assert dialled_peers(out) == ([] if purpose == RequestPurpose.PROBE else [B])
    assert closed_streams(world.node.handle_outbound_stream(7, B, world.now)) == [7]


@pytest.mark.parametrize("theirs", ["", "other"])
def test_records_and_hellos_are_signed_for_one_cluster(theirs: str) -> None:
    world, foreign = clustered("prod"), clustered(theirs)
    world.connect_and_reply(A, *header("prod"), world.record(A))
    number = world.next_stream()
    out = world.node.handle_inbound_stream(number, A.host, foreign.hello(A), world.now)
    assert events_of_type(out, ev.ClientRefused) == [ev.ClientRefused(A.host, "bad_signature", A)]
    assert closed_streams(out) == [number]
    stream = world.open_outbound(A)
    out = world.receive(stream, foreign.record(A, 9, age_s=0))
    assert closed_streams(out) == [stream]
    assert world.accepted_records() == {A: world.record(A)}


def test_a_node_of_no_cluster_takes_nothing_of_one_that_has_a_name() -> None:
    world = NodeHarness()
    out = world.connect_and_reply(B, *header("prod"), world.entry(B), world.entry(C))
    finished, *others = out.events
    assert isinstance(finished, ev.PullFinished)
    assert (finished.entries, finished.against) == (2, "cluster_mismatch")
    assert (
        finished.detail
        == "it is in cluster prod, but this node is in an unnamed cluster; node.cluster must match"
    )
    assert others == [ev.ClusterMismatch(B, "prod", ""), ev.CandidateRefused(B, "cluster_mismatch")]
    assert (requested_peers(out.effects), world.accepted_records()) == ([], {})


@pytest.mark.parametrize("theirs", ["", "test"])
def test_a_newcomer_that_joins_another_cluster_is_not_ready_and_both_sides_say_why(
    start: StartDaemon, theirs: str
) -> None:
    one, other, lost = free_addresses(3)
    start(one, cluster="prod")
    asked = start(other, one, cluster="prod")
    newcomer = start(lost, other, cluster=theirs)
    health = Readiness(newcomer.daemon, settings_with_seeds(str(other)))
    newcomer.daemon.watch(health.handle_event)
    wait_until(lambda: newcomer.log.of_type(ev.JoinFailed), "the newcomer's warning")
    assert set(newcomer.log.of_type(ev.ClusterMismatch)) == {ev.ClusterMismatch(other, "prod", theirs)}
    report = newcomer.daemon.join(other)
    assert (report.state, report.against) == (None, "cluster_mismatch")
    assert set(newcomer.states()) == {lost}
    assert "knows no other member" in str(health.why_not_ready())
    wait_until(lambda: asked.log.of_type(ev.ClusterMismatch), "the warning of the node that was asked")
    assert set(asked.log.of_type(ev.ClusterMismatch)) == {ev.ClusterMismatch(lost, theirs, "prod")}


def test_a_mismatch_is_reported_once_per_peer_and_minute() -> None:
    world = clustered("prod")
    told = []
    for _ in range(50):
        world.tick(3.0)
        out = world.connect_and_reply(A, *header("x"), world.record(A))
        told += [world.mono for event in out.events if isinstance(event, ev.ClusterMismatch)]
    assert told == [103.0, 163.0, 223.0]


def test_mismatch_reports_are_bounded() -> None:
    world = NodeHarness(node={"cluster": "prod"}, gossip={"max_members": 10})
    peers = [Address(A.host, port) for port in range(1, 100)]
    told = [
        len(
            events_of_type(
                world.connect_and_reply(peer, *header("x"), world.record(peer)), ev.ClusterMismatch
            )
        )
        for peer in peers
    ]
    assert sum(told) == 10


def test_nodes_of_one_cluster_say_so_in_every_answer() -> None:
    world = clustered("prod")
    world.connect_and_reply(A, *header("prod"), world.record(A))
    for request in (b"", b"#ask", world.node.anti_entropy.build_pull(world.now)):
        answer = world.node.reply_to(OUTSIDER.host, request, world.now)
        assert isinstance(answer, bytes)
        assert answer.startswith(b"#cluster prod\n")
    stream, out = world.open_inbound(A)
    assert sent_lines(out)[stream][0] == b"#cluster prod"
    assert set(world.accepted_records()) == {A}
