"""With TLS, anti-entropy compares digests on streams, and opens a request only if they differ."""

import pytest

from gossip.core.effects import CloseStream, Output
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, PULL, encode_pull
from tests.support.core.harness import (
    OUTSIDER,
    A,
    B,
    NodeHarness,
    dialled_peers,
    nth_address,
    requested_peers,
    requests_by_peer,
    sent_lines,
)

SAME, OTHER = b"#compared same", b"#compared other"
BY_TLS = {"mode": "require"}


def settled(members: int = 8, **sections: dict[str, object]) -> tuple[NodeHarness, dict[int, Address]]:
    """Return a node whose streams are open, and their peers."""
    world, streams = NodeHarness(**sections), {}
    for out in [
        world.connect_and_reply(nth_address(stream_id), world.record(nth_address(stream_id)))
        for stream_id in range(members)
    ]:
        for peer in dialled_peers(out):
            streams[world.open_outbound(peer)] = peer
    return world, streams


def ask_for_uptimes(world: NodeHarness) -> None:
    """Run the round in which the node probes the members that it admitted by a request without a payload."""
    world.tick()
    world.reply_to_all()


def asked_on(out: Output) -> list[int]:
    """Return the streams on which the node sends a `#pull`."""
    return [
        stream_id
        for stream_id, lines in sent_lines(out).items()
        for line in lines
        if line.startswith(b"#pull ")
    ]


def test_most_rounds_need_no_request_and_each_member_has_its_turn() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    called = []
    for _ in range(4 * 8):
        out = world.tick()
        for stream_id in asked_on(out):
            assert stream_id in streams
            assert requested_peers(world.receive(stream_id, SAME).effects) == []
        called += requested_peers(out.effects)
        world.reply_to_all()
    assert sorted(called) == sorted(nth_address(stream_id) for stream_id in range(8))


def test_without_tls_each_round_is_a_request() -> None:
    world, _ = settled()
    ask_for_uptimes(world)
    for _ in range(8):
        out = world.tick()
        assert len(requested_peers(out.effects)) == 1
        assert asked_on(out) == []
        world.reply_to_all()


def test_each_round_is_a_request_while_a_member_is_legacy() -> None:
    world, _ = settled(tls={"mode": "prefer"})
    world.admit_legacy(A)
    ask_for_uptimes(world)
    for _ in range(8):
        out = world.tick()
        assert len(requested_peers(out.effects)) == 1
        assert asked_on(out) == []
        world.reply_to_all()


def ask(world: NodeHarness) -> int:
    """Let rounds pass until the node asks on a stream, and return that one."""
    while not (asked := asked_on(world.tick())):
        world.reply_to_all()
    return asked[0]


def test_a_peer_whose_digests_differ_is_pulled() -> None:
    world, streams = settled(tls=BY_TLS)
    stream_id = ask(world)
    assert requested_peers(world.receive(stream_id, OTHER).effects) == [streams[stream_id]]
    world.reply_to_all()
    assert requested_peers(world.receive(stream_id, OTHER).effects) == []  # nobody has asked


def test_an_unresponsive_stream_is_not_used_again() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    for _ in streams:
        ask(world)
        assert len(requested_peers(world.tick().effects)) == 1
        world.reply_to_all()
    for _ in range(8):
        assert len(requested_peers(world.tick().effects)) == 1
        world.reply_to_all()


def test_a_capable_peer_needs_no_request_for_a_new_stream() -> None:
    world, streams = settled(tls=BY_TLS)
    stream_id = ask(world)
    world.receive(stream_id, SAME)
    peer, again = streams[stream_id], world.next_stream()
    world.node.handle_stream_end(stream_id, world.now)
    out = world.node.handle_outbound_stream(again, peer, world.now)
    assert asked_on(out) == [again]
    assert requested_peers(out.effects) == []


def test_only_an_authenticated_peer_gets_a_comparison() -> None:
    world = NodeHarness()
    world.admit(A)
    stream_id, _ = world.open_inbound(A)
    assert sent_lines(world.receive(stream_id, world.node.anti_entropy.build_pull(world.now))) == {
        stream_id: [SAME]
    }
    assert sent_lines(world.receive(stream_id, encode_pull([7] * 64))) == {stream_id: [OTHER]}
    assert sent_lines(world.receive(stream_id, b"#pull nonsense")) == {stream_id: [OTHER]}
    unproven, _ = world.open_inbound(OUTSIDER)
    assert sent_lines(world.receive(unproven, encode_pull([7] * 64))) == {}


def test_with_tls_required_every_request_has_a_payload() -> None:
    world = NodeHarness(tls=BY_TLS, node={"cluster": "prod"})
    join = requests_by_peer(world.node.handle_join([A], world.now))[A]
    ask = requests_by_peer(world.connect_and_reply(A, b"#cluster prod", world.record(A), world.record(B)))[B]
    assert join.payload.startswith(b"#pull ") and ask.payload == b"#ask - uptime"


def test_without_tls_candidates_get_no_payload() -> None:
    world = NodeHarness()
    join = requests_by_peer(world.node.handle_join([A], world.now))[A]
    ask = requests_by_peer(world.connect_and_reply(A, world.record(A), world.record(B)))[B]
    assert [join.payload, ask.payload] == [b"", b""]


@pytest.mark.parametrize("was_member", [False, True])
def test_a_client_is_admitted_by_a_pull_that_finds_its_group(was_member):
    world = NodeHarness(streams={"dialled": 0}, tls={**BY_TLS, "secret": ("cluster.secret",)})
    if was_member:
        world.admit(A)
        world.lose(A)
    _, out = world.open_inbound(A, life=1)
    assert requests_by_peer(out)[A].payload.startswith(PULL)
    out = world.reply(A, world.record(A, life=1), world.record(B))
    assert A in world.node.table
    assert requests_by_peer(out)[B].payload.startswith(ASK)


def test_a_client_whose_stream_finds_no_room_is_admitted_by_a_pull_too():
    tls = {**BY_TLS, "secret": ("cluster.secret",)}
    world = NodeHarness(streams={"dialled": 0, "accepted_max": 1}, tls=tls)
    world.open_inbound(B)
    stream, out = world.open_inbound(A)
    assert CloseStream(stream) in out.effects
    assert requests_by_peer(out)[A].payload.startswith(PULL)


def test_a_client_that_may_be_a_legacy_peer_gets_no_pull():
    _, out = NodeHarness().open_inbound(A)
    assert requests_by_peer(out)[A].payload == b""
